import { isDeepStrictEqual } from "node:util";
import type { Container } from "../../proto/gen/containerd/services/containers/v1/containers_pb.ts";
import type { Mount } from "../../proto/gen/containerd/types/types_pb.ts";
import type { ResolvedRuntime } from "../catalog/mod.ts";
import { ignoreNotFound } from "../containerd/errors.ts";
import { untilDone } from "../containerd/retries.ts";
import type { ContainerInfo, ContainerSpec, CreateOptions, StandbyOptions } from "../engine.ts";
import type { MountedFiles } from "../files/ram_files.ts";
import { execStartError, isOfCommand } from "../io/exec_error.ts";
import { allDone } from "../lib/async.ts";
import { RuntimeError } from "../lib/errors.ts";
import type { ContainerNetwork } from "../network/mod.ts";
import { userNamespaceNeed } from "../oci/capabilities.ts";
import { filesInMemory, type MountRequest, type PreparedMounts } from "../volumes/container_mounts.ts";
import { type EngineContext, findContainer, snapshotKey, type UnpackedImage } from "./context.ts";
import { EarlyMounts } from "./early_mounts.ts";
import { endLostProcesses } from "./lost_processes.ts";
import { enterNetwork, inheritedNames, ownAddress } from "./network_modes.ts";
import {
  containerInfo,
  decodeRecord,
  encodeRecord,
  type EngineRecord,
  recordLabels,
  setPhase,
  storedOptions,
  storedVm,
  updateLabels,
} from "./record.ts";
import { removeContainer } from "./remove.ts";
import { stopSignalNumber } from "./signals.ts";
import {
  createLease,
  deleteLease,
  newLeaseId,
  prepareSnapshot,
  removeSnapshot,
  syncSnapshot,
} from "./snapshot.ts";
import { rollBack, runOrRollBack, type Step } from "./steps.ts";
import { createTask, endTask, startTask } from "./task.ts";
import { checkUserNamespace, TaskNamespace } from "./task_namespace.ts";

/** Progress messages by name of the creation step. Other steps are not reported. */
const ANNOUNCED: Record<string, string> = { snapshot: "unpacking", network: "network", task: "starting" };

/** Wait for an image after which the lease is created again, milliseconds, because a pull can take until the lease has expired. */
const RENEW_LEASE_MS = 1_000;

type Reachable = Pick<ContainerNetwork, "netnsPath" | "address" | "gateway" | "firstHostId">;

/**
 * Creates and starts a container in steps. Each step sets the fields that later steps use. After a failure, the steps are rolled
 * back in reverse order. Until the process has started, the container's record has the phase `creating`, so that garbage
 * collection can find interrupted creations.
 */
export class Creation {
  readonly #context: EngineContext;
  readonly #leaseId: string;
  readonly #done: Step[] = [];
  #spec: ContainerSpec;
  #options: CreateOptions & { signal: AbortSignal };
  /** Mounts of a standby's task; absent if the task is created right before its start. */
  #early: EarlyMounts | undefined;
  #runtime!: ResolvedRuntime;
  #image!: UnpackedImage;
  #openingStreams: ReturnType<EngineContext["io"]["prepare"]> | undefined;
  #leasing: Promise<void> | undefined;
  #preparing: Promise<Mount[]> | undefined;
  #syncing: Promise<void> | undefined;
  #ownMounts: PreparedMounts | undefined;
  #files: MountedFiles | undefined;
  #attaching!: Promise<unknown>;
  #network!: Reachable;
  #inherited: Partial<ContainerSpec> = {};
  #namespace: TaskNamespace | undefined;
  #taskSpec!: Record<string, unknown>;
  #record!: EngineRecord;
  #built!: Awaited<ReturnType<EngineContext["specs"]["build"]>>;
  #container!: Container;
  #pid = 0;

