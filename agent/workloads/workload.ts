import type { DiskUsage } from "../../runtime/kernel/disk_level.ts";
import type {
  BackupPolicy,
  Stall,
  VmSpawnRequest,
  WorkloadProof,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ContainerInfo } from "../../runtime/engine.ts";
import type { WorkloadChange } from "../cluster/core/workload_change.ts";
import type { BackupPlan } from "../spec/backup_plan.ts";
import type { HealthStatus } from "../spec/health_check.ts";
import type { WorkloadSpec } from "../spec/mod.ts";
import { isPoolMember, poolOfMember } from "../spec/pool_members.ts";
import type { ReasonCode } from "../spec/state_reasons.ts";
import type { WorkloadRecord } from "./labels.ts";
import type { KnownState, Phase } from "./reconcile.ts";
import type { Routable } from "./routes.ts";

/** A workload event. `hypercore.v1.WorkloadEvent` lists the types. */
export interface WorkloadEvent {
  atMs: number;
  id: string;
  /** The workload's name as shown in events; see `eventName`. */
  name?: string;
  type:
    | WorkloadChange["type"]
    | "claimed"
    | "exited"
    | "oom-killed"
    | "disk-nearly-full"
    | "connections-dropped";
  /** Human-readable description of the event. */
  detail: string;
}

/** Types of workload events that other nodes cannot derive from this node's gossiped state. */
export const NOT_IN_STATES: ReadonlySet<string> = new Set([
  "oom-killed",
  "disk-nearly-full",
  "connections-dropped",
]);

/** Whether an event is about the start or end of a pool's member. There are too many of these to report them. */
export function isRoutine({ name = "", type }: WorkloadEvent): boolean {
  return poolOfMember(name) !== undefined && !NOT_IN_STATES.has(type);
}

/** Result of a workload's health checks. */
export interface WorkloadHealth {
  status: HealthStatus;
  /** Reason why the workload is unhealthy; empty for any other status. */
  reason: string;
}

/** Status of the backups of a workload's volumes. */
export interface WorkloadBackup {
  /** Time of the newest backup, in milliseconds since the epoch; absent before the first one. */
  atMs?: number;
  /** Reason why the latest attempt failed; empty if it succeeded. */
  problem: string;
  /** Where in `problem` the reason begins, after the action that has failed. */
  reasonOffset?: number;
  /** Names of the nodes whose failure or refusal has caused `problem`. */
  nodes?: string[];
}

/** Why a node has evicted a workload: it cannot serve the workload, and asks other nodes to take it over. */
export interface WorkloadEviction {
  reason: string;
  /** Whether the workload's processes have exited, which the runtime may be unable to report. */
  hasEnded: boolean;
}

/** The instance of a workload on the destination node of a move. */
export interface Successor {
  nodeId: string;
  generation: number;
}

/**
 * A lease that keeps a moving workload's process stopped while the new node copies the latest changes of the
 * volumes.
 */
export interface Hold extends Successor {
  /**
   * Id of the workload that is being moved. The other workloads that share its volumes are stopped along with
   * it.
   */
  leaderId: string;
  /**
   * Whether the workload is being handed over to the new node. If so, it no longer restarts here when the
   * move's lease expires.
   */
  isEnding?: boolean;
  /** Names of all volumes that move. */
  volumes: readonly string[];
  /**
   * Identifies the run of the agent on the move's destination node at the time when the workload was stopped.
   * The number changes if that agent restarts. Absent if that agent was not considered alive.
   */
  incarnation?: bigint;
  /**
   * Cancels the timer that restarts the workload on this node if the destination of its move stops renewing
   * the lease.
   */
  cancel(): void;
}

/**
 * In-memory state of a workload on this node. Only code in this directory modifies it, except that other code
 * sets `proof` and `givenUp`.
 */
