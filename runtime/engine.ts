import type { RequestListener } from "node:http";
import type { AllowedPath } from "./access/allowlist.ts";
import type { FileAccess } from "./contract/file_access.ts";
import type { OciOptions } from "./contract/oci_options.ts";
import type { ReplacedMount } from "./contract/replaced_mounts.ts";
import type { RuntimeSelection, VmInfo } from "./contract/runtimes.ts";
import type { DiskAmount, DiskLevel, DiskLevels, DiskUsage } from "./kernel/disk_level.ts";
import type { ImageHealthcheck, PullProgress, SignatureRule } from "./contract/images.ts";
import type { LogLimits, LogOwner } from "./contract/logs.ts";
import type { LinkTraffic } from "./contract/link_traffic.ts";
import type { NetworkRules } from "./contract/network_rules.ts";
import type { ContainerMount, DeviceRequest, ExtraHost, RamFile } from "./contract/container_options.ts";

export * from "./contract/container_options.ts";

export interface MetricsOptions {
  signal?: AbortSignal;
  /**
   * Pid of the container's process, if the caller knows that the container is running. Passing it halves the
   * number of calls to containerd.
   */
  pid?: number;
  /**
   * The container's OCI runtime, if the caller knows it. Passing runc or crun here, together with `pid`,
   * avoids all calls to containerd.
   */
  runtime?: string;
}

/** Options of {@linkcode ContainerEngine.remove}. */
export interface RemoveOptions {
  graceMs?: number;
  /**
   * Called once the container's process has exited, before the rest of the removal. It may be called more than once, and is
   * not called if the container has no process.
   */
  onExit?: () => void;
  signal?: AbortSignal;
}

/**
 * Manages the containers of a node with containerd and CNI. Containers survive a restart of the agent, because their state is
 * stored in containerd's records and labels. All errors are `RuntimeError`s. Implemented by `container/mod.ts`.
 */
