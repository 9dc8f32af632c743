import { existsSync } from "node:fs";
import type { Container } from "../../proto/gen/containerd/services/containers/v1/containers_pb.ts";
import type { Mount } from "../../proto/gen/containerd/types/types_pb.ts";
import { type Process, Status } from "../../proto/gen/containerd/v1/types/task_pb.ts";
import type { ResolvedRuntime } from "../catalog/mod.ts";
import type { RestartOptions } from "../engine.ts";
import type { ContainerNetwork } from "../network/contract.ts";
import type { MountedFiles } from "../volumes/ram_files.ts";
import { allDone } from "../lib/async.ts";
import { cannot } from "../lib/errors.ts";
import { snapshotLayers } from "../oci/rootfs.ts";
import { mergeEnv, type SpecMount } from "../oci/spec.ts";
import { filesInMemory, hasDockerSocket, mountsOf } from "../volumes/container_mounts.ts";
import { type EndedTask, type EngineContext, findContainer, findTask, isAlive } from "./context.ts";
import { killOrphanedProcesses } from "./orphaned_processes.ts";
import { DISK_IMAGE } from "./own_disks.ts";
import { enterNetwork, ownAddress } from "./network_modes.ts";
import {
  decodeJson,
  decodeRecord,
  type EngineRecord,
  recordLabels,
  setPhase,
  storedVm,
  updateLabels,
} from "./record.ts";
import { findSnapshot, prepareSnapshot, syncSnapshot } from "./snapshot.ts";
import { runOrRollBack, type Step } from "./steps.ts";
import { createTask, endTask, startTask } from "./task.ts";
import { checkUserNamespace, originalSpec, TaskNamespace } from "./task_namespace.ts";
import { applicationByLabels } from "../volumes/application_label.ts";

/** Result of restarting a container with {@linkcode restartContainer}. */
export interface Restarted {
  /** Whether the writable layer was missing and was replaced by an empty one. */
  isDiskNew: boolean;
}

export interface RestartContainerOptions extends RestartOptions {
  signal: AbortSignal;
  /** Whether the restart only creates the container's new containerd task, without starting it. */
  isPrepared?: boolean;
}

/** Progress messages for `onStep`, by name of the restart step. Other steps are not reported. */
const ANNOUNCED: Record<string, string> = { snapshot: "unpacking", network: "network", task: "starting" };

/**
 * Restarts a container whose process has exited, by creating a new task with the same writable layer. An
 * intact network is kept, otherwise a new one is created. After a failure the container has no task and an
 * unchanged layer, so the restart can be retried.
 */
export async function restartContainer(
  context: EngineContext,
  id: string,
  options: RestartContainerOptions,
): Promise<Restarted> {
  const { signal } = options;
  const [container, task] = await allDone([
    findContainer(context, id, signal),
    findTask(context, id, signal),
  ]);
  const record = container && decodeRecord(container);
  if (container === undefined || record?.phase !== "ready") {
    throw cannot(`restart container "${id}"`, "not-found", "not found");
  }
  return await new Restart(context, { container, record, task, options }).run();
}

class Restart {
  readonly #context: EngineContext;
  readonly #container: Container;
  readonly #record: EngineRecord;
  readonly #previous: Process | undefined;
  readonly #options: RestartContainerOptions;
  #spec: Record<string, unknown>;
  #runtime!: ResolvedRuntime;
  #mounts!: Mount[];
  #isDiskNew = false;
  /**
   * Pending removal of the container's previous containerd task. Runs concurrently with the preparation of
   * the new task.
   */
  #clearing: Promise<void> | undefined;
  #network!: ContainerNetwork;
  #namespace: TaskNamespace | undefined;
  #files: MountedFiles | undefined;
  #shares: AsyncDisposable | undefined;
  #stdio!: Awaited<ReturnType<EngineContext["io"]["prepare"]>>;

  constructor(
    context: EngineContext,
    { container, record, task, options }: {
      container: Container;
      record: EngineRecord;
      task: Process | undefined;
      options: RestartContainerOptions;
    },
  ) {
    this.#context = context;
    this.#container = container;
    this.#record = record;
    this.#previous = task;
    this.#options = options;
    this.#spec = originalSpec(decodeJson(container.spec!) as Record<string, unknown>);
  }

  async run(): Promise<Restarted> {
    const { log, onLeft, observe } = this.#context;
    const { id } = this.#container;
    const { signal, onStep } = this.#options;
    await runOrRollBack(this.#steps(), {
      signal,
      log,
      onLeft: (error) => onLeft?.(id, error),
      async onStep(step) {
        if (step in ANNOUNCED) onStep?.(ANNOUNCED[step]);
        await observe?.("restart", step, id);
      },
    });
    return { isDiskNew: this.#isDiskNew };
  }

