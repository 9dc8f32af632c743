import type { RuntimeSelection } from "./catalog/mod.ts";
import type { DiskLevel, DiskLevels, DiskUsage } from "./disk_level.ts";
import type { FileAccess } from "./files/file_access.ts";
import type { ImageHealthcheck, PullProgress, SignatureRule } from "./image/mod.ts";
import type { LogOwner } from "./io/log_owner.ts";
import type { LogLimits } from "./io/log_window.ts";
import type { NetworkRules } from "./network/rules.ts";
import type { ContainerMount, DeviceRequest, ExtraHost, RamFile } from "./container_options.ts";
import type { OciOptions } from "./oci/spec.ts";
import type { VmInfo } from "./vm/selection.ts";
import type { ReplacedMount } from "./volumes/replaced_sources.ts";

export * from "./container_options.ts";

export interface MetricsOptions {
  signal?: AbortSignal;
  /** Process of the container, if the caller knows that it runs. This halves the calls to containerd. */
  pid?: number;
  /** Runtime of the container. Together with `pid`, this avoids all calls to containerd for runc and crun. */
  runtime?: string;
}

/**
 * Manages the containers of a node with containerd and CNI. Containers survive a restart of the agent, because their state is
 * stored in containerd's records and labels. All errors are `RuntimeError`s. Implemented by `container/mod.ts`.
 */