export class Workload {
  phase: Phase = "starting";
  /** Container of the current or last run; absent before the first start. */
  container?: ContainerInfo;
  /** Reason why the workload does not run. */
  reason = "";
  reasonCode: ReasonCode | undefined;
  /**
   * Result of the health checks. Absent while the workload does not run. Also absent if it has no health
   * check, unless it has just moved here and must first run for a minimum time (`probationMs`).
   */
  health?: WorkloadHealth;
  /**
   * For an instance that a move has started: how long it must keep running to count as healthy if it has no
   * health check, in milliseconds. Until then, its health is "starting" and the old instance keeps serving.
   * Zero if no such wait applies.
   */
  probationMs = 0;
  /** Status of the periodic backups; absent if the workload has none, or while the status is unknown. */
  backup?: WorkloadBackup;
  /** Time of the next restart, in milliseconds since the epoch. Valid only in the phase "backing-off". */
  restartAtMs?: number;
  /**
   * Whether the next restart skips the backoff delay. Set if the services that the workload depends on have
   * recovered since its last start began.
   */
  skipsBackoff = false;
  /**
   * Incremented by each change of this workload. A reconciliation with the container engine skips workloads
   * whose version has changed since it read their state.
   */
  version = 0;
  /** Latest proof of the workload's resource usage, if any. */
  proof?: WorkloadProof;
  /** Why the kernel's OOM killer has killed a process of the current run, if it has. */
  oomReason: string | undefined;
  /** Number of times that the workload's process has exited on its own since this agent started. */
  crashes = 0;
  /**
   * When the workload's microVM began to boot, in milliseconds since the epoch. Absent unless this agent has
   * started one.
   */
  bootedFromMs?: number;
  /** Warning that the workload is near its disk limit; absent otherwise. */
  diskWarning?: string;
  /** The latest measurement of the workload's files and volumes; absent before the first. */
  diskUsage?: DiskUsage;
  /** How much more the workload's scope may store; absent if nothing bounds it. */
  scopeRoomBytes?: number;
  /** Whether the workload has tried to change something through Docker's socket since the agent started. */
  hasWrittenToSocket = false;
  /** Whether the workload runs only while this node holds its lease; see agent/scheduling/workers/mod.ts. */
  isSingleWorker = false;
  /** Whether the workload was seen to listen on a socket. A restart closes that socket only for a moment. */
  hasListened = false;
  /** Why the edits of the workload's mounted files could not be stored for other nodes. */
  copyProblem?: string;
  /** Set while the workload is evicted, because a fault of the node keeps it from serving. */
  givenUp?: WorkloadEviction;
  /**
   * Set while one of the workload's mirrored volumes accepts no writes, or if the runtime has missed the exit
   * of its process.
   */
  stall?: Stall;
  /** Progress of the work on a mirrored volume that must end before the workload can start. */
  volumeWait?: string;
  /** Stop in progress, shared by concurrent stop calls; absent otherwise. */
  stopping?: Promise<void>;
  /** Lease that keeps the process stopped while another node copies the latest changes of the volumes; absent otherwise. */
  hold?: Hold;
  /** Whether the outcome of a move to this node is unknown, because the former node has not confirmed the handover. */
  isUndecided = false;
  /**
   * Set if a previous agent process stopped the workload for a move. This agent then does not know to which
   * node the workload was moving.
   */
  isMoveTargetUnknown = false;
  /** True from the node's boot until the first attempt to start the workload has finished. */
  isBooting = false;
  /** When a client claimed this member of a pool, in milliseconds since the epoch. Set by agent/sandboxes/. */
  claimedAtMs?: number;
  /** When a client's delete killed this sandbox. Its removal can follow much later, and is not billed. */
  killedAtMs?: number;
  /** Whether agent/sandboxes/ pauses this sandbox when its time to live has passed. It is then not removed. */
  pausesAtExpiry = false;
  /** Whether this member of a pool has become ready for a claim. */
  wasReady = false;
  /** Number of consecutive failed stops. */
  stopFailures = 0;
  /** Aborts a start in progress. */
  readonly abort = new AbortController();
  /** Aborts once the workload has ended permanently and its log is complete. */
  readonly ended = new AbortController();
  #cancelTimer?: () => void;
  #record: WorkloadRecord;

  readonly #changed: (workload: Workload) => void;

  /** `changed` is called after each change of the published state. */
  constructor(
    readonly id: string,
    public spec: WorkloadSpec,
    record: WorkloadRecord,
    changed: (workload: Workload) => void = () => {},
  ) {
    this.#record = record;
    this.#changed = changed;
  }

  get record(): WorkloadRecord {
    return this.#record;
  }