  constructor(
    context: EngineContext,
    spec: ContainerSpec,
    options: CreateOptions & { signal: AbortSignal },
  ) {
    this.#context = context;
    this.#spec = spec;
    this.#options = options;
    this.#leaseId = newLeaseId(spec.id);
  }

  /** Performs all remaining steps. */
  async run(): Promise<ContainerInfo> {
    await this.#run(this.#steps().slice(this.#done.length));
    return this.#info();
  }

  /** Performs the steps that are safe while another container writes to the volumes. {@linkcode resume} continues the creation. */
  async standBy({ isIncoming }: Pick<StandbyOptions, "isIncoming">): Promise<void> {
    const stepsBefore = (name: string) => {
      const steps = this.#steps();
      return steps.slice(this.#done.length, steps.findIndex((step) => step.name === name));
    };
    await this.#run(stepsBefore("spec"));
    await this.#attempt("mounts", async () => {
      // Runtimes with their own kernel may cache the files of volumes.
      if (!this.#runtime.hasUserNamespaces || this.#runtime.vm) return;
      const mounts = await this.#context.mounts.find({ ...this.#mountRequest, isIncoming });
      this.#early = mounts && await EarlyMounts.of(mounts, { spec: this.#spec, image: this.#image.config });
    });
    if (this.#early !== undefined) await this.#run(stepsBefore("start"));
    await this.#attempt("standby", async () => {
      await allDone([this.#attaching, this.#preparing, this.#openingStreams]);
      await this.#early?.watch(this.#pid);
      await allDone([this.#namespace?.[Symbol.asyncDispose](), this.#files?.[Symbol.asyncDispose]()]);
    });
  }

  /**
   * Prepares a standby for {@linkcode run} with the final `spec`, whose signature rules are checked again. If the standby no longer
   * fits, rolls it back and throws the reason.
   */
  async resume(spec: ContainerSpec, options: CreateOptions & { signal: AbortSignal }): Promise<void> {
    const [before, { digest }] = [this.#spec, this.#image];
    [this.#spec, this.#options] = [spec, options];
    await this.#attempt("resume", async (signal) => {
      const fixed = { labels: undefined, signatures: undefined, imageDigest: undefined };
      if (!isDeepStrictEqual({ ...before, ...fixed }, { ...spec, ...fixed })) {
        throw new Error("its settings have changed");
      }
      const asked = {
        digest: spec.imageDigest,
        signatures: spec.signatures,
        signal,
        onProgress: options.onPull,
      };
      const image = await this.#context.images.ensure(spec.image, asked);
      if (image.digest !== digest) throw new Error("its image has changed");
      if (this.#early === undefined) return;
      const snapshot = await this.#preparing!;
      this.#ownMounts = await this.#context.mounts.prepare({ ...this.#mountRequest, snapshot });
      this.#built.spec = await this.#early.confirm(this.#built.spec, this.#ownMounts.mounts);
    });
  }

  /** Rolls back the completed steps of a standby. */
  rollBack(): Promise<void> {
    const { log, onLeft } = this.#context;
    return rollBack(this.#done, { log, onLeft: (error) => onLeft?.(this.#spec.id, error) });
  }

  /** Performs work that needs no rollback of its own. If it fails, the completed steps are rolled back. */
  async #attempt(name: string, run: Step["run"]): Promise<void> {
    await this.#run([{ name, run }]);
    this.#done.pop();
  }

  async #run(steps: readonly Step[]): Promise<void> {
    const { log, onLeft, observe } = this.#context;
    const { id } = this.#spec;
    const { signal, onStep } = this.#options;
    try {
      await runOrRollBack(steps, {
        signal,
        log,
        done: this.#done,
        onLeft: (error) => onLeft?.(id, error),
        async onStep(step) {
          if (step in ANNOUNCED) onStep?.(ANNOUNCED[step]);
          await observe?.("create", step, id);
        },
      });
    } catch (error) {
      throw isOfCommand(error) ? execStartError(error, this.#command, id) : error;
    }
    this.#done.push(...steps);
  }

  get #mountRequest(): Omit<MountRequest, "snapshot"> {
    const { mountDeclared, signal } = this.#options;
    const declared = Object.keys(this.#image.config.Volumes ?? {});
    return { container: this.#spec, declared, mountDeclared, signal };
  }

  /** The program that the container runs. */
  get #command(): string {
    const { process } = this.#built.spec as { process?: { args?: string[] } };
    return process?.args?.[0] ?? "";
  }

  #steps(): Step[] {
    const { client, network, absenceMs } = this.#context;
    const { id } = this.#spec;
    return [
      { name: "check", run: (signal) => this.#check(signal) },
      { name: "lease", run: (signal) => this.#beginLease(signal), undo: () => this.#endLease() },
      { name: "image", run: (signal) => this.#ensureImage(signal) },
      { name: "streams", run: () => this.#openStreams(), undo: () => this.#closeStreams() },
      {
        name: "snapshot",
        run: (signal) => this.#prepareSnapshot(signal),
        undo: () => this.#removeSnapshot(),
      },
      // `detach` waits for the attach, which may still be running in the background.
      { name: "network", run: (signal) => this.#attachNetwork(signal), undo: () => network.detach(id) },
      { name: "spec", run: () => this.#buildSpec(), undo: () => this.#releaseSpec() },
      {
        name: "container",
        run: () => this.#createRecord(),
        undo: async () =>
          void await untilDone(() => ignoreNotFound(client.containers.delete({ id })), { absenceMs }),
      },
      { name: "task", run: (signal) => this.#createTask(signal), undo: () => this.#endTask() },
      { name: "start", run: (signal) => this.#start(signal) },
    ];
  }

  async #check(signal: AbortSignal): Promise<void> {
    const { id, runtime } = this.#spec;
    const resolving = this.#context.runtimes.resolve(runtime, { signal });
    resolving.catch(() => {});
    const present = await findContainer(this.#context, id, signal);
    const phase = present && decodeRecord(present)?.phase;
    // The id is locked, so the record was left by an agent that was killed during a creation or removal.
    if (phase === "creating" || phase === "removing") await removeContainer(this.#context, id, { signal });
    else if (present !== undefined) {
      throw new RuntimeError("already-exists", `Cannot create container "${id}": it exists already`);
    }
    this.#runtime = await resolving;
    if (this.#hasUserNamespace) checkUserNamespace(this.#context, id, this.#userNamespaceNeed);
  }

  /** The option that requires a user namespace. Capabilities in a guest mean nothing on the node. */
  get #userNamespaceNeed(): string | undefined {
    return this.#runtime.vm ? undefined : userNamespaceNeed(this.#spec.security);
  }

  /** Whether to run the container in a user namespace, on nodes that support it. */
  get #hasUserNamespace(): boolean {
    return this.#runtime.hasUserNamespaces && !this.#spec.hasHostUsers;
  }

  async #ensureImage(signal: AbortSignal): Promise<void> {
    const { image, imageDigest: digest, signatures } = this.#spec;
    const options = { digest, signatures, signal, onProgress: this.#options.onPull };
    const beganMs = performance.now();
    this.#image = await this.#context.images.ensure(image, options);
    if (performance.now() - beganMs < RENEW_LEASE_MS) return;
    await this.#endLease();
    await this.#beginLease(signal);
  }

  #openStreams(): Promise<void> {
    const { id, tty, stdin, isPiped, logLimits } = this.#spec;
    this.#openingStreams = this.#context.io.prepare(id, { tty, stdin, isPiped, logLimits });
    this.#openingStreams.catch(() => {});
    return Promise.resolve();
  }

  async #closeStreams(): Promise<void> {
    await Promise.allSettled([this.#openingStreams]);
    await this.#context.io.release(this.#spec.id);
  }

  /** Starts creating the containerd lease. Does not wait for it, because only the snapshot step needs it. */
  #beginLease(signal: AbortSignal): Promise<void> {
    this.#leasing = createLease(this.#context, { leaseId: this.#leaseId, signal });
    this.#leasing.catch(() => {});
    return Promise.resolve();
  }

  async #endLease(): Promise<void> {
    await Promise.allSettled([this.#leasing]);
    await deleteLease(this.#context, this.#leaseId);
  }

  /** Starts to prepare the snapshot, concurrently with the network setup. */
  #prepareSnapshot(signal: AbortSignal): Promise<void> {
    const { chainId } = this.#image;
    const { id, diskBytes: bytes } = this.#spec;
    const preparing = this.#leasing!
      .then(() => prepareSnapshot(this.#context, { id, chainId, leaseId: this.#leaseId, signal }));
    this.#preparing = preparing.then(async (snapshot) =>
      bytes === undefined ? snapshot : (await this.#context.ownDisks.open(id, { snapshot, bytes })).mounts
    );
    this.#preparing.catch(() => {}); // thrown by the step "spec"
    this.#syncing = preparing.then(syncSnapshot);
    this.#syncing.catch(() => {});
    return Promise.resolve();
  }

  async #removeSnapshot(): Promise<void> {
    await Promise.allSettled([this.#preparing, this.#syncing]);
    await this.#context.ownDisks.release(this.#spec.id);
    await removeSnapshot(this.#context, this.#spec.id);
  }

  /**
   * Connects the container to its network. Resolves as soon as the network namespace has an address, and completes the host's side
   * in the background.
   */
  async #attachNetwork(signal: AbortSignal): Promise<void> {
    const reachable = Promise.withResolvers<Reachable>();
    this.#inherited = await inheritedNames(this.#context, this.#spec);
    const complete = enterNetwork(this.#context, {
      id: this.#spec.id,
      networkMode: this.#spec.networkMode,
      tap: this.#runtime.vm !== undefined,
      rules: this.#spec.networkRules,
      connectionsLimit: this.#spec.connectionsLimit,
      idGroup: this.#spec.idGroup,
      hasUserNamespace: this.#hasUserNamespace && this.#context.userNamespaces.obstacle === undefined,
      signal,
      onAddress: reachable.resolve,
    });
    this.#attaching = complete;
    complete.catch(() => {});
    this.#network = await Promise.race([complete, reachable.promise]);
  }

  async #buildSpec(): Promise<void> {
    const { netnsPath, address, gateway, firstHostId } = this.#network;
    this.#namespace = new TaskNamespace(this.#context, this.#spec.id, this.#network);
    const mounts = await this.#preparing!;
    const request = { ...this.#mountRequest, snapshot: mounts };
    const own = this.#early ?? (this.#ownMounts = await this.#context.mounts.prepare(request));
    const files = this.#files = await this.#context.ramFiles.mount(this.#spec.id, {
      files: filesInMemory(this.#spec),
      firstHostId,
    });
    // The default filter protects the node's kernel, so it applies to the VMM instead of its guest.
    const { security } = this.#spec;
    const inGuest = this.#runtime.vm &&
      { security: { ...security, seccomp: security?.seccomp ?? "unconfined" } };
    this.#built = await this.#context.specs.build({
      container: { ...this.#spec, ...this.#inherited, ...inGuest },
      image: this.#image,
      netnsPath,
      address,
      gateway,
      firstHostId,
      mounts,
      ...this.#spec.diskBytes !== undefined && { filesDir: this.#context.ownDisks.filesDir(this.#spec.id) },
      ownMounts: [...own.mounts, ...files.mounts],
    });
    this.#taskSpec = this.#namespace.adapt(this.#built.spec, { snapshot: mounts, runtime: this.#runtime });
  }

  async #releaseSpec(): Promise<void> {
    await this.#namespace?.[Symbol.asyncDispose]();
    await this.#files?.[Symbol.asyncDispose]();
    await this.#context.specs.release(this.#spec.id);
    await this.#context.vms.release(this.#spec.id);
    await this.#ownMounts?.undo();
  }

  /**
   * Creates containerd's record of the container. Cannot be canceled, because containerd could execute a canceled call after the
   * rollback.
   */
  async #createRecord(): Promise<void> {
    const { client, snapshotter } = this.#context;
    const { id, labels, networkRules } = this.#spec;
    const { stopSignal } = this.#spec.process ?? {};
    const { name, digest, chainId, config } = this.#image;
    this.#record = {
      phase: "creating",
      options: storedOptions({ ...this.#spec, ...this.#inherited }),
      imageDigest: digest,
      chainId,
      stopSignal: stopSignalNumber(stopSignal ?? config.StopSignal),
      vm: storedVm(this.#runtime),
      address: ownAddress(this.#spec, this.#network),
      networkRules: networkRules ?? null,
      healthcheck: config.Healthcheck ?? null,
      hasUserNamespace: this.#hasUserNamespace,
      userNamespaceNeed: this.#userNamespaceNeed ?? null,
    };
    const container = encodeRecord({
      id,
      image: name,
      labels,
      record: this.#record,
      runtime: this.#runtime,
      spec: this.#taskSpec,
      snapshotter,
      snapshotKey: snapshotKey(id),
    });
    this.#container = (await client.containers.create({ container })).container!;
  }

  async #createTask(signal: AbortSignal): Promise<void> {
    const stdio = await this.#openingStreams!;
    const rootfs = await this.#namespace!.rootfs();
    const options = this.#namespace!.options(this.#runtime.options);
    const { id, hasShortSlices } = this.#spec;
    const task = { containerId: id, rootfs, options, ...stdio };
    const pid = this.#pid = await createTask(this.#context, task, { hasShortSlices, signal });
    this.#namespace!.giveOutput(pid, stdio);
    if (!this.#runtime.vm) this.#context.io.connect(id, pid);
    if (this.#spec.diskBytes !== undefined) await this.#context.ownDisks.holdSpare(id);
  }

  async #endTask(): Promise<void> {
    const { id } = this.#spec;
    await endTask(this.#context, id, { stopSignal: this.#record.stopSignal, graceMs: 0 });
    // If containerd was killed in the meantime, it no longer manages the shim that it started.
    await endLostProcesses(this.#context, id);
  }

  async #start(signal: AbortSignal): Promise<void> {
    const { id } = this.#spec;
    // The process must not start before the network is isolated.
    await this.#attaching;
    const starting = startTask(this.#context, id, signal).then((pid) => this.#pid = pid);
    // While a guest boots, it is not listed as running, and the time in which a client must attach does not run.
    if (this.#runtime.vm) this.#context.io.connect(id, await starting);
    await allDone([
      starting,
      this.#storeReady(),
      this.#namespace![Symbol.asyncDispose](),
      this.#files![Symbol.asyncDispose](),
      deleteLease(this.#context, this.#leaseId),
    ]);
  }

  /** Stores the phase `ready`. A standby gets its labels and the final paths of its volumes in the same write. */
  async #storeReady(): Promise<void> {
    const { id, labels: given } = this.#spec;
    const { spec } = this.#built;
    await this.#syncing;
    if (this.#early === undefined) {
      const { isAdapted } = this.#namespace!;
      return await setPhase(this.#context, id, { phase: "ready", ...(isAdapted && { spec }) });
    }
    const labels = { ...given, ...recordLabels({ phase: "ready" }) };
    this.#container = await updateLabels(this.#context, id, { labels, spec, container: this.#container });
  }

  #info(): ContainerInfo {
    const { io } = this.#context;
    const { id } = this.#spec;
    const volumes = this.#ownMounts!.anonymous;
    return {
      ...containerInfo({
        container: this.#container,
        record: this.#record,
        task: undefined,
        logPath: io.logPath(id),
      }),
      status: "running",
      pid: this.#pid,
      ...(volumes.length > 0 && { volumes }),
    };
  }
}