export interface ContainerEngine extends AsyncDisposable {
  readonly memory: MemoryGauge;
  readonly files: FileAccess;
  /**
   * Creates and starts a container: pulls the image if it is missing, then creates snapshot, network,
   * containerd's record and task. A failure rolls back the completed steps.
   */
  create(spec: ContainerSpec, options?: CreateOptions): Promise<ContainerInfo>;
  /**
   * Restarts a container whose process has ended, after merging `labels` into its labels. Keeps the log and the writable layer, and
   * also the network if it is intact. If the layer is missing, creates an empty one and sets {@linkcode ContainerInfo.isDiskNew}.
   * Throws `failed` if the layer is damaged.
   */
  restart(id: string, options?: RestartOptions): Promise<ContainerInfo>;
  /**
   * Like {@linkcode restart}, but only creates the task, which {@linkcode start} then starts. The container has the status
   * `created`.
   */
  prepare(id: string, options?: RestartOptions): Promise<ContainerInfo>;
  /**
   * Starts the task that {@linkcode prepare} has created. Takes about 10 ms. Returns the milliseconds for which its process has waited,
   * which {@linkcode ContainerMetrics.ageMs} includes. Throws if there is no created task.
   */
  start(id: string, options?: { signal?: AbortSignal }): Promise<number>;
  /**
   * Writes the memory of a container's virtual machine to an encrypted file, and ends its VMM. The container then has the status
   * `suspended`, and keeps its task. {@linkcode restart} discards the memory; a stop with a grace period first wakes the machine.
   * Returns undefined, or why it cannot be suspended; the caller should then stop it. Idempotent.
   */
  suspend(id: string, options?: { signal?: AbortSignal }): Promise<string | undefined>;
  /**
   * Continues a suspended container, unless its volumes, its VMM, or `files` and `env` have changed. Returns undefined, or why its memory
   * is lost; the caller should then restart it. Idempotent.
   */
  wake(id: string, options?: Pick<RestartOptions, "files" | "env" | "signal">): Promise<string | undefined>;
  /** Stops a container (stop signal, SIGKILL after `graceMs`) without removing it. It can be restarted. */
  end(id: string, options: { graceMs: number; signal?: AbortSignal }): Promise<void>;
  /**
   * Releases the task and network of a container whose process has ended. The container keeps its log, files
   * and record and can be restarted. Idempotent. Throws `precondition` while the process runs.
   */
  retire(id: string, options?: { signal?: AbortSignal }): Promise<void>;
  /**
   * Stops a container (stop signal, SIGKILL after `graceMs`) and removes everything except its log, which is kept within the limits of `log_retention.ts`.
   * Idempotent, also for partially created containers. With the label {@linkcode KEEP_DISK_LABEL}, the writable layer is kept
   * for {@linkcode KEPT_DISK_MS}.
   */
  remove(id: string, options?: { graceMs?: number; signal?: AbortSignal }): Promise<void>;
  /** Freezes all processes of a container until {@linkcode resume}, or until this process ends or hangs. Throws `precondition` if it is not running. */
  pause(id: string, options?: { signal?: AbortSignal }): Promise<void>;
  /** Continues a paused container. Idempotent; `wasRunning` says that it was not paused any more. */
  resume(id: string): Promise<{ wasRunning: boolean }>;
  /** Returns all containers, including those that are being removed, but not those that are still being created. */
  list(): Promise<ContainerInfo[]>;
  /** Returns a container. Throws `not-found`. */
  get(id: string): Promise<ContainerInfo>;
  /** Returns the OCI runtime spec of a container, including its user namespace. Throws `not-found`. */
  spec(id: string): Promise<Record<string, unknown>>;
  /**
   * Returns the resource usage of a container's task. After the deletion of the task or the container, returns the last values.
   * Throws `not-found` if there are none.
   */
  metrics(id: string, options?: MetricsOptions): Promise<ContainerMetrics>;
  /**
   * Returns the current resource usage of the given containers by id. Omits containers that have ended. Takes about 0.1 ms per
   * container, because it reads the kernel's counters instead of querying containerd.
   */
  usage(containers: readonly Pick<ContainerInfo, "id" | "pid">[]): Promise<Map<string, ContainerUsage>>;
  /**
   * Returns what a container takes of the node's file systems. Can be slow, because it visits every file. Throws `not-found`, and
   * `unavailable` while one of its mirrored volumes is not mounted.
   */
  diskUsage(id: string, options?: { signal?: AbortSignal }): Promise<DiskUsage>;
  /**
   * Returns the paths of the node and the parts of volumes that lead to other files than the running container has. Returns none for a
   * container that does not run, because each start opens the paths again. Throws `not-found`.
   */
  replacedMounts(id: string): Promise<ReplacedMount[]>;
  /** Returns the levels of the node's file systems to which containers write. Cheap. */
  diskLevels(): Promise<DiskLevels>;
  /** Returns the level of a running container's own file system; undefined without {@linkcode ContainerSpec.diskBytes}. Cheap. */
  ownDiskLevel(id: string): Promise<DiskLevel | undefined>;
  setLabels(id: string, labels: Record<string, string>): Promise<void>;
  /**
   * Gives bind mounts other sources and volumes other subpaths from the next start on, and merges `labels` in the same write. Each of
   * `mounts` replaces the mount with its target, and must differ from that in nothing else. Throws `not-found`.
   */
  changeSources(
    id: string,
    change: { mounts: readonly ContainerMount[]; labels: Record<string, string> },
  ): Promise<void>;
  /** Reports whether two containers run in different network namespaces. False if one has ended. */
  haveDifferentNetworks(a: ContainerInfo, b: ContainerInfo): Promise<boolean>;
  /** Replaces a container's network rules. The new rules apply immediately and after restarts. `undefined` removes all rules. */
  setNetworkRules(id: string, rules: NetworkRules | undefined): Promise<void>;
  /**
   * Finds a container's log for {@linkcode logs}, by the container's id. After the container's removal, the name of
   * a {@linkcode LogOwner} that is no replica can be used instead of the id. If several removed containers had the same name, returns the
   * log of the last one.
   */
  findLog(idOrName: string): Promise<FoundLog | undefined>;
  /** Returns the logs of all containers, also of removed ones, unordered. Performs no I/O. */
  listLogs(): ContainerLog[];
  /** Deletes the logs of removed containers that match. */
  removeLogs(isUnwanted: (log: ContainerLog) => boolean): Promise<void>;
  /**
   * Yields the log in chunks of complete lines. Only the last line and very long lines may be split. If no container has the id,
   * reads the log of the last one that had it.
   *
   * With `follow`, waits for new lines until the container is removed or `signal` aborts. After {@linkcode LogOptions.writerEnded}
   * has aborted, waits only until the log stops growing.
   */
  logs(id: string, options?: LogOptions): AsyncIterable<LogPart>;
  exec(id: string, options: ExecOptions): Promise<ProcessSession>;
  attach(id: string, options: AttachOptions): Promise<ProcessSession>;
  /**
   * Yields container events until `signal` aborts. The first event is `resync`: the consumer must reconcile with `list()`. `resync`
   * is repeated whenever events may have been missed, such as after a restart of containerd.
   */
  watch(signal: AbortSignal): AsyncIterable<ContainerEvent>;
  /**
   * Removes leases, network namespaces, interfaces, snapshots, rules and logs that belong to no container.
   * Can be called at any time. Aborting `signal` skips the remaining steps.
   */
  collectGarbage(signal?: AbortSignal): Promise<GarbageReport>;
  /** Returns the names of the runtimes whose requirements this machine meets, such as `runc`, `vm`, and `vm/qemu` for a provider. */
  runtimes(): Promise<string[]>;
  /** Throws `precondition` with the remedy if this machine lacks a requirement of a runtime, and `invalid` for invalid options. */
  checkRuntime(selection: RuntimeSelection): Promise<void>;
  /** Runs a container that needs no image, ends at once, and is in no list and no event. Throws the reason if that fails. */
  tryContainer(signal: AbortSignal): Promise<void>;
  /** Checks containerd and returns its version. Throws `unavailable`. */
  health(): Promise<EngineHealth>;
}