export interface ContainerEngine extends AsyncDisposable {
  readonly memory: MemoryGauge;
  readonly files: FileAccess;
  /** The sockets that containers mount in place of Docker's. Requests are held until `serve` is called. */
  readonly dockerSockets: { serve(handler: SocketHandler): void };
  /**
   * Creates and starts a container: pulls the image if it is missing, then creates snapshot, network,
   * containerd's record and task. A failure rolls back the completed steps.
   */
  create(spec: ContainerSpec, options?: CreateOptions): Promise<ContainerInfo>;
  /**
   * Restarts a container whose process has exited, after merging `labels` into the container's labels. Keeps
   * the log and the writable layer, and also the network if it is intact. If the layer is missing, creates an
   * empty one and sets {@linkcode ContainerInfo.isDiskNew}. Throws `failed` if the layer is damaged.
   */
  restart(id: string, options?: RestartOptions): Promise<ContainerInfo>;
  /**
   * Prepares an exited container for a restart, like {@linkcode restart}, but leaves its process waiting
   * until {@linkcode start} is called. The container has the status `created` meanwhile.
   */
  prepare(id: string, options?: RestartOptions): Promise<ContainerInfo>;
  /**
   * Starts the task that {@linkcode prepare} has created. Takes about 10 ms. Returns how long the task's
   * process waited for the start, in milliseconds; {@linkcode ContainerMetrics.ageMs} includes this time.
   * Throws if there is no created task.
   */
  start(id: string, options?: { signal?: AbortSignal }): Promise<number>;
  /**
   * Writes the memory of a container's virtual machine to an encrypted file, and stops the VMM. The container
   * then has the status `suspended`, and keeps its task. {@linkcode restart} discards the saved memory. A
   * stop with a grace period first wakes the machine.
   *
   * Returns undefined on success. Otherwise returns the reason why the container cannot be suspended, and the
   * caller should stop it. Idempotent.
   */
  suspend(id: string, options?: { signal?: AbortSignal }): Promise<string | undefined>;
  /**
   * Resumes a suspended container, unless its volumes, the VMM, `files` or `env` have changed. Returns
   * undefined on success. Otherwise returns the reason why the saved memory is unusable, and the caller
   * should restart the container. Idempotent.
   */
  wake(id: string, options?: Pick<RestartOptions, "files" | "env" | "signal">): Promise<string | undefined>;
  /** Stops a container (stop signal, SIGKILL after `graceMs`) without removing it. It can be restarted. */
  end(id: string, options: { graceMs: number; signal?: AbortSignal }): Promise<void>;
  /**
   * Sends SIGKILL to a container's main process, and does not wait for its exit. It calls neither containerd nor
   * the runtime, so it is fast. Returns false if the process is gone, or if only the runtime can kill it, as with gVisor.
   */
  kill(container: Pick<ContainerInfo, "id" | "pid" | "runtime">): Promise<boolean>;
  /**
   * Releases the task and network of a container whose process has exited. The container keeps its log, files
   * and record and can be restarted. Idempotent. Throws `precondition` while the process runs.
   */
  retire(id: string, options?: { signal?: AbortSignal }): Promise<void>;
  /**
   * Stops a container (stop signal, SIGKILL after `graceMs`) and removes everything except its log, which is kept within the limits of `io/log_retention.ts`.
   * Idempotent, also for partially created containers. With the label {@linkcode KEEP_DISK_LABEL}, the writable layer is kept
   * for {@linkcode KEPT_DISK_MS}.
   */
  remove(id: string, options?: RemoveOptions): Promise<void>;
  /**
   * Freezes all processes of a container until {@linkcode resume} is called, or until the agent exits or
   * hangs. Throws `precondition` if the container is not running.
   */
  pause(id: string, options?: { signal?: AbortSignal }): Promise<void>;
  /**
   * Suspends a container's virtual machine if it can, and otherwise freezes the container. Then syncs the container's own
   * disk. Only {@linkcode wake} or {@linkcode resume} lets it continue, also if the agent exits. Idempotent.
   */
  park(id: string, options: { signal: AbortSignal }): Promise<ContainerInfo>;
  /** Unfreezes a paused container. Idempotent. `wasRunning` is true if the container was no longer paused. */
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
   * Returns the current resource usage of the given containers by id. Omits containers that have exited.
   * Takes about 0.1 ms per container, because it reads the kernel's counters instead of querying containerd.
   */
  usage(containers: readonly Pick<ContainerInfo, "id" | "pid">[]): Promise<Map<string, ContainerUsage>>;
  /** Returns the counters of the containers' links, and once those of each link that has been removed. */
  traffic(): Promise<LinkTraffic[]>;
  /**
   * Returns the disk space and inodes that a container uses on the node. Can be slow, because it visits every
   * file. Throws `not-found`, and `unavailable` while one of the container's mirrored volumes is not mounted.
   */
  diskUsage(id: string, options?: { signal?: AbortSignal }): Promise<DiskUsage>;
  /**
   * Returns the bind mounts and volume subpaths whose source was replaced after the container started, so
   * that the container still sees the old file. Returns none for a stopped container, because each start
   * opens the sources again. Throws `not-found`.
   */
  replacedMounts(id: string): Promise<ReplacedMount[]>;
  /** Returns the total and free capacity of the node's file systems that containers write to. Cheap. */
  diskLevels(): Promise<DiskLevels>;
  /**
   * Returns the total and free capacity of a running container's own file system, or undefined if the
   * container has no {@linkcode ContainerSpec.diskBytes}. Cheap.
   */
  ownDiskLevel(id: string): Promise<DiskLevel | undefined>;
  setLabels(id: string, labels: Record<string, string>): Promise<void>;
  /**
   * Changes the sources of bind mounts and the subpaths of volumes, effective at the next start, and merges
   * `labels` in the same write. Each of `mounts` replaces the existing mount with the same target, and may
   * differ from it only in the source or subpath. Throws `not-found`.
   */
  changeSources(
    id: string,
    change: { mounts: readonly ContainerMount[]; labels: Record<string, string> },
  ): Promise<void>;
  /**
   * Returns whether two containers run in different network namespaces. Returns false if either has exited.
   */
  haveDifferentNetworks(a: ContainerInfo, b: ContainerInfo): Promise<boolean>;
  /**
   * Returns whether the watchdog has killed a container's current task, because the lease on one of its
   * volumes expired.
   */
  wasFenced(id: string): Promise<boolean>;
  /** Returns whether the watchdog has frozen a container, because the copies of one of its volumes do not answer. */
  isFrozen(id: string): boolean;
  /** Returns whether a running container listens on a TCP or UDP socket, other than on loopback. */
  isListening(container: ContainerInfo, options: { signal: AbortSignal }): Promise<boolean>;
  /**
   * Returns what a container may have done to data since its creation, which needs {@linkcode
   * CreateOptions.footprint}. Can be slow, because it visits the files of the writable mounts.
   */
  footprint(id: string, options?: { signal?: AbortSignal }): Promise<Footprint>;
  /** Stops keeping track of a container's footprint, which is unknown from then on. */
  forgetFootprint(id: string): void;
  /** Replaces a container's network rules. The new rules apply immediately and after restarts. `undefined` removes all rules. */
  setNetworkRules(id: string, rules: NetworkRules | undefined): Promise<void>;
  /**
   * Finds a container's log for {@linkcode logs}, by the container's id. If the container was removed and was
   * not a replica of a service, its log can also be found by the workload's name ({@linkcode LogOwner}). If
   * several removed containers had the same name, returns the log of the last one.
   */
  findLog(idOrName: string): Promise<FoundLog | undefined>;
  /** Returns the logs of all containers, also of removed ones, unordered. Performs no I/O. */
  listLogs(): ContainerLog[];
  /** Deletes the logs of removed containers for which `isUnwanted` returns true. */
  removeLogs(isUnwanted: (log: ContainerLog) => boolean): Promise<void>;
  /** Deletes the layers that {@linkcode KEEP_DISK_LABEL} has kept, if `isUnwanted` returns true for their owner. */
  removeKeptDisks(isUnwanted: (owner: LogOwner) => boolean): Promise<void>;
  /** Deletes the oldest expendable layers until their disk has this much free. Returns whether any are left. */
  freeKeptDisks(wanted: DiskAmount): Promise<boolean>;
  /**
   * Yields a container's log in chunks of complete lines. Only the last line and very long lines may be
   * split. If no container has the id, reads the log of the last container that had it.
   *
   * With `follow`, waits for new lines until the container is removed or `signal` aborts. After {@linkcode
   * LogOptions.writerEnded} has aborted, waits only until the log stops growing.
   */
  logs(id: string, options?: LogOptions): AsyncIterable<LogPart>;
  exec(id: string, options: ExecOptions): Promise<ProcessSession>;
  /**
   * Starts the helper of a container with {@linkcode ContainerSpec.hasHelper}, or resumes the one that an earlier agent has
   * started. It counts against no limit of exec processes, and outlives the engine. `signal` kills it.
   */
  openHelper(id: string, signal: AbortSignal): Promise<HelperSession>;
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
  /**
   * Returns the names of the runtimes whose requirements this machine meets, such as `runc`, `vm`, or
   * `vm/qemu` for a specific VM provider.
   */
  runtimes(): Promise<string[]>;
  /** Throws `precondition` with the remedy if this machine lacks a requirement of a runtime, and `invalid` for invalid options. */
  checkRuntime(selection: RuntimeSelection): Promise<void>;
  /**
   * Tests whether containers can start, by running a probe container that needs no image and exits at once.
   * The probe appears in no list and no event. Throws the reason if it fails.
   */
  tryContainer(signal: AbortSignal): Promise<void>;
  /** Checks that containerd responds, and returns its version. Throws `unavailable`. */
  health(): Promise<EngineHealth>;
}

