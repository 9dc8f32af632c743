import { create } from "@bufbuild/protobuf";
import {
  type NodeStateResponse,
  Rank,
  type WorkloadState,
  WorkloadStateSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type InstanceIndex, isRunning, type OtherInstance } from "./instances.ts";
import { QUORUM_REGAINED_MS } from "./limits.ts";

/** How often this node checks whether other nodes still have instances of its workloads, in milliseconds. */
const SETTLE_RETRY_MS = 5_000;
/**
 * Maximum time that this node waits for missing members after all agents have started at once, in
 * milliseconds. Until then, its instances have a low priority in case a missing member runs duplicates of
 * them.
 */
const LATE_MEMBER_MS = 300_000;

/**
 * Member counts that determine whether a node has a majority: reachable members (`alive`) and all members
 * (`known`). Both include the local node. Both exclude nodes that have left and nodes that run the upstream
 * Go implementation.
 */
export interface Headcount {
  alive: number;
  known: number;
}

/** Reports whether more than half of the known members are alive. */
export function isMajority({ alive, known }: Headcount): boolean {
  return alive * 2 > known;
}

/**
 * Returns a message that explains why this node is considered to be without a majority. If `count` shows a
 * majority, the reason is that the node has not found the other members since it started.
 */
export function minorityReason(count: Headcount): string {
  return isMajority(count)
    ? "this node has not found the other members since its start"
    : `only ${count.alive} of ${count.known} members can be reached`;
}

interface Mark {
  rank: Rank;
  sinceMs: number;
}

interface OwnRankOptions {
  selfId: string;
  startedMs: number;
  /** Current monotonic time, in milliseconds. */
  nowMs: number;
  isJoining: boolean;
  /**
   * Returns whether some member has not been heard from, and may be running workload instances that no live
   * node knows about.
   */
  awaitsMembers: () => boolean;
  /** Reports whether all other members were revoked. */
  isOnlyMember?: () => boolean;
  instances: Pick<InstanceIndex, "other" | "live">;
}

/**
 * Determines the rank that this node publishes for itself and its instances. If a workload has several
 * instances, the instance with the highest rank survives.
 *
 * After losing the majority, the node publishes the lower rank `MINORITY`. It publishes `MAJORITY` again once
 * it has had a majority for {@linkcode QUORUM_REGAINED_MS} and no other live node has an instance of its
 * workloads. If all agents start at once, the node also waits for the members that nobody has heard from yet,
 * because those members may be running replacements of the local instances.
 */
export class OwnRank {
  readonly #options: OwnRankOptions;
  /** Time until which this node, after startup, may wait for members that have not been heard from. */
  #lateUntilMs: number;
  /**
   * Ranks of individual instances on this node, by workload id. A rank decides which instance survives if a
   * workload runs on several nodes. These override the rank of the node.
   */
  readonly #marks = new Map<string, Mark>();
  /**
   * Time at which each workload of this node was rescheduled from a failed node, by workload id; undefined for workloads that were
   * not rescheduled.
   */
  readonly #replacedMs = new Map<string, number | undefined>();
  readonly #stated = new WeakMap<WorkloadState, WorkloadState>();
  /**
   * Whether this node belongs to a cluster (`isJoining`) but has not found another member since its start.
   * Until it has, it has no majority.
   */
  #isAlone: boolean;
  #isMinority: boolean;
  /**
   * Time at which this node last regained contact with a majority of the cluster. Undefined before that, and
   * after {@linkcode settle} has reset this node's rank.
   */
  #regainedMs: number | undefined;
  #retryMs = -Infinity;
  #hasStated = false;

  /**
   * `startedMs` is the start time of the agent, in milliseconds since the Unix epoch. `isJoining` means that
   * other members may have rescheduled this node's workloads while the agent was down.
   */
  constructor(options: OwnRankOptions) {
    this.#options = options;
    this.#lateUntilMs = options.isJoining ? options.nowMs + LATE_MEMBER_MS : -Infinity;
    this.#isAlone = this.#isMinority = options.isJoining;
  }

  /**
   * This node's rank: `MAJORITY` or `MINORITY`. If a workload runs on several nodes, the instance on a node
   * with the rank `MAJORITY` survives.
   */
  get rank(): Rank {
    return this.#isMinority || this.#regainedMs !== undefined ? Rank.MINORITY : Rank.MAJORITY;
  }

  /** Whether this node reaches a majority of the members. After a restart, false until this node has found another member. */
  get hasMajority(): boolean {
    return !this.#isMinority;
  }