/** Result of {@linkcode ContainerEngine.health}. */
export interface EngineHealth {
  version: string;
  socket: string;
  /** Whether this containerd is a private instance that the agent manages. */
  isPrivate: boolean;
  /** Reason why this node cannot run containers in user namespaces. Absent if it can. */
  usernsObstacle?: string;
}

/**
 * Label that keeps a container's writable layer after the container's removal, as a containerd snapshot that can be mounted. The
 * value is the name of the snapshot.
 */
export const KEEP_DISK_LABEL = "hypercore.keep-disk-as";

/** Retention time of the writable layers that {@linkcode KEEP_DISK_LABEL} keeps, milliseconds. */
export const KEPT_DISK_MS = 24 * 3_600_000;

/** What a container runs, and with which limits. {@linkcode OciOptions} has the options that take effect in its OCI runtime spec. */
export interface ContainerSpec extends OciOptions {
  image: string;
  /** Digest of the image index or manifest to run. It takes precedence over the tag in `image`. By default, the tag is resolved. */
  imageDigest?: string;
  /** Signature rules that the image must satisfy. They are checked only at creation, because restarts use the same digest. */
  signatures?: readonly SignatureRule[];
  /** Maximum number of open connections; absent for no limit. */
  connectionsLimit?: number;
  /**
   * Size of a file system of the container's own, in bytes, for its writable layer and its files in /etc; none by default. Its space is
   * allocated at the creation, which throws `exhausted` if the node lacks it. Volumes and the log are outside of it.
   */
  diskBytes?: number;
  /** Whether stdin stays open for `attach`. */
  stdin: boolean;
  /**
   * Whether the output is piped directly to the first client that attaches, instead of being read from the log. This client
   * receives stdout and stderr separately and with backpressure, even if it attaches after the process has ended. Only for
   * containers that are never restarted.
   */
  isPiped?: boolean;
  /** Name of the workload, which is recorded as the last user of the container's volumes. Default: `hostname`. */
  name?: string;
  extraHosts?: readonly ExtraHost[];
  devices?: readonly DeviceRequest[];
  /** Size limits of the log; the engine's by default. */
  logLimits?: LogLimits;
  /**
   * IP addresses of the container's name servers. With `HOST_GATEWAY`, the container uses only the node's name server. If
   * absent or empty, it uses that one first, and then the node's.
   */
  dns?: readonly string[];
  /** Search domains instead of the node's; `.` for none. */
  dnsSearch?: readonly string[];
  /** Further groups of all its processes, by name in the image or by number. */
  groups?: readonly string[];
  runtime: RuntimeSelection;
  /** Whether it has the modules, devices, cgroups and parameters of its virtual machine's kernel. It gets nothing of the node by that. */
  hasPrivilegedGuest?: boolean;
  /** Restrictions of the container's connections; none by default. */
  networkRules?: NetworkRules;
  /** Mounts in addition to the volumes that the image declares. */
  mounts?: readonly ContainerMount[];
  files?: readonly RamFile[];
  /** Containers of one group have the same host ids in their user namespaces, so that they see each other's users on a Unix socket. */
  idGroup?: string;
  /**
   * Whether to run without a user namespace, so that root in the container is root on the host. By default, the container has a
   * user namespace if the node and the runtime support it.
   */
  hasHostUsers?: boolean;
  /**
   * Whether the container's threads have short scheduler time slices, so that they preempt threads of other containers when they wake
   * up. For containers that respond to requests. False by default.
   */
  hasShortSlices?: boolean;
  /** Labels of the container. The engine adds its own, with the prefix `hypercore.engine/`. */
  labels: Record<string, string>;
}

