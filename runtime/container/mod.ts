/**
 * The container engine on containerd: creates, restarts and removes containers in steps that are rolled back after a failure.
 * All state is in containerd's records and in files, and garbage collection removes what a killed agent has left.
 * The agent knows only the interface in `runtime/engine.ts`.
 */

import { ignoreNotFound } from "../containerd/errors.ts";
import { taskEvents } from "../containerd/events.ts";
import type { NetworkRules } from "../contract/network_rules.ts";
import type { ReplacedMount } from "../contract/replaced_mounts.ts";
import type { RuntimeSelection } from "../contract/runtimes.ts";
import type { DiskAmount, DiskLevel, DiskLevels, DiskUsage } from "../kernel/disk_level.ts";
import type {
  AttachOptions,
  ContainerEngine,
  ContainerEvent,
  ContainerInfo,
  ContainerLog,
  ContainerMetrics,
  ContainerSpec,
  ContainerUsage,
  CreateOptions,
  EngineHealth,
  ExecOptions,
  Footprint,
  FoundLog,
  GarbageReport,
  HelperSession,
  LogOptions,
  LogPart,
  MetricsOptions,
  ProcessSession,
  RemoveOptions,
  RestartOptions,
} from "../engine.ts";
import { LOG_OWNER_LABEL, type LogOwner } from "../contract/logs.ts";
import { DEFAULT_RUNTIME } from "../catalog/mod.ts";
import { CRUN_RUNTIME, hasPlainTasks } from "../catalog/plans.ts";
import { openDirectPipes } from "../io/direct_pipes.ts";
import { namesIn } from "../io/io_error.ts";
import { OpenFileCache } from "../kernel/open_file_cache.ts";
import { freeKeptDisks, removeKeptDisks } from "./kept_disks.ts";
import { ContainerFiles } from "./files/mod.ts";
import { AbortScope } from "../lib/async.ts";
import { cannot, reasonOf, RuntimeError } from "../lib/errors.ts";
import { KeyedLock } from "../lib/locks.ts";
import { TRIAL_ID } from "../network/contract.ts";
import { HelperCopies } from "../sandbox/copies.ts";
import { inUserNamespace } from "../userns/oci_spec.ts";
import { MemoryCgroup } from "../memory/cgroup.ts";
import { NodeMemory } from "../memory/mod.ts";
import { type ReportedEvent, withOomKills } from "../memory/oom_events.ts";
import { OomKills } from "../memory/oom_kills.ts";
import {
  type EngineContext,
  findContainer,
  findTask,
  isAlive,
  listContainers,
  listTasks,
} from "./context.ts";
import { Creation } from "./create.ts";
import { diskUsage, NodeDisks } from "./disk_usage.ts";
import { wasFenced } from "./fence.ts";
import { Footprints } from "./footprints.ts";
import { awaitThaw, isFrozen } from "./frozen.ts";
import { collectGarbage, Leftovers } from "./garbage.ts";
import type { LinkTraffic } from "../contract/link_traffic.ts";
import { TaskMetrics } from "./metrics.ts";
import { inDifferentNetworkNamespaces } from "./network_modes.ts";
import { PauseCleanupProcesses } from "./pause_cleanup.ts";
import { parkTask, pauseTask, resumeTask } from "./pause_task.ts";
import { processAgeMs } from "../kernel/processes.ts";
import { type HostResolvers, readHostResolvers } from "../oci/resolv_conf.ts";
import { renewResolvers } from "./resolver_watch.ts";
import {
  containerInfo,
  decodeJson,
  decodeRecord,
  type EngineRecord,
  recordLabels,
  storedMounts,
  updateLabels,
} from "./record.ts";
import { removeContainer, retireContainer } from "./remove.ts";
import { isListening } from "./listeners.ts";
import { changeSources, replacedMounts } from "./mount_sources.ts";
import { restartContainer } from "./restart.ts";
import { endTask, SIGKILL, signalDirectly, startTask } from "./task.ts";
import { runTrial } from "./trial.ts";
import { measureContainers } from "./usage.ts";

/** Maximum length of a container id in containerd. */
export const MAX_ID_LENGTH = 76;