  /**
   * Replaces the record, but keeps the later expiry time, because an operation may have read the record
   * before the time to live was extended. A sandbox's life can also be shortened, so its expiry time is always kept.
   */
  set record(record: WorkloadRecord) {
    const { expiresAtMs } = this.#record.request;
    const isOutdated = record.request.expiresAtMs < expiresAtMs || isPoolMember(this.spec);
    this.#record = isOutdated ? { ...record, request: { ...record.request, expiresAtMs } } : record;
  }

  /**
   * Postpones the workload's expiry to `untilMs`, in milliseconds since the epoch. A later expiry time is
   * kept.
   */
  extend(untilMs: number): void {
    this.setExpiry(Math.max(untilMs, Number(this.record.request.expiresAtMs)));
    this.version++;
    this.#changed(this);
  }

  /** Replaces the expiry time, in milliseconds since the epoch; zero for none. The caller must publish this change. */
  setExpiry(atMs: number): void {
    this.#record = { ...this.#record, request: { ...this.#record.request, expiresAtMs: BigInt(atMs) } };
  }

  /**
   * Changes the workload's phase. If `code` is omitted and `reason` is unchanged, the previous reason code is
   * kept.
   */
  enter(phase: Phase, reason = "", code?: ReasonCode): void {
    if (reason !== this.reason || code !== undefined) this.reasonCode = code;
    if (phase !== "backing-off" && phase !== "starting") this.isBooting = false;
    if (phase === "running") this.isMoveTargetUnknown = false;
    this.phase = phase;
    this.reason = reason;
    this.version++;
    this.#changed(this);
  }

  /** Enters the phase "running" with the given container, which was started or adopted. */
  run(container: ContainerInfo, record: WorkloadRecord): void {
    this.setTimer(undefined);
    if (container.pid !== this.container?.pid) this.oomReason = undefined;
    this.container = container;
    this.record = record;
    this.enter("running");
  }

  /**
   * Replaces the information about the workload's container. The workload stays in its current lifecycle
   * phase, such as "running".
   */
  setContainer(container: ContainerInfo): void {
    const isMoved = container.address !== this.address;
    this.container = container;
    if (!isMoved) return;
    this.version++;
    this.#changed(this);
  }

  /**
   * Whether the workload receives requests regardless of its health. This ends with the first check that
   * passes.
   */
  get healthIsOptional(): boolean {
    return this.record.request.replica?.healthIsOptional === true;
  }

  /**
   * From now on, the workload receives requests only while it is healthy; see {@linkcode healthIsOptional}.
   * The caller must publish this change.
   */
  requireHealth(): void {
    if (!this.healthIsOptional) return;
    const { request } = this.record;
    this.record = {
      ...this.record,
      request: { ...request, replica: { ...request.replica!, healthIsOptional: false } },
    };
  }

  /** From now on, the replica is not restarted after its program exits. */
  makeExitFinal(): void {
    const { request } = this.record;
    this.record = {
      ...this.record,
      request: { ...request, replica: { ...request.replica!, exitIsFinal: true } },
    };
    this.version++;
    this.#changed(this);
  }

  setHealth(health: WorkloadHealth): void {
    this.health = health;
    this.probationMs = 0;
    this.record = { ...this.record, health: health.status };
    if (health.status === "healthy") this.requireHealth();
    this.version++;
    this.#changed(this);
  }

  endProbation(): void {
    this.probationMs = 0;
    this.version++;
    this.#changed(this);
  }

  setBackup(backup: WorkloadBackup): void {
    this.backup = backup;
    this.version++;
    this.#changed(this);
  }

  /** Replaces the backup settings. If both arguments are undefined, backups are turned off. */
  changeBackups(policy: BackupPolicy | undefined, plan: BackupPlan | undefined): void {
    this.spec = { ...this.spec, backup: plan };
    this.record = { ...this.record, request: { ...this.record.request, backup: policy } };
    if (plan === undefined) this.backup = undefined;
    this.version++;
    this.#changed(this);
  }

  /**
   * Replaces the workload's spawn request with one whose mounts or files have different sources. `parsed` has
   * the changed parts of its spec.
   */
  changeSources(request: VmSpawnRequest, parsed: Partial<Pick<WorkloadSpec, "mounts" | "secrets">>): void {
    this.spec = { ...this.spec, ...parsed };
    this.record = { ...this.record, request };
    this.version++;
    this.#changed(this);
  }