export interface CreateOptions {
  signal?: AbortSignal;
  onPull?: (progress: PullProgress) => void;
  /** Called when a step begins, with "unpacking", "network" or "starting". */
  onStep?: (step: string) => void;
  /**
   * Returns mounts for the image's `VOLUME` declarations, except those that {@linkcode ContainerSpec.mounts} already contains.
   * `targets` are the paths of these volumes in the container. By default, each path gets an anonymous volume. Only for `create`.
   */
  mountDeclared?: (targets: readonly string[]) => Promise<readonly ContainerMount[]>;
}

export interface RestartOptions extends CreateOptions {
  labels?: Record<string, string>;
  /** In-memory files, as in {@linkcode ContainerSpec.files}. Pass them at each restart, because the engine does not store them. */
  files?: readonly RamFile[];
  /** Environment variables to add or replace, as `KEY=value`. */
  env?: readonly string[];
}

export type ContainerStatus = "created" | "running" | "paused" | "suspended" | "stopped" | "no-task";

export interface ContainerInfo {
  id: string;
  image: string;
  imageDigest: string;
  runtime: string;
  /** Absent unless the runtime is `vm`. */
  vm?: VmInfo;
  labels: Record<string, string>;
  status: ContainerStatus;
  /** Pid of the init process; zero without a task. */
  pid: number;
  /** Exit code of a stopped task. */
  exitCode?: number;
  exitedAtMs?: number;
  /** IPv4 address in the subnet of the node's containers; absent without a network. */
  address?: string;
  /** Restrictions of the container's connections; absent if there are none. */
  networkRules?: NetworkRules;
  /** Memory limit with which it was created, bytes. */
  memoryLimitBytes?: number;
  /** Health check of the image; absent if there is none. */
  healthcheck?: ImageHealthcheck;
  createdAtMs: number;
  tty: boolean;
  logPath: string;
  /** Size limits of the log; absent if the engine's default limits apply. */
  logLimits?: LogLimits;
  /** Mount paths of the anonymous volumes that were created for the image's `VOLUME` declarations. Set only by `create`. */
  volumes?: readonly string[];
  /** Lowest TCP port in the image's `EXPOSE` declarations. Set only by `create`. */
  exposedPort?: number;
  /** Set by `restart` if the writable layer was missing and was replaced by an empty one. */
  isDiskNew?: true;
}

/** Resource usage of a task since its start, according to its cgroup. */
export interface ContainerMetrics {
  /** Time of the measurement, milliseconds since the epoch. */
  atMs: number;
  /** Pid of the task's init process; changes with each restart. */
  pid: number;
  /** Uptime of the init process, in milliseconds, measured with a monotonic clock. Absent if the process has ended. */
  ageMs?: number;
  /** Exit code of a task that has ended. */
  exitCode?: number;
  /** Whether these are the final values of a task that has ended. */
  isLast: boolean;
  cgroupVersion: 1 | 2;
  /** CPU time of all cores, microseconds. */
  cpuUs: number;
  cpuUserUs: number;
  cpuKernelUs: number;
  memoryBytes: number;
  /** Peak memory usage; absent if the kernel does not report it. */
  memoryPeakBytes?: number;
  /** Bytes read from block devices. */
  ioReadBytes: number;
  ioWriteBytes: number;
  pids: number;
  /** Number of processes killed by the kernel because the memory limit was reached. */
  oomKills: number;
}

/**
 * Resource usage of a running container. CPU and disk counters restart at zero with each task. Network counters restart only when
 * the container gets a new network.
 */
export interface ContainerUsage {
  /** Time of the measurement by a monotonic clock, microseconds. */
  clockUs: number;
  /** CPU time of all cores, microseconds. */
  cpuUs: number;
  /** Memory usage without cached files, which the kernel can reclaim. Shared memory and tmpfs count. */
  memoryBytes: number;
  diskReadBytes: number;
  diskWrittenBytes: number;
  networkInBytes: number;
  networkOutBytes: number;
  pids: number;
}

export type ContainerEvent =
  | { type: "resync" }
  /** The init process has ended. */
  | { type: "exit"; id: string; pid: number; exitCode: number; atMs: number }
  /** A process was killed for lack of memory. If it is the init process, its `exit` follows. */
  | { type: "oom"; id: string; cause: OomCause };

/** Measures the memory of a node, in bytes. Cached files count as free. The calls are cheap. */
export interface MemoryGauge {
  /** Returns the size of the node's memory. */
  totalBytes(): number;
  /** Returns what all containers use, and what they can take in addition, which can be negative. */
  measure(): { usedBytes: number; freeBytes: number };
  /** Returns what a container uses, with its virtual machine; zero if it does not run. */
  usedBy(id: string): number;
}