export interface ContainerdEngineOptions
  extends Omit<EngineContext, "metrics" | "onLeft" | "footprints" | "helperCopies"> {
  /** Whether the agent runs a private containerd. False if it uses an existing containerd. */
  isPrivate: boolean;
  /** Directory with the volumes and logs. */
  dataDir: string;
}

/**
 * The {@linkcode ContainerEngine} for containerd. All durable state is in containerd's records and in files,
 * so that a restarted agent continues with the same containers. Operations are serialized per id.
 */
export class ContainerdEngine implements ContainerEngine {
  readonly files: ContainerFiles;
  readonly dockerSockets: ContainerEngine["dockerSockets"];
  readonly memory: NodeMemory;
  readonly #context: ContainerdEngineOptions & EngineContext;
  readonly #metrics: TaskMetrics;
  readonly #disk: NodeDisks;
  /** Open cgroup files, from which the resource usage of running containers is read. */
  readonly #counters = new OpenFileCache();
  readonly #mutex = new KeyedLock();
  readonly #stopped = new AbortController();
  readonly #leftovers: Leftovers;
  readonly #pauseCleanup: PauseCleanupProcesses;
  /**
   * Ids of containers for which a failed operation could not be rolled back completely, because containerd
   * was unreachable. A garbage collection is requested at the end of the operation.
   */
  readonly #left = new Set<string>();