/**
 * Version and properties of the containerd that runs the containers, as returned by {@linkcode
 * ContainerEngine.health}.
 */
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

/** Label that allows a kept writable layer to be deleted early, if its disk is nearly full. Any value counts. */
export const EXPENDABLE_DISK_LABEL = "hypercore.expendable-disk";

/**
 * How long a writable layer is kept after the removal of a container with {@linkcode KEEP_DISK_LABEL}, in
 * milliseconds.
 */
export const KEPT_DISK_MS = 24 * 3_600_000;

/** What a container runs, and with which limits. {@linkcode OciOptions} has the options that take effect in its OCI runtime spec. */
export interface ContainerSpec extends OciOptions {
  image: string;
  /** Digest of the image index or manifest to run. It takes precedence over the tag in `image`. By default, the tag is resolved. */
  imageDigest?: string;
  /** Signature rules that the image must satisfy. They are checked only at creation, because restarts use the same digest. */
  signatures?: readonly SignatureRule[];
  /** Maximum number of open connections. If absent, there is no limit. */
  connectionsLimit?: number;
  /**
   * Size in bytes of a dedicated file system for the container's writable layer and generated files in /etc.
   * By default there is no such file system. The space is allocated when the container is created, which
   * throws `exhausted` if the node has too little. Volumes and the log are stored elsewhere.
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
  /** Size limits of the container's log. Defaults to the engine's limits. */
  logLimits?: LogLimits;
  /** Whether the log stays empty. With `isPiped`, the client still receives the output. */
  discardsOutput?: boolean;
  /**
   * IP addresses of the container's name servers. With `HOST_GATEWAY`, the container uses only Hypercore's
   * name server on this node. If absent or empty, the container uses that name server first, and then the
   * name servers of the host.
   */
  dns?: readonly string[];
  /**
   * DNS search domains that replace the host's search domains. The single entry `.` means that there are no
   * search domains.
   */
  dnsSearch?: readonly string[];
  /** Supplementary groups of all processes in the container, by name in the image or by number. */
  groups?: readonly string[];
  runtime: RuntimeSelection;
  /**
   * Whether the container has full access to its virtual machine's kernel: modules, devices, cgroups and
   * parameters. This grants no access to the host.
   */
  hasPrivilegedGuest?: boolean;
  /** Restrictions of the container's connections; none by default. */
  networkRules?: NetworkRules;
  /** Mounts in addition to the volumes that the image declares. */
  mounts?: readonly ContainerMount[];
  files?: readonly RamFile[];
  /**
   * Containers with the same `idGroup` map their users to the same host ids, so that they see each other's
   * user ids correctly over a Unix socket.
   */
  idGroup?: string;
  /**
   * Whether to run without a user namespace, so that root in the container is root on the host. By default, the container has a
   * user namespace if the node and the runtime support it.
   */
  hasHostUsers?: boolean;
  /**
   * Whether the container's threads have short scheduler time slices, so that they preempt threads of other
   * containers when they wake up. Intended for containers that respond to requests. False by default.
   */
  hasShortSlices?: boolean;
  /** Whether the container has the files of the helper (`sandbox/`), for {@linkcode ContainerEngine.openHelper}. */
  hasHelper?: boolean;
  /** Labels of the container. The engine adds its own labels, with the prefix `hypercore.engine/`. */
  labels: Record<string, string>;
}

