import type { Container } from "../../proto/gen/containerd/services/containers/v1/containers_pb.ts";
import type { Mount } from "../../proto/gen/containerd/types/types_pb.ts";
import type { ResolvedRuntime } from "../catalog/mod.ts";
import { ignoreNotFound } from "../containerd/errors.ts";
import { retryWhileUnavailable } from "../containerd/retries.ts";
import type { ContainerInfo, ContainerSpec, CreateOptions } from "../engine.ts";
import type { UnpackedImage } from "../image/mod.ts";
import type { ContainerNetwork } from "../network/contract.ts";
import type { MountedFiles } from "../volumes/ram_files.ts";
import { execStartError, isCommandError } from "../io/exec_error.ts";
import { allDone } from "../lib/async.ts";
import { cannot } from "../lib/errors.ts";
import { userNamespaceNeed } from "../oci/capabilities.ts";
import { snapshotLayers } from "../oci/rootfs.ts";
import { filesInMemory, hasDockerSocket, type PreparedMounts } from "../volumes/container_mounts.ts";
import { type EngineContext, findContainer, snapshotKey } from "./context.ts";
import { killOrphanedProcesses } from "./orphaned_processes.ts";
import { enterNetwork, inheritedNames, ownAddress } from "./network_modes.ts";
import {
  containerInfo,
  decodeRecord,
  encodeRecord,
  type EngineRecord,
  setPhase,
  storedOptions,
  storedVm,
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
import { runOrRollBack, type Step } from "./steps.ts";
import { createTask, endTask, startTask } from "./task.ts";
import { checkUserNamespace, TaskNamespace } from "./task_namespace.ts";
import { type ImageViews, viewImages } from "./image_views.ts";

/**
 * The progress message for each creation step, by the step's name. Steps that are not listed are not
 * reported.
 */
const ANNOUNCED: Record<string, string> = { snapshot: "unpacking", network: "network", task: "starting" };

/**
 * If getting the image takes longer than this, in milliseconds, the containerd lease is recreated, because
 * the lease can expire during a long pull.
 */
const RENEW_LEASE_MS = 1_000;

type Reachable = Pick<ContainerNetwork, "netnsPath" | "address" | "gateway" | "hasIpv6" | "firstHostId">;

/**
 * Creates and starts a container in steps. Each step sets the fields that later steps use. After a failure, the steps are rolled
 * back in reverse order. Until the process has started, the container's record has the phase `creating`, so that garbage
 * collection can find interrupted creations.
 */
export class Creation {
  readonly #context: EngineContext;
  readonly #leaseId: string;
  readonly #spec: ContainerSpec;
  readonly #options: CreateOptions & { signal: AbortSignal };
  #runtime!: ResolvedRuntime;
  #image!: UnpackedImage;
  readonly #mountedImages: UnpackedImage[] = [];
  #views!: ImageViews;
  #openingStreams: ReturnType<EngineContext["io"]["prepare"]> | undefined;
  #leasing: Promise<void> | undefined;
  #preparing: Promise<Mount[]> | undefined;
  #syncing: Promise<void> | undefined;
  #ownMounts: PreparedMounts | undefined;
  #files: MountedFiles | undefined;
  #shares: AsyncDisposable | undefined;
  #attaching!: Promise<ContainerNetwork>;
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

  async run(): Promise<ContainerInfo> {
    const { log, onLeft, observe } = this.#context;
    const { id } = this.#spec;
    const { signal, onStep } = this.#options;
    try {
      await runOrRollBack(this.#steps(), {
        signal,
        log,
        onLeft: (error) => onLeft?.(id, error),
        async onStep(step) {
          if (step in ANNOUNCED) onStep?.(ANNOUNCED[step]);
          await observe?.("create", step, id);
        },
      });
    } catch (error) {
      throw isCommandError(error) ? execStartError(error, this.#command, id) : error;
    }
    return this.#info();
  }

  /** The program that the container runs: the first argument of its command. */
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
      // The network is attached partly in the background. A rollback during that time is safe, because
      // `detach` first waits for the attachment to finish.
      { name: "network", run: (signal) => this.#attachNetwork(signal), undo: () => network.detach(id) },
      {
        name: "shares",
        run: (signal) => this.#mountShares(signal),
        undo: async () => void await this.#shares?.[Symbol.asyncDispose](),
      },
      {
        name: "tmpfs",
        run: () => this.#context.tmpfsVolumes.mount(this.#spec),
        undo: () => this.#context.tmpfsVolumes.release(id),
      },
      { name: "spec", run: () => this.#buildSpec(), undo: () => this.#releaseSpec() },
      {
        name: "container",
        run: () => this.#createRecord(),
        undo: async () =>
          void await retryWhileUnavailable(() => ignoreNotFound(client.containers.delete({ id })), {
            absenceMs,
          }),
      },
      { name: "task", run: (signal) => this.#createTask(signal), undo: () => this.#endTask() },
      { name: "start", run: (signal) => this.#start(signal) },
    ];
  }

  async #check(signal: AbortSignal): Promise<void> {
    const { id, runtime, hasPrivilegedGuest } = this.#spec;
    const resolving = this.#context.runtimes.resolve(runtime, { signal, hasPrivilegedGuest });
    resolving.catch(() => {});
    const present = await findContainer(this.#context, id, signal);
    const phase = present && decodeRecord(present)?.phase;
    // This operation holds the lock on the container's id, so no other creation or removal can be in
    // progress. A record in one of these phases was therefore left by an agent that was killed.
    if (phase === "creating" || phase === "removing") await removeContainer(this.#context, id, { signal });
    else if (present !== undefined) {
      throw cannot(`create container "${id}"`, "already-exists", "it exists already");
    }
    this.#runtime = await resolving;
    if (this.#hasUserNamespace) checkUserNamespace(this.#context, id, this.#userNamespaceNeed);
  }

  /**
   * The security option that requires a user namespace, if any. A virtual machine needs none, because
   * capabilities in a guest have no effect on the host.
   */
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
    for (const { image, digest } of this.#spec.mounts?.filter((each) => each.type === "image") ?? []) {
      this.#mountedImages.push(await this.#context.images.ensure(image, { digest, signal }));
    }
    if (performance.now() - beganMs < RENEW_LEASE_MS) return;
    await this.#endLease();
    await this.#beginLease(signal);
  }

  #openStreams(): Promise<void> {
    const { id, tty, stdin, isPiped, logLimits, discardsOutput, labels } = this.#spec;
    this.#openingStreams = this.#context.io.prepare(id, {
      tty,
      stdin,
      isPiped,
      logLimits,
      discardsOutput,
      labels,
    });
    this.#openingStreams.catch(() => {});
    return Promise.resolve();
  }

  async #closeStreams(): Promise<void> {
    await Promise.allSettled([this.#openingStreams]);
    // Keep the container's log unless it is empty, because the output may explain why the start failed.
    await this.#context.io.release(this.#spec.id, { keepLog: "unless-empty", labels: this.#spec.labels });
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

  /**
   * Starts creating the container's writable layer, a containerd snapshot, in the background. The container's
   * network is set up in the meantime.
   */
  #prepareSnapshot(signal: AbortSignal): Promise<void> {
    const { chainId } = this.#image;
    const { id, diskBytes: bytes } = this.#spec;
    const preparing = this.#leasing!
      .then(() => prepareSnapshot(this.#context, { id, chainId, leaseId: this.#leaseId, signal }));
    this.#preparing = preparing.then(async (snapshot) =>
      bytes === undefined ? snapshot : (await this.#context.ownDisks.open(id, { snapshot, bytes })).mounts
    );
    this.#preparing.catch(() => {}); // the step "spec" awaits this promise and throws the error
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
      isFiltered: !this.#runtime.vm && this.#context.folders.needsFilter(this.#spec),
      hasUserNamespace: this.#hasUserNamespace && this.#context.userNamespaces.obstacle === undefined,
      signal,
      onAddress: reachable.resolve,
    });
    this.#attaching = complete;
    complete.catch(() => {});
    this.#network = await Promise.race([complete, reachable.promise]);
  }

  async #mountShares(signal: AbortSignal): Promise<void> {
    const { firstHostId } = this.#network;
    const { checkShare } = this.#options;
    this.#shares = await this.#context.shares.mount(this.#spec, { firstHostId, checkShare, signal });
    await this.#context.shares.seed(this.#spec, {
      layers: snapshotLayers(await this.#preparing!) ?? [],
      signal,
    });
  }

  async #buildSpec(): Promise<void> {
    const { netnsPath, address, gateway, firstHostId } = this.#network;
    this.#namespace = new TaskNamespace(this.#context, this.#spec.id, this.#network);
    const mounts = await this.#preparing!;
    this.#views = await viewImages(this.#context, { images: this.#mountedImages, leaseId: this.#leaseId });
    const own = this.#ownMounts = await this.#context.mounts.prepare({
      container: this.#spec,
      declared: Object.keys(this.#image.config.Volumes ?? {}),
      mountDeclared: this.#options.mountDeclared,
      snapshot: mounts,
      imagePaths: this.#views.paths,
      sharePath: (share) => this.#context.shares.pathOf(this.#spec.id, share),
      tmpfsPath: (volume) => this.#context.tmpfsVolumes.pathOf(volume),
      dockerSocketPath: this.#context.dockerSockets.path(this.#spec.id),
      signal: this.#options.signal,
    });
    if (hasDockerSocket(this.#spec)) await this.#context.dockerSockets.open(this.#spec.id, firstHostId);
    const files = this.#files = await this.#context.ramFiles.mount(this.#spec.id, {
      files: filesInMemory(this.#spec),
      firstHostId,
    });
    // In a virtual machine, run the guest's process without the default seccomp filter. That filter protects
    // the host's kernel, so it is applied to the VMM instead.
    const { security } = this.#spec;
    const inGuest = this.#runtime.vm &&
      { security: { ...security, seccomp: security?.seccomp ?? "unconfined" } };
    const asDisk = this.#runtime.vm !== undefined && this.#runtime.vm.virtiofsd === undefined;
    const helper = this.#spec.hasHelper ? [await this.#context.helperCopies.mount({ asDisk })] : [];
    this.#built = await this.#context.specs.build({
      container: { ...this.#spec, ...this.#inherited, ...inGuest },
      image: this.#image,
      netnsPath,
      address,
      gateway,
      firstHostId,
      mounts,
      ...this.#spec.diskBytes !== undefined && { filesDir: this.#context.ownDisks.filesDir(this.#spec.id) },
      ownMounts: [...own.mounts, ...files.mounts, ...helper],
    });
    this.#taskSpec = this.#namespace.adapt(this.#built.spec, {
      labels: this.#spec.labels,
      snapshot: mounts,
      runtime: this.#runtime,
      files: this.#spec.files,
    });
  }

  async #releaseSpec(): Promise<void> {
    await this.#namespace?.[Symbol.asyncDispose]();
    await this.#files?.[Symbol.asyncDispose]();
    await this.#context.specs.release(this.#spec.id);
    await this.#context.dockerSockets.release(this.#spec.id);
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
      labels: { ...labels, ...this.#views.labels },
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
    const pid = await createTask(this.#context, task, { hasShortSlices, signal });
    this.#namespace!.giveOutput(pid, stdio);
    if (!this.#runtime.vm) this.#context.io.connect(id, pid);
    if (this.#spec.diskBytes !== undefined) await this.#context.ownDisks.reserveSpareSpace(id);
  }

  async #endTask(): Promise<void> {
    const { id } = this.#spec;
    await endTask(this.#context, id, { stopSignal: this.#record.stopSignal, graceMs: 0 });
    // If containerd was killed in the meantime, the shim that it started is orphaned and must be killed here.
    await killOrphanedProcesses(this.#context, id);
    this.#context.footprints.forget(id);
  }

  async #start(signal: AbortSignal): Promise<void> {
    const { id } = this.#spec;
    // Wait until the container's network is set up, because its process must not start before the network's
    // isolation rules apply.
    const network = await this.#attaching;
    const { footprints } = this.#context;
    const { footprint } = this.#options;
    if (footprint) {
      await footprints.begin(this.#spec, {
        watchesPeers: footprint.watchesPeers,
        mounts: this.#ownMounts!.mounts,
      });
    }
    footprints.follow(id, network);
    const starting = startTask(this.#context, id, signal).then((pid) => this.#pid = pid);
    // Wait for a virtual machine to boot before connecting its I/O. While it boots, the container must not be
    // listed as running, and the timeout for a client to attach must not run.
    if (this.#runtime.vm) this.#context.io.connect(id, await starting);
    await allDone([
      starting,
      this.#storeReady(),
      this.#namespace![Symbol.asyncDispose](),
      this.#files![Symbol.asyncDispose](),
      this.#shares![Symbol.asyncDispose](),
      deleteLease(this.#context, this.#leaseId),
    ]);
  }

  async #storeReady(): Promise<void> {
    const { spec } = this.#built;
    const { isAdapted } = this.#namespace!;
    await this.#syncing;
    await setPhase(this.#context, this.#spec.id, { phase: "ready", ...(isAdapted && { spec }) });
  }

  #info(): ContainerInfo {
    const { io } = this.#context;
    const { id } = this.#spec;
    const exposedPort = lowestTcpPort(this.#image.config.ExposedPorts);
    return {
      ...containerInfo({
        container: this.#container,
        record: this.#record,
        task: undefined,
        logPath: io.logPath(id),
      }),
      status: "running",
      pid: this.#pid,
      ...(exposedPort !== undefined && { exposedPort }),
    };
  }
}

/**
 * Returns the lowest TCP port of an image's `ExposedPorts`, whose keys look like `80`, `80/tcp` or `53/udp`.
 */
function lowestTcpPort(exposed: object = {}): number | undefined {
  return Object.keys(exposed).map((key) => Number(/^([1-9]\d*)(\/tcp)?$/i.exec(key)?.[1]))
    .filter((port) => port <= 0xffff).sort((a, b) => a - b).at(0);
}