  constructor(options: ContainerdEngineOptions) {
    const { client, log } = options;
    const onLeft = (id: string, error: unknown) => {
      if (error instanceof RuntimeError && error.code === "unavailable") this.#left.add(id);
    };
    this.memory = new NodeMemory(client.namespace);
    this.#metrics = new TaskMetrics({ client, log });
    this.#disk = new NodeDisks(options, options.dataDir);
    this.dockerSockets = options.dockerSockets;
    this.files = new ContainerFiles(options);
    const helperCopies = new HelperCopies(options.dataDir);
    this.#context = {
      ...options,
      metrics: this.#metrics,
      footprints: new Footprints(),
      helperCopies,
      onLeft,
    };
    this.#pauseCleanup = new PauseCleanupProcesses(client);
    this.#leftovers = new Leftovers({ client, collect: () => this.collectGarbage(), log });
  }

  create(spec: ContainerSpec, options: CreateOptions = {}): Promise<ContainerInfo> {
    return this.#change(
      { verb: "create", id: spec.id, signal: options.signal },
      (signal) => new Creation(this.#context, spec, { ...options, signal }).run(),
    );
  }

  restart(
    id: string,
    options: RestartOptions = {},
  ): Promise<ContainerInfo> {
    return this.#change({ verb: "restart", id, signal: options.signal }, async (signal) => {
      const { isDiskNew } = await restartContainer(this.#context, id, { ...options, signal });
      return { ...await this.get(id), ...(isDiskNew && { isDiskNew }) };
    });
  }

  prepare(id: string, options: RestartOptions = {}): Promise<ContainerInfo> {
    return this.#change({ verb: "prepare", id, signal: options.signal }, async (signal) => {
      await restartContainer(this.#context, id, { ...options, signal, isPrepared: true });
      return await this.get(id);
    });
  }

  start(id: string, options: { signal?: AbortSignal } = {}): Promise<number> {
    return this.#change({ verb: "start", id, signal: options.signal }, async (signal) => {
      const beganMs = performance.now();
      const pid = await startTask(this.#context, id, signal);
      // Return how long the container's process had existed before this call started it, in milliseconds.
      // That is the process's current age minus the duration of this call.
      return Math.max(0, Math.round((processAgeMs(pid) ?? 0) - (performance.now() - beganMs)));
    });
  }

  suspend(id: string, options: { signal?: AbortSignal } = {}): Promise<string | undefined> {
    return this.#change({ verb: "suspend", id, signal: options.signal }, async (signal) => {
      const { vm, status, pid } = await this.get(id);
      if (vm === undefined) return "it is not a virtual machine";
      await this.#requireThawed("suspend", id, signal);
      if (status !== "running" && status !== "suspended") return "it is not running";
      return await this.#context.vms.suspend(id, { pid, signal });
    });
  }

  wake(id: string, options: RestartOptions = {}): Promise<string | undefined> {
    return this.#change({ verb: "wake", id, signal: options.signal }, async (signal) => {
      const { status, pid } = await this.get(id);
      if (status === "running") return undefined;
      if (status !== "suspended") return "its virtual machine has exited";
      return await this.#context.vms.resume(id, { ...options, pid, signal });
    });
  }

  end(id: string, options: { graceMs: number; signal?: AbortSignal }): Promise<void> {
    return this.#change({ verb: "end", id, signal: options.signal }, async (signal) => {
      const { record } = await this.#find("end", id);
      await endTask(this.#context, id, {
        stopSignal: record.stopSignal,
        runtime: record.options.runtime.name,
        graceMs: options.graceMs,
        beforeDelete: (task) => this.#metrics.keepLast(id, task),
        signal,
      });
    });
  }

  async kill({ id, pid, runtime }: Pick<ContainerInfo, "id" | "pid" | "runtime">): Promise<boolean> {
    return hasPlainTasks(runtime) && await signalDirectly(id, { pid, number: SIGKILL });
  }

  retire(id: string, options: { signal?: AbortSignal } = {}): Promise<void> {
    return this.#change({ verb: "retire", id, signal: options.signal }, async (signal) => {
      const found = await this.#find("retire", id);
      await retireContainer(this.#context, id, { ...found, signal });
    });
  }

  remove(id: string, options: RemoveOptions = {}): Promise<void> {
    return this.#change(
      { verb: "remove", id, signal: options.signal },
      (signal) => removeContainer(this.#context, id, { ...options, signal }),
    );
  }

  pause(id: string, options: { signal?: AbortSignal } = {}): Promise<void> {
    return this.#change({ verb: "pause", id, signal: options.signal }, async (signal) => {
      await this.#requireThawed("pause", id, signal);
      const { status } = await this.get(id);
      if (status !== "running") {
        throw cannot(`pause container "${id}"`, "precondition", "it is not running");
      }
      this.#pauseCleanup.add(id);
      const { client, io } = this.#context;
      // Do not pause while an exec process is starting. The shim of containerd 1.6.20 has been seen to hang
      // during a pause.
      await io.betweenExecStarts(id, () => pauseTask(client, id, { signal }), signal);
    });
  }

  park(id: string, options: { signal: AbortSignal }): Promise<ContainerInfo> {
    return this.#change({ verb: "pause", id, signal: options.signal }, async (signal) => {
      await parkTask(this.#context, await this.get(id), signal);
      return await this.get(id);
    });
  }

  resume(id: string): Promise<{ wasRunning: boolean }> {
    return this.#change({ verb: "resume", id }, async (signal) => {
      const { status } = await this.get(id).catch(async (error) => {
        if (error instanceof RuntimeError && error.code === "not-found") {
          await this.#pauseCleanup.remove(id);
        }
        throw error;
      });
      // A container also gets the status `no-task` if its task exists but containerd's shim does not
      // respond. That task may be paused, so try to resume it as if it had the status `paused`.
      const isSilent = status === "no-task" && await findTask(this.#context, id, signal) !== undefined;
      const { wasThawed } = status === "paused" || isSilent
        ? await resumeTask(this.#context.client, id, { signal })
        : { wasThawed: status === "running" };
      await this.#pauseCleanup.remove(id);
      return { wasRunning: wasThawed };
    });
  }

  async list(): Promise<ContainerInfo[]> {
    // List containers before tasks. A task is created after its container, so a container that is listed as
    // fully created then also has its task listed.
    const containers = await listContainers(this.#context);
    const tasks = await listTasks(this.#context);
    const taskOf = new Map(tasks.map((task) => [task.id, task]));
    return containers.flatMap((container) => {
      const record = decodeRecord(container);
      // Skip foreign, half-created and test containers. Do list those that are being removed, because they
      // may still be running.
      if (record === undefined || record.phase === "creating" || container.id === TRIAL_ID) return [];
      return [this.#info({ container, record, task: taskOf.get(container.id) })];
    });
  }

  async get(id: string): Promise<ContainerInfo> {
    const { container, record } = await this.#find("get", id);
    const task = await findTask(this.#context, id);
    return this.#info({ container, record, task });
  }

  #info(parts: Omit<Parameters<typeof containerInfo>[0], "logPath">): ContainerInfo {
    const { io, vms } = this.#context;
    const { id } = parts.container;
    const info = containerInfo({ ...parts, logPath: io.logPath(id) });
    return info.vm && info.status === "running" && vms.isSuspended(id)
      ? { ...info, status: "suspended" }
      : info;
  }

  async spec(id: string): Promise<Record<string, unknown>> {
    const { container, record: { hasUserNamespace, options: { networkMode } } } = await this.#find(
      "inspect",
      id,
    );
    if (container.spec === undefined) return {};
    const spec = decodeJson(container.spec) as Record<string, unknown>;
    const owner = hasUserNamespace && networkMode?.type === "container" ? networkMode.id : id;
    const firstHostId = (await this.#context.network.get(owner))?.firstHostId;
    return firstHostId === undefined ? spec : inUserNamespace(spec, { firstHostId });
  }

  haveDifferentNetworks(a: ContainerInfo, b: ContainerInfo): Promise<boolean> {
    return inDifferentNetworkNamespaces([a.pid, b.pid]);
  }

  wasFenced(id: string): Promise<boolean> {
    return wasFenced(this.#context.client.namespace, id);
  }

  isFrozen(id: string): boolean {
    return isFrozen({ namespace: this.#context.client.namespace, id });
  }

  async #requireThawed(verb: string, id: string, signal?: AbortSignal): Promise<void> {
    if (await awaitThaw({ namespace: this.#context.client.namespace, id }, { signal })) return;
    const reason = 'it is frozen until the copies of its volume respond; see "hypercore volume list"';
    throw cannot(`${verb} container "${id}"`, "unavailable", reason);
  }

  isListening(container: ContainerInfo, { signal }: { signal: AbortSignal }): Promise<boolean> {
    return isListening(container, { engine: this, namespace: this.#context.client.namespace, signal });
  }

  footprint(id: string, options?: { signal?: AbortSignal }): Promise<Footprint> {
    return this.#context.footprints.read(id, options);
  }

  forgetFootprint(id: string): void {
    this.#context.footprints.forget(id);
  }

  async metrics(id: string, options: MetricsOptions = {}): Promise<ContainerMetrics> {
    checkId("measure", id);
    const metrics = await this.#metrics.read(id, options);
    return { ...metrics, oomKills: metrics.oomKills + this.#context.vms.oomKills(id) };
  }

  async usage(
    containers: readonly Pick<ContainerInfo, "id" | "pid">[],
  ): Promise<Map<string, ContainerUsage>> {
    const { namespace } = this.#context.client;
    const measured = await measureContainers(containers, { namespace, files: this.#counters });
    this.#context.vms.correctUsage(measured);
    return measured;
  }

  traffic(): Promise<LinkTraffic[]> {
    return this.#context.network.traffic();
  }

  async diskUsage(id: string, options: { signal?: AbortSignal } = {}): Promise<DiskUsage> {
    return await diskUsage(this.#context, await this.#find("measure the files of", id), options.signal);
  }

  async replacedMounts(id: string): Promise<ReplacedMount[]> {
    return await replacedMounts(this.#context, await this.#find("compare the mounts of", id));
  }

  diskLevels(): Promise<DiskLevels> {
    return this.#disk.levels();
  }

  async ownDiskLevel(id: string): Promise<DiskLevel | undefined> {
    checkId("measure the disk of", id);
    return await this.#context.ownDisks.level(id);
  }

  setLabels(id: string, labels: Record<string, string>): Promise<void> {
    return this.#change({ verb: "label", id }, async (signal) => {
      const { container } = await this.#find("label", id);
      await updateLabels(this.#context, id, { labels, container, signal });
      if (LOG_OWNER_LABEL in labels) await this.#context.io.nameLog(id, labels);
    });
  }

  changeSources(id: string, change: Parameters<ContainerEngine["changeSources"]>[1]): Promise<void> {
    return this.#change({ verb: "change the mounts of", id }, async (signal) => {
      const found = await this.#find("change the mounts of", id);
      await changeSources(this.#context, { ...found, ...change, signal });
    });
  }

  setNetworkRules(id: string, rules: NetworkRules | undefined): Promise<void> {
    return this.#change({ verb: "set network rules of", id }, async (signal) => {
      const { record } = await this.#find("set network rules of", id);
      // Store the network rules in the container's labels before applying them, so that a restart applies
      // them even if `setRules` fails.
      await updateLabels(this.#context, id, {
        labels: recordLabels({ networkRules: rules ?? null }),
        signal,
      });

      await ignoreNotFound(this.#context.network.setRules(id, rules));
      await this.#renewResolvers(id, { ...record, networkRules: rules ?? null }, await readHostResolvers());
    });
  }

  /**
   * Updates the resolv.conf of all containers after the host's resolv.conf has changed. Throws if containerd
   * does not respond.
   */
  async renewResolvers(host: HostResolvers, signal: AbortSignal): Promise<void> {
    for (const { id } of await listContainers(this.#context, signal)) {
      // Take the container's lock without marking the container as busy for garbage collection. The
      // collection at the agent's start skips busy containers, and would otherwise miss leftovers of a killed
      // agent.
      await this.#mutex.run(id, async () => {
        const container = await findContainer(this.#context, id, signal);
        const record = container && decodeRecord(container);
        if (record?.phase === "ready") await this.#renewResolvers(id, record, host);
      }, { signal, unseenBy: "all" });
    }
  }

  /**
   * Updates one container's resolv.conf. Only logs a failure, because a container can cause one by filling
   * its disk.
   */
  async #renewResolvers(id: string, record: EngineRecord, host: HostResolvers): Promise<void> {
    await renewResolvers(this.#context, { id, record, host }).catch((error) =>
      this.#context.log.warn("cannot update the resolv.conf of a workload", { id, reason: reasonOf(error) })
    );
  }

  async findLog(idOrName: string): Promise<FoundLog | undefined> {
    return await this.#context.io.findLog(idOrName);
  }

  listLogs(): ContainerLog[] {
    return this.#context.io.listLogs().filter(({ id }) => id !== TRIAL_ID);
  }

  removeLogs(isUnwanted: (log: ContainerLog) => boolean): Promise<void> {
    return this.#context.io.removeLogs(isUnwanted);
  }

  async removeKeptDisks(isUnwanted: (owner: LogOwner) => boolean): Promise<void> {
    await removeKeptDisks(this.#context, { nowMs: Date.now(), isUnwanted });
  }

  async freeKeptDisks({ bytes, inodes }: DiskAmount): Promise<boolean> {
    const { data, layers: { free } = data } = await this.diskLevels();
    return await freeKeptDisks(this.#context, { bytes: bytes - free.bytes, inodes: inodes - free.inodes });
  }

  async *logs(id: string, options: LogOptions = {}): AsyncIterable<LogPart> {
    checkId("read the log of", id);
    yield* this.#context.io.logs(id, options);
  }

  async exec(id: string, options: ExecOptions): Promise<ProcessSession> {
    return await this.#context.io.exec(id, options, await this.#execTarget(id, options.signal));
  }

  async openHelper(id: string, signal: AbortSignal): Promise<HelperSession> {
    const { helperCopies, io, timeSlices } = this.#context;
    const target = await this.#execTarget(id, signal);
    const launch = await helperCopies.launch(storedMounts(target.container));
    if (launch === undefined) throw cannot(`exec in container "${id}"`, "precondition", "it has no helper");
    const session: HelperSession = await io.exec(
      id,
      { ...launch, stdin: true, isHelper: true, signal },
      target,
    );
    if ([DEFAULT_RUNTIME, CRUN_RUNTIME].includes(target.record.options.runtime.name)) {
      const { pid } = session;
      session.openPipes = async (fds) => {
        // The helper responds to requests. It has all of its threads by now.
        for (const thread of namesIn(`/proc/${pid}/task`)) timeSlices.shorten(Number(thread));
        return await openDirectPipes({ id, pid }, fds);
      };
    }
    return session;
  }

  async #execTarget(id: string, signal: AbortSignal | undefined) {
    await this.#requireThawed("exec in", id, signal);
    const [{ container, record }, task] = await Promise.all([
      this.#find("exec in", id),
      findTask(this.#context, id, signal),
    ]);
    if (task === undefined || !isAlive(task) || (record.vm && this.#context.vms.isSuspended(id))) {
      throw cannot(`exec in container "${id}"`, "precondition", "it is not running");
    }
    const relay = record.vm ? this.#context.vms.execRelay(id) : undefined;
    return { relay, container, record };
  }

  async attach(id: string, options: AttachOptions): Promise<ProcessSession> {
    await this.#find("attach to", id);
    const { io, vms } = this.#context;
    const session = await io.attach(id, options);
    const send = session.kill.bind(session);
    session.kill = (signal) => send(signal === SIGKILL ? vms.prepareKill(id) : signal);
    return session;
  }

  watch(signal: AbortSignal): AsyncIterable<ContainerEvent> {
    const scope = AbortSignal.any([signal, this.#stopped.signal]);
    const { client, vms } = this.#context;
    const cgroups = new OomKills(MemoryCgroup.top().child(client.namespace));
    return withOomKills((signal) => this.#taskEvents(signal), { cgroups, vms, signal: scope });
  }

  async *#taskEvents(signal: AbortSignal): AsyncIterable<ReportedEvent> {
    const { client, log } = this.#context;
    for await (const event of taskEvents(client, { signal, log })) {
      if (event.type === "resync") yield event;
      else if (event.containerId === TRIAL_ID) continue;
      if (event.type === "oom") yield { type: "oom", id: event.containerId };
      if (event.type === "exit" && event.execId === undefined) {
        const { containerId, pid, exitCode, atMs } = event;
        yield { type: "exit", id: containerId, pid, exitCode, atMs };
      }
    }
  }

  collectGarbage(signal?: AbortSignal): Promise<GarbageReport> {
    return collectGarbage(this.#context, this.#mutex, signal);
  }

  async runtimes(): Promise<string[]> {
    return await this.#context.runtimes.working();
  }

  checkRuntime(selection: RuntimeSelection): Promise<void> {
    return this.#context.runtimes.check(selection);
  }

  async tryContainer(signal: AbortSignal): Promise<void> {
    using scope = new AbortScope([this.#stopped.signal, signal]);
    try {
      await this.#mutex.run(TRIAL_ID, () => runTrial(this.#context, scope.signal), { signal: scope.signal });
    } finally {
      if (this.#left.delete(TRIAL_ID)) void this.#leftovers.add();
    }
  }

  async health(): Promise<EngineHealth> {
    const { client, isPrivate, userNamespaces } = this.#context;
    const { version } = await client.version.version({});
    return { version, socket: client.socket, isPrivate, usernsObstacle: userNamespaces.obstacle };
  }

  /** Cancels pending operations (creations are rolled back) and waits for them. Containers keep running. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#stopped.abort(new RuntimeError("canceled", "The container engine is closed"));
    await this.#leftovers[Symbol.asyncDispose]();
    await this.#mutex.idle();
    await this.#pauseCleanup[Symbol.asyncDispose]();
    this.#counters[Symbol.dispose]();
    this.#context.footprints[Symbol.dispose]();
  }

  /** Runs an operation on a container while its id is locked. Converts all errors to RuntimeErrors. */
  async #change<T>(
    operation: { verb: string; id: string; signal?: AbortSignal },
    work: (signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    const { verb, id } = operation;
    checkId(verb, id);
    using scope = new AbortScope([this.#stopped.signal, operation.signal]);
    const { signal } = scope;
    using _pause = this.#context.network.pause();
    try {
      signal.throwIfAborted();
      return await this.#mutex.run(id, () => work(signal), { signal });
    } catch (error) {
      if (error instanceof RuntimeError && !signal.aborted) throw error;
      if (signal.aborted) throw cannot(`${verb} container "${id}"`, "canceled", "canceled", { cause: error });
      const reason = reasonOf(error);
      throw cannot(`${verb} container "${id}"`, "failed", reason, { cause: error });
    } finally {
      if (this.#left.delete(id)) void this.#leftovers.add();
    }
  }

  async #find(verb: string, id: string) {
    checkId(verb, id);
    const container = await findContainer(this.#context, id);
    const record = container && decodeRecord(container);
    if (container === undefined || record?.phase !== "ready") {
      throw cannot(`${verb} container "${id}"`, "not-found", "not found");
    }
    return { container, record };
  }
}

/** Pattern of valid container ids. An id is also used in names of cgroups, directories and namespaces. */
const ID = /^[A-Za-z0-9]+(?:[._-][A-Za-z0-9]+)*$/;

function checkId(verb: string, id: string): void {
  if (id.length <= MAX_ID_LENGTH && ID.test(id)) return;
  const reason = "it is not a valid container id";
  throw cannot(`${verb} container "${id.slice(0, MAX_ID_LENGTH)}"`, "invalid", reason);
}