/** What was used up: the container's own memory limit, or the memory of its node. */
export type OomCause = "limit" | "node";

export interface LogOptions {
  /** Selects the log of a removed container by {@linkcode ContainerLog.removedMs}. */
  removedMs?: number;
  follow?: boolean;
  /** Number of last lines to return; all by default. */
  tail?: number;
  /** Offset at which to resume: `end` of the last part received. */
  after?: number;
  /** Start of the time range: omits lines that were written earlier. In milliseconds since the epoch. */
  sinceMs?: number;
  /** End of the time range: omits lines that were written later. In milliseconds since the epoch. */
  untilMs?: number;
  /** Whether to set {@linkcode LogPart.writtenMs}. */
  hasTimes?: boolean;
  signal?: AbortSignal;
  /** Aborted when the container has ended. With `follow`, the iteration then ends once the log stops growing. */
  writerEnded?: AbortSignal;
}

/** A chunk of a log, as yielded by {@linkcode ContainerEngine.logs}. */
export interface LogPart {
  data: Uint8Array<ArrayBuffer>;
  /** Offset in the log after the last byte of `data`. */
  end: number;
  /**
   * Approximate time at which the lines were written, in milliseconds since the epoch. It can be up to two seconds late, because
   * the engine records write times only at this interval. Set only with `hasTimes`.
   */
  writtenMs?: number;
}

/** The log of a container. A workload that has left the node and returned has several with the same id. */
export interface ContainerLog extends LogOwner {
  /** Id of the container. */
  id: string;
  /** Time before which it has no lines, milliseconds since the epoch. */
  createdMs: number;
  /** Time of the container's removal, milliseconds since the epoch; absent while it exists. */
  removedMs?: number;
}

/** Result of {@linkcode ContainerEngine.findLog}. */
export interface FoundLog {
  /** Id of the log's container. */
  id: string;
  /**
   * Time of the container's removal, in milliseconds since the epoch. If the container still exists, the time of the last write to
   * the log.
   */
  endedMs: number;
}

export interface WindowSize {
  columns: number;
  rows: number;
}

export interface ExecOptions {
  args: readonly string[];
  env?: readonly string[];
  workingDirectory?: string;
  /** User that runs the process, as `user[:group]` by name or number. */
  user?: string;
  tty?: boolean;
  stdin?: boolean;
  window?: WindowSize;
  /** Whether disposal of the session kills the whole process group of the exec process, not only the process itself. */
  endsGroup?: boolean;
  /** Whether the process has no streams, and outlives `signal` and the engine. Each container has its own limit of these. */
  isDetached?: boolean;
  /**
   * Set for the process of a health check. The limits for exec processes do not apply to it; instead, it replaces the container's
   * previous one. A `shell` needs `stdin`, and outlives the engine: the next engine returns it for the same `args`, with unread output.
   */
  healthCheck?: "command" | "shell";
  signal?: AbortSignal;
}

export interface AttachOptions {
  stdin?: boolean;
  window?: WindowSize;
  /** Number of existing log lines with which `output` begins; none by default. */
  tail?: number;
  signal?: AbortSignal;
}

/**
 * Session with a process: an exec process or a container's init process. Gives access to its standard streams and exit code.
 * Disposal kills an exec process, but only detaches from an init process.
 */
export interface ProcessSession extends AsyncDisposable {
  readonly pid: number;
  readonly tty: boolean;
  /**
   * Output of the process until it ends, in the order of arrival. If the process has a terminal, or if the output is read from the
   * log, stderr is also reported as `stdout`.
   */
  readonly output: AsyncIterable<{ stream: "stdout" | "stderr"; data: Uint8Array }>;
  /** Writes to stdin with backpressure. Throws `precondition` if stdin is not open. */
  write(data: Uint8Array): Promise<void>;
  closeStdin(): Promise<void>;
  resize(window: WindowSize): Promise<void>;
  kill(signal: number): Promise<void>;
  /** Resolves once the process has ended. */
  readonly exitCode: Promise<number>;
  /** True once the process has ended. `exitCode` can follow seconds later, if its children keep its output open. */
  readonly hasEnded?: boolean;
}

export interface GarbageReport {
  netns: number;
  addresses: number;
  veths: number;
  rules: number;
  snapshots: number;
  logs: number;
}