  /** Reports whether this node has had a majority for long enough to reschedule workloads. */
  isSteady(nowMs: number): boolean {
    return !this.#isMinority &&
      (this.#regainedMs === undefined || nowMs - this.#regainedMs >= QUORUM_REGAINED_MS);
  }

  /** Handles a change of the members. Returns whether this node has `lost` or `regained` its majority; undefined if neither. */
  counted(count: Headcount, nowMs: number): "lost" | "regained" | undefined {
    const wasMinority = this.#isMinority;
    this.#isAlone &&= count.known === 1 && !this.#options.isOnlyMember?.();
    this.#isMinority = this.#isAlone || !isMajority(count);
    if (this.#isMinority === wasMinority) return undefined;
    if (!this.#isMinority) {
      this.#regainedMs = nowMs;
      return "regained";
    }
    // This node has just lost the majority. A partition is detected one node at a time, so it may already
    // have been cut off a little earlier. Treat the workloads that it rescheduled shortly before as having
    // started without a majority.
    for (const [id, atMs] of this.#replacedMs) {
      if (atMs !== undefined && nowMs - atMs < QUORUM_REGAINED_MS) this.#mark(id, Rank.MINORITY, atMs);
    }
    return "lost";
  }

  /**
   * Returns this node's workloads for its published state. Sets `rank`, which decides between duplicate
   * instances of a workload, on those whose rank differs from the node's. Unchanged workloads remain the same
   * objects, so that they can be compared by reference.
   */
  state(workloads: readonly WorkloadState[], nowMs: number): WorkloadState[] {
    const isFirst = !this.#hasStated;
    this.#hasStated = true;
    const ids = new Set<string>();
    for (const workload of workloads) {
      const { id } = workload;
      ids.add(id);
      if (this.#replacedMs.has(id)) continue;
      const other = isFirst ? undefined : this.#options.instances.other(id, this.#options.selfId);
      this.#replacedMs.set(id, other?.isLive === false ? nowMs : undefined);
      const rank = isFirst ? this.#found(workload) : this.#placed(other);
      if (rank !== Rank.UNSPECIFIED) this.#mark(id, rank, nowMs);
    }
    for (const id of this.#replacedMs.keys()) {
      if (ids.has(id)) continue;
      this.#replacedMs.delete(id);
      this.#marks.delete(id);
    }
    return workloads.map((workload) => this.#withRank(workload));
  }

  /**
   * If a workload runs on several nodes, ranks decide which instance survives. This method resets ranks that
   * are no longer needed. An instance's rank is reset once no other live node has the workload. The node's
   * own rank is reset once that is true of all its workloads. Returns whether the published state has
   * changed.
   */
  settle(nowMs: number): boolean {
    if (nowMs < this.nextMs()) return false;
    this.#retryMs = nowMs + SETTLE_RETRY_MS;
    const before = this.#marks.size;
    if (this.isSteady(nowMs) && nowMs < this.#lateUntilMs && !this.#options.awaitsMembers()) {
      this.#lateUntilMs = -Infinity;
    }
    const isSteady = this.isSteady(nowMs) && nowMs >= this.#lateUntilMs;
    for (const [id, { rank, sinceMs }] of this.#marks) {
      const isOver = rank === Rank.MAJORITY ? nowMs - sinceMs >= QUORUM_REGAINED_MS : isSteady;
      if (isOver && !this.#hasRival(id)) this.#marks.delete(id);
    }
    const isSettled = isSteady && this.#regainedMs !== undefined &&
      !this.#replacedMs.keys().some((id) => this.#hasRival(id));
    if (isSettled) this.#regainedMs = undefined;
    return isSettled || this.#marks.size !== before;
  }

  /**
   * Returns when {@linkcode settle} must next be called, in milliseconds. That call resets the ranks of
   * workload instances that no longer need one to decide between duplicates.
   */
  nextMs(): number {
    let next = Infinity;
    if (!this.#isMinority && this.#regainedMs !== undefined) next = this.#regainedMs + QUORUM_REGAINED_MS;
    for (const { rank, sinceMs } of this.#marks.values()) {
      if (rank === Rank.MAJORITY) next = Math.min(next, sinceMs + QUORUM_REGAINED_MS);
      else if (!this.#isMinority) next = Math.min(next, this.#retryMs);
    }
    return Math.max(next, this.#retryMs);
  }

  /**
   * Returns the rank of an instance that an earlier run of the agent has started on this node. The rank
   * decides which instance survives if the workload also runs elsewhere.
   */
  #found(workload: WorkloadState): Rank {
    const ranOn = isRunning(workload) && Number(workload.startedAtMs) < this.#options.startedMs;
    return ranOn || this.rank === Rank.MAJORITY ? Rank.UNSPECIFIED : Rank.RESUMED;
  }

  /**
   * Returns the rank of an instance that this run of the agent has started. The rank decides which of two
   * duplicate instances survives. If the workload was moved here from a live node, the new instance counts as
   * started with a majority, so that it does not rank below the old one.
   */
  #placed(other: OtherInstance | undefined): Rank {
    if (other?.isLive === false && this.#isMinority) return Rank.MINORITY;
    const isMoved = other?.isLive === true && (other.place === 1 || !this.#isMinority);
    return isMoved || (!this.#isMinority && this.#regainedMs !== undefined)
      ? Rank.MAJORITY
      : Rank.UNSPECIFIED;
  }

  /** Returns whether another live node also has an instance of a workload. */
  #hasRival(id: string): boolean {
    return this.#options.instances.live(id).some(({ nodeId }) => nodeId !== this.#options.selfId);
  }

  #mark(id: string, rank: Rank, sinceMs: number): void {
    this.#marks.set(id, { rank, sinceMs });
  }

  #withRank(workload: WorkloadState): WorkloadState {
    const rank = this.#marks.get(workload.id)?.rank;
    if (rank === undefined) return workload;
    const known = this.#stated.get(workload);
    if (known?.rank === rank) return known;
    const stated = create(WorkloadStateSchema, { ...workload, rank });
    this.#stated.set(workload, stated);
    return stated;
  }
}

/**
 * Returns a node's rank, which decides who wins if two nodes run the same workload. Returns `UNSPECIFIED` if
 * the node's state is unknown, or if the node runs the upstream Go implementation.
 */
export function rankOf(header: NodeStateResponse | undefined): Rank {
  return header?.rank ?? Rank.UNSPECIFIED;
}