  setStall(stall: Stall | undefined): void {
    if (this.stall?.reason === stall?.reason) return;
    this.stall = stall;
    this.version++;
    this.#changed(this);
  }

  setVolumeWait(text: string | undefined): void {
    if (this.volumeWait === text) return;
    this.volumeWait = text;
    this.version++;
    this.#changed(this);
  }

  setLastSleep(lastSleep: string): void {
    this.record = { ...this.record, lastSleep };
    this.version++;
    this.#changed(this);
  }

  setEvicted(givenUp: WorkloadEviction | undefined): void {
    if (this.givenUp?.reason === givenUp?.reason && this.givenUp?.hasEnded === givenUp?.hasEnded) return;
    this.givenUp = givenUp;
    this.version++;
    this.#changed(this);
  }

  setCopyProblem(reason: string | undefined): void {
    if (this.copyProblem === reason) return;
    this.copyProblem = reason;
    this.version++;
    this.#changed(this);
  }

  setSingleWorker(isSingleWorker: boolean): void {
    if (this.isSingleWorker === isSingleWorker) return;
    this.isSingleWorker = isSingleWorker;
    this.version++;
    this.#changed(this);
  }

  setReady(): void {
    this.wasReady = true;
    this.version++;
    this.#changed(this);
  }

  noteSocketWrite(): void {
    if (this.hasWrittenToSocket) return;
    this.hasWrittenToSocket = true;
    this.version++;
    this.#changed(this);
  }

  /** Disk space of the files outside volumes, with the log, in bytes. A disk of its own counts whole. */
  get fileBytes(): number {
    const { layer, other } = this.diskUsage ?? {};
    return (layer?.bytes ?? 0) + (other?.bytes ?? 0) + (this.spec.diskBytes ?? 0);
  }

  setDiskWarning(warning: string | undefined): void {
    if (this.diskWarning === warning) return;
    this.diskWarning = warning;
    this.version++;
    this.#changed(this);
  }

  /** Removes the workload's name after it has lost a name conflict. */
  loseName(): void {
    this.spec = { ...this.spec, name: undefined };
    this.record = { ...this.record, request: { ...this.record.request, name: "" } };
    this.version++;
    this.#changed(this);
  }

  /** Cancels the workload's current timer and replaces it. `cancel` cancels the new timer; undefined if there is no new one. */
  setTimer(cancel: (() => void) | undefined): void {
    this.#cancelTimer?.();
    this.#cancelTimer = cancel;
  }

  /**
   * The memory limit that this node has chosen for the workload's container as a share of its own memory, in
   * bytes. Undefined if the workload sets its own limit, or has no container yet.
   */
  get memoryShareBytes(): number | undefined {
    return this.spec.usesFreeMemory ? this.container?.memoryLimitBytes : undefined;
  }

  /**
   * IP address of the workload's container. Undefined before its first start since the machine booted, while
   * it is stopped, and once it has exited for good.
   */
  get address(): string | undefined {
    const { container, record, phase } = this;
    const hasEnded = record.outcome !== undefined || phase === "completed" || phase === "failed";
    return hasEnded || phase === "stopped" || container?.status === "no-task"
      ? undefined
      : container?.address;
  }

  /**
   * Input for the proxy's routes. `address` is set only while the workload can receive requests: when it is
   * running and has finished starting, or is asleep.
   */
  get routable(): Routable {
    const { id, spec, record, phase, health } = this;
    const { createdAtMs, startedAtMs } = record;
    const containerAddress = (phase === "running" || phase === "sleeping") && record.takenFrom === undefined
      ? this.container?.address
      : undefined;
    const isServing = health?.status !== "starting" ||
      // A workload whose health check is optional can serve before its first result. The exception is a move,
      // during which the old instance keeps serving until the new one has a health result.
      (this.healthIsOptional && this.probationMs === 0);
    return {
      id,
      createdAtMs,
      startedAtMs,
      spec,
      address: isServing && !this.givenUp?.hasEnded ? containerAddress : undefined,
      containerAddress,
      isUnhealthy: health?.status === "unhealthy",
    };
  }

  /**
   * Returns the state that the agent believes this workload to be in, for comparison with containerd's state.
   */
  belief(isBusy: boolean): KnownState {
    const { id, phase, container } = this;
    return { id, phase, pid: container?.pid ?? 0, address: container?.address, isBusy };
  }
}