  #steps(): Step[] {
    const { id } = this.#container;
    const { stopSignal } = this.#record;
    return [
      {
        name: "check",
        run: (signal) => this.#check(signal),
        undo: async () => void await Promise.allSettled([this.#clearing]),
      },
      {
        name: "snapshot",
        run: async (signal) => {
          await this.#findSnapshot(signal);
          await this.#openOwnDisk();
          this.#spec = await this.#context.specs.renew(id, this.#spec, this.#mounts);
        },
        undo: async () => {
          await Promise.allSettled([this.#clearing]);
          await this.#context.ownDisks.release(id);
        },
      },
      {
        name: "network",
        run: (signal) => this.#attachNetwork(signal),
        undo: async () => void await this.#namespace?.[Symbol.asyncDispose](),
      },
      {
        name: "shares",
        run: (signal) => this.#mountShares(signal),
        undo: async () => void await this.#shares?.[Symbol.asyncDispose](),
      },
      { name: "streams", run: () => this.#openStreams() },
      {
        name: "files",
        run: () => this.#refreshFiles(),
        undo: async () => void await this.#files?.[Symbol.asyncDispose](),
      },
      { name: "container", run: (signal) => this.#updateRecord(signal) },
      {
        name: "task",
        run: (signal) => this.#createTask(signal),
        undo: () => endTask(this.#context, id, { stopSignal, graceMs: 0 }),
      },
      { name: "start", run: (signal) => this.#start(signal) },
    ];
  }

  async #check(signal: AbortSignal): Promise<void> {
    const { folders, runtimes, io, vms } = this.#context;
    const { id } = this.#container;
    const { hasUserNamespace, userNamespaceNeed, options: { runtime, hasPrivilegedGuest } } = this.#record;
    const task = this.#previous;
    if (task !== undefined && isAlive(task) && task.status !== Status.CREATED && !vms.isSuspended(id)) {
      throw cannot(`restart container "${id}"`, "precondition", "it is running");
    }
    if (hasUserNamespace) checkUserNamespace(this.#context, id, userNamespaceNeed ?? undefined);
    io.attached.exited(id, task?.status === Status.STOPPED ? task.exitStatus : io.exitCodes.get(id));
    this.#clearing = this.#clear(task, signal);
    this.#clearing.catch(() => {}); // avoid an unhandled rejection; a later step of the restart awaits this promise and throws the error
    await folders.check(this.#spec, applicationByLabels(this.#container.labels));
    this.#runtime = await runtimes.resolve(runtime, { signal, hasPrivilegedGuest });
  }

  /** Ends and deletes the container's previous containerd task. */
  async #clear(process: Process | undefined, signal: AbortSignal): Promise<void> {
    const { id } = this.#container;
    const { stopSignal, options: { runtime: { name: runtime } } } = this.#record;
    const beforeDelete = (task: EndedTask) => this.#context.metrics.keepLast(id, task);
    await endTask(this.#context, id, { process, stopSignal, runtime, graceMs: 0, beforeDelete, signal });
    // If containerd has no task for the container, orphaned processes of an earlier task may still run. Kill
    // them, or they would write to the same writable layer as the new task.
    if (process === undefined) await killOrphanedProcesses(this.#context, id, { isOurs: true });
  }

  async #findSnapshot(signal: AbortSignal): Promise<void> {
    const { images, log } = this.#context;
    const { id, image } = this.#container;
    const present = await findSnapshot(this.#context, id, signal);
    if (this.#options.needsDisk && !this.#hasDisk(present)) {
      throw cannot(
        `restart container "${id}"`,
        "failed",
        "its node has lost its disk; delete it, and create a new one",
      );
    }
    if (present !== undefined) return void (this.#mounts = present);
    this.#isDiskNew = true;
    log.error("the writable layer of a container is missing, so the container restarts with an empty one", {
      id,
    });
    const digest = this.#record.imageDigest || undefined;
    const { chainId } = await images.ensure(image, { digest, signal, onProgress: this.#options.onPull });
    this.#record.chainId = chainId;
    this.#mounts = await prepareSnapshot(this.#context, { id, chainId, signal });
    await syncSnapshot(this.#mounts);
  }

  #hasDisk(snapshot: readonly Mount[] | undefined): boolean {
    const { vm, options: { diskBytes } } = this.#record;
    if (snapshot === undefined) return false;
    if (vm?.provider === "firecracker") return existsSync(this.#context.vms.diskPath(this.#container.id));
    return diskBytes === undefined || existsSync(`${snapshotLayers(snapshot)?.[0]}/${DISK_IMAGE}`);
  }

  async #openOwnDisk(): Promise<void> {
    const { diskBytes: bytes } = this.#record.options;
    if (bytes === undefined) return;
    const { id } = this.#container;
    const { mounts, isNew } = await this.#context.ownDisks.open(id, { snapshot: this.#mounts, bytes });
    this.#mounts = mounts;
    if (!isNew || this.#isDiskNew) return;
    this.#isDiskNew = true;
    this.#context.log.error(
      "the disk of a container is missing, so the container restarts with an empty one",
      { id },
    );
  }

  async #attachNetwork(signal: AbortSignal): Promise<void> {
    const { userNamespaces, folders } = this.#context;
    const { id, labels } = this.#container;
    const { vm, networkRules, hasUserNamespace, options: { connectionsLimit, networkMode } } = this.#record;
    this.#network = await enterNetwork(this.#context, {
      id,
      networkMode,
      tap: vm !== null,
      rules: networkRules ?? undefined,
      connectionsLimit,
      idGroup: this.#record.options.idGroup,
      isFiltered: vm === null && folders.needsFilter({ mounts: this.#record.options.mounts, labels }),
      hasUserNamespace: hasUserNamespace && userNamespaces.obstacle === undefined,
      signal,
    });
    this.#record.address = ownAddress({ networkMode }, this.#network);
    this.#namespace = new TaskNamespace(this.#context, id, this.#network);
  }

  async #mountShares(signal: AbortSignal): Promise<void> {
    const { mounts } = this.#record.options;
    await this.#context.tmpfsVolumes.mount({ id: this.#container.id, mounts });
    this.#shares = await this.#context.shares.mount({
      id: this.#container.id,
      mounts,
      files: this.#options.files,
    }, {
      firstHostId: this.#network.firstHostId,
      checkShare: this.#options.checkShare,
      signal,
    });
  }

  async #openStreams(): Promise<void> {
    const { tty, stdin, discardsOutput } = this.#record.options;
    this.#stdio = await this.#context.io.prepare(this.#container.id, { tty, stdin, discardsOutput });
  }

  async #refreshFiles(): Promise<void> {
    const { id } = this.#container;
    const { address, gateway, firstHostId } = this.#network;
    const { hostname = id, dns, dnsSearch, extraHosts, diskBytes, networkMode } = this.#record.options;
    await this.#context.specs.refresh(id, {
      hostname,
      address,
      gateway,
      firstHostId,
      dns,
      dnsSearch,
      extraHosts,
      networkMode,
      networkRules: this.#record.networkRules ?? undefined,
      ...diskBytes !== undefined && { dir: this.#context.ownDisks.filesDir(id) },
    });
    if (hasDockerSocket(this.#record.options)) await this.#context.dockerSockets.open(id, firstHostId);
    const { env = [] } = this.#options;
    const files = filesInMemory({ files: this.#options.files, mounts: this.#record.options.mounts });
    this.#files = await this.#context.ramFiles.mount(id, { files, firstHostId });
    this.#spec = renewed(this.#spec, { mounts: this.#files.mounts, env });
  }

  async #updateRecord(signal: AbortSignal): Promise<void> {
    const { address, chainId } = this.#record;
    const labels = {
      ...this.#options.labels,
      ...recordLabels({ address, chainId, vm: storedVm(this.#runtime) }),
    };
    // Wait until the previous virtual machine is gone, because it may still use files that the new one
    // replaces.
    if (this.#runtime.vm) await this.#clearing;
    const spec = this.#namespace!.adapt(this.#spec, {
      labels: this.#container.labels,
      snapshot: this.#mounts,
      runtime: this.#runtime,
      files: this.#options.files,
    });
    await updateLabels(this.#context, this.#container.id, {
      labels,
      spec,
      container: this.#container,
      signal,
    });
  }

  async #createTask(signal: AbortSignal): Promise<void> {
    const rootfs = await this.#namespace!.rootfs();
    const options = this.#namespace!.options(this.#runtime.options);
    const task = { containerId: this.#container.id, rootfs, options, ...this.#stdio };
    await this.#clearing;
    this.#context.io.attached.limitOutput(this.#container.id);
    const { hasShortSlices, diskBytes } = this.#record.options;
    const pid = await createTask(this.#context, task, { hasShortSlices, signal });
    this.#namespace!.giveOutput(pid, this.#stdio);
    if (diskBytes !== undefined) await this.#context.ownDisks.reserveSpareSpace(this.#container.id);
  }

  async #start(signal: AbortSignal): Promise<void> {
    const { id } = this.#container;
    this.#context.footprints.follow(id, this.#network);
    await allDone([
      !this.#options.isPrepared &&
      startTask(this.#context, id, signal),
      this.#namespace!.isAdapted && setPhase(this.#context, id, { phase: "ready", spec: this.#spec }),
      this.#namespace![Symbol.asyncDispose](),
      this.#files![Symbol.asyncDispose](),
      this.#shares![Symbol.asyncDispose](),
    ]);
  }
}

/**
 * Returns a copy of a container's spec with `env` merged into its environment. `mounts` override the spec's mounts that have the
 * same destination.
 */
function renewed(
  spec: Record<string, unknown>,
  { mounts, env }: { mounts: readonly SpecMount[]; env: readonly string[] },
): Record<string, unknown> {
  const { process } = spec as { process?: { env?: string[] } };
  const fresh = new Map(mounts.map((mount) => [mount.destination, mount]));
  return {
    ...spec,
    mounts: mountsOf(spec).map((mount) => fresh.get(mount.destination) ?? mount),
    process: { ...process, env: mergeEnv(process?.env ?? [], env) },
  };
}