export interface CreateOptions {
  signal?: AbortSignal;
  onPull?: (progress: PullProgress) => void;
  /**
   * Called when a step of creating the container begins. The argument is "unpacking", "network" or
   * "starting".
   */
  onStep?: (step: string) => void;
  /**
   * Returns mounts for the image's `VOLUME` declarations, except those that {@linkcode ContainerSpec.mounts} already contains.
   * `targets` are the paths of these volumes in the container. By default, each path gets an anonymous volume. Only for `create`.
   */
  mountDeclared?: (targets: readonly string[]) => Promise<readonly ContainerMount[]>;
  /**
   * Called for each share once it is mounted at the host's `path`, before the container starts. An error
   * prevents the start.
   */
  checkShare?: (share: { target: string; path: string }, signal: AbortSignal) => Promise<void>;
  /** Whether to keep track of the container's footprint, and if so, whether of its connections too. Only for `create`. */
  footprint?: { watchesPeers: boolean };
}

/** What a container may have done to data since its creation. */
export interface Footprint {
  /** True only if it is certain that nothing in the container's writable mounts has changed. */
  areFilesUnchanged: boolean;
  /** What has accepted a TCP connection from the container, other than over loopback. Absent if that is unknown. */
  peers?: string[];
}

export interface RestartOptions extends CreateOptions {
  labels?: Record<string, string>;
  /** In-memory files, as in {@linkcode ContainerSpec.files}. Pass them at each restart, because the engine does not store them. */
  files?: readonly RamFile[];
  /** Environment variables to add or replace, as `KEY=value`. */
  env?: readonly string[];
  /** Whether to throw `failed` if the container's files are missing, instead of starting with empty ones. */
  needsDisk?: boolean;
}

export type ContainerStatus = "created" | "running" | "paused" | "suspended" | "stopped" | "no-task";

export interface ContainerInfo {
  id: string;
  image: string;
  imageDigest: string;
  runtime: string;
  /** Details of the container's virtual machine. Absent unless the runtime is `vm`. */
  vm?: VmInfo;
  labels: Record<string, string>;
  status: ContainerStatus;
  /** Pid of the container's init process, or zero if the container has no containerd task. */
  pid: number;
  /** Exit code of a stopped task. */
  exitCode?: number;
  exitedAtMs?: number;
  /** IPv4 address in the subnet of the node's containers; absent without a network. */
  address?: string;
  /** Restrictions of the container's connections; absent if there are none. */
  networkRules?: NetworkRules;
  /** Memory limit with which the container was created, in bytes. */
  memoryLimitBytes?: number;
  /** Health check of the image; absent if there is none. */
  healthcheck?: ImageHealthcheck;
  createdAtMs: number;
  tty: boolean;
  logPath: string;
  /** Size limits of the log; absent if the engine's default limits apply. */
  logLimits?: LogLimits;
  /** See {@linkcode ContainerSpec.discardsOutput}. */
  discardsOutput?: boolean;
  /**
   * The host paths that the container mounts, with their symbolic links resolved; absent if there are none.
   * After `changeSources`, includes the former paths for as long as the task has them.
   */
  hostPaths?: readonly AllowedPath[];
  /** Lowest TCP port in the image's `EXPOSE` declarations. Set only by `create`. */
  exposedPort?: number;
  /** Set by `restart` if the writable layer was missing and was replaced by an empty one. */
  isDiskNew?: true;
}

/** Resource usage of a task since its start, according to its cgroup. */
export interface ContainerMetrics {
  /** Time of the measurement, in milliseconds since the epoch. */
  atMs: number;
  /** Pid of the task's init process; changes with each restart. */
  pid: number;
  /**
   * Uptime of the init process, in milliseconds, measured with a monotonic clock. Absent if the process has
   * exited.
   */
  ageMs?: number;
  /** Exit code, if the task has exited. */
  exitCode?: number;
  /** Whether these are the final metrics of a task that has exited. */
  isLast: boolean;
  /** CPU time summed over all cores, in microseconds. */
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
  /** Time of the measurement on a monotonic clock, in microseconds. */
  clockUs: number;
  /** CPU time summed over all cores, in microseconds. */
  cpuUs: number;
  /** Memory usage without cached files, which the kernel can reclaim. Shared memory and tmpfs count. */
  memoryBytes: number;
  /** Memory of those cached files. */
  cachedBytes?: number;
  diskReadBytes: number;
  diskWrittenBytes: number;
  networkInBytes: number;
  networkOutBytes: number;
  pids: number;
}

export type ContainerEvent =
  | { type: "resync" }
  /** The container's init process has exited. */
  | { type: "exit"; id: string; pid: number; exitCode: number; atMs: number }
  /**
   * The kernel killed a process of the container for lack of memory. If that was the init process, an `exit`
   * event follows.
   */
  | { type: "oom"; id: string; cause: OomCause };

/** Measures the memory of a node, in bytes. Cached files count as free. The calls are cheap. */
export interface MemoryGauge {
  /** Returns the size of the node's memory. */
  totalBytes(): number;
  /**
   * Returns the memory that all containers use, and how much more they can use. `freeBytes` can be negative.
   */
  measure(): { usedBytes: number; freeBytes: number };
  /**
   * Returns the memory that a container uses, including its virtual machine. Returns zero if the container is
   * not running.
   */
  usedBy(id: string): number;
}

/**
 * The cause of an out-of-memory kill: the container reached its own memory limit, or the node ran out of
 * memory.
 */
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
  /**
   * Whether each returned part of the log includes the time when it was written ({@linkcode
   * LogPart.writtenMs}).
   */
  hasTimes?: boolean;
  signal?: AbortSignal;
  /**
   * The caller aborts this signal when the container has exited. With `follow`, the iteration then ends once
   * the log stops growing.
   */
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

/**
 * The log of a container. A workload that moved away from this node and back has several logs with the same
 * id.
 */
export interface ContainerLog extends LogOwner {
  /** Id of the container. */
  id: string;
  /** Creation time of the log, in milliseconds since the epoch. No line is older. */
  createdMs: number;
  /** Time of the container's removal, in milliseconds since the epoch. Absent while the container exists. */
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
  /**
   * Whether the process runs detached: it has no streams, and outlives `signal` and the engine. Detached
   * processes have a separate limit per container.
   */
  isDetached?: boolean;
  /**
   * Set if the process runs a health check. Such a process does not count against the limits on exec
   * processes, and replaces the container's previous health check process.
   *
   * The value `shell` marks a long-lived shell that reads check commands from stdin, so `stdin` must be set.
   * It survives a restart of the agent: an exec with the same `args` then returns the existing shell, with
   * its unread output.
   */
  healthCheck?: "command" | "shell";
  /** Set by {@linkcode ContainerEngine.openHelper}. */
  isHelper?: boolean;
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
   * Output of the process until it exits, in the order of arrival. If the process has a terminal, or if the
   * output is read from the log, stderr is also reported as `stdout`.
   */
  readonly output: AsyncIterable<{ stream: "stdout" | "stderr"; data: Uint8Array }>;
  /** Writes to stdin with backpressure. Throws `precondition` if stdin is not open. */
  write(data: Uint8Array): Promise<void>;
  closeStdin(): Promise<void>;
  resize(window: WindowSize): Promise<void>;
  kill(signal: number): Promise<void>;
  /** Resolves with the exit code once the process has exited. */
  readonly exitCode: Promise<number>;
  /**
   * True once the process has exited. `exitCode` can resolve seconds later, if child processes keep the
   * output streams open.
   */
  readonly hasEnded?: boolean;
  /** True if an earlier agent has started the process, and may have used its streams. */
  readonly isResumed?: boolean;
}

export interface HelperSession extends ProcessSession {
  /** Opens two more pipes of the helper, by its own descriptors. Absent unless the helper runs on the node's kernel. */
  openPipes?(fds: { input: number; output: number }): Promise<DirectPipes>;
}

/** Pipes to and from a process that do not pass through containerd. Disposal closes the agent's ends. */
export type DirectPipes = Pick<ProcessSession, "output" | "write"> & Disposable;

export interface GarbageReport {
  netns: number;
  addresses: number;
  veths: number;
  rules: number;
  snapshots: number;
  logs: number;
}

/** Returns the function that handles the HTTP requests of the container with this id. */
export type SocketHandler = (id: string) => RequestListener;
