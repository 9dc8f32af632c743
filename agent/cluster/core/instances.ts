import { Rank, type WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import { DUPLICATE_HOLD_MS, END_AGAIN_MS } from "./limits.ts";
import { NextDeadline } from "../../../runtime/lib/next_deadline.ts";

/** A node's instance of a workload. */
export interface Instance {
  nodeId: string;
  state: WorkloadState;
}

/**
 * Compares instances of a workload for sorting: highest generation first, then running instances, then the lowest node id.
 */
function compareGenerations(a: Instance, b: Instance): number {
  if (a.state.generation !== b.state.generation) return a.state.generation > b.state.generation ? -1 : 1;
  const [aRuns, bRuns] = [isRunning(a.state), isRunning(b.state)];
  if (aRuns !== bRuns) return aRuns ? -1 : 1;
  return compareTexts(a.nodeId, b.nodeId);
}

/**
 * Returns whether an instance is running. Sleeping instances count as running, because the next request wakes
 * them up. So do instances with an empty status, because nodes that run the upstream Go implementation
 * publish only running workloads, without a status.
 */
export function isRunning({ status }: Pick<WorkloadState, "status">): boolean {
  return status === "running" || status === "sleeping" || status === "";
}

/** Reports whether an instance is running, and healthy if it has a health check. */
export function isHealthy(state: WorkloadState): boolean {
  return isRunning(state) && (state.health === "" || state.health === "healthy");
}

/** Reports whether an instance runs and receives requests although its health check has never passed. See docs/explanations/applications.md. */
export function servesUnchecked(state: WorkloadState): boolean {
  return isRunning(state) && !isHealthy(state) && state.sourceRequest?.replica?.healthIsOptional === true;
}

/** Reports whether an instance has finished its start and counts as working: it is healthy, or its optional health check has failed. */
export function isServing(state: WorkloadState): boolean {
  return isHealthy(state) || (state.health === "unhealthy" && servesUnchecked(state));
}

/**
 * Returns whether an instance is running and past its startup phase, regardless of the result of its health
 * check.
 */
export function isPastStart(state: WorkloadState): boolean {
  return isRunning(state) && state.health !== "starting";
}

/**
 * Returns whether an instance may receive requests when no healthy instance is available. A failing health
 * check does not necessarily mean that requests fail.
 */
export function isRoutable(state: WorkloadState): boolean {
  return isPastStart(state) || servesUnchecked(state);
}

/** Reports whether a workload has ended permanently: it is neither restarted nor rescheduled. */
export function hasEnded({ status }: WorkloadState): boolean {
  return status === "completed" || status === "failed";
}

/**
 * The highest-ranked instance of a workload on other nodes: whether its node is reachable, and its priority
 * (`place`) from 1 (best) to 4.
 */
export interface OtherInstance {
  isLive: boolean;
  place: number;
}

/**
 * Returns an instance's priority among duplicates of a workload, from 1 (best) to 4. An instance is worse if
 * its node is in a minority (2), if it was started in a minority (3), or if its node restarted it after being
 * down (4). See rule 3c in docs/development/rules.md.
 */
function placeOf(instance: Rank, node: Rank): number {
  if (instance === Rank.RESUMED) return 4;
  if (instance === Rank.MINORITY) return 3;
  return instance === Rank.UNSPECIFIED && node === Rank.MINORITY ? 2 : 1;
}

/** Lookups that {@linkcode InstanceIndex} uses to hide and rank instances. Implemented by `CoreContext`. */
export interface InstanceLookups {
  /** Reports whether a node is reachable. */
  isLive(nodeId: string): boolean;
  /** Reports whether a workload id has a tombstone. */
  isStopped(id: string): boolean;
  /**
   * Returns whether the node `nodeId` has confirmed, since `sinceMs`, that the local copy of its state is up
   * to date.
   */
  isCurrent(nodeId: string, sinceMs: number): boolean;
  /** Asks another node for its latest state. */
  refresh(nodeId: string): void;
  /**
   * Returns a node's rank: whether it has announced that it is on the majority or the minority side of a
   * network partition. Workload instances on that node have this rank by default.
   */
  rank(nodeId: string): Rank;
}

/**
 * Index of all instances of all workloads in the cluster. Instances of workloads with a tombstone are hidden, unless a live node is still
 * stopping them.
 */
export class InstanceIndex {
  readonly #instances = new Map<string, Instance[]>();
  readonly #lookups: InstanceLookups;

  constructor(lookups: InstanceLookups) {
    this.#lookups = lookups;
  }

  /** Number of workloads that at least one node lists as having an instance there. */
  get size(): number {
    return this.#instances.size;
  }

  /** Yields the ids of all workloads with at least one visible instance. */
  *ids(): Generator<string> {
    for (const id of this.#instances.keys()) if (this.of(id).length > 0) yield id;
  }

  /** Adds or replaces a node's instance of a workload. An undefined `state` removes the instance. */
  set(id: string, nodeId: string, state: WorkloadState | undefined): void {
    const instances = this.#instances.get(id);
    const at = instances?.findIndex((instance) => instance.nodeId === nodeId) ?? -1;
    if (state === undefined) {
      if (at < 0) return;
      if (instances!.length === 1) this.#instances.delete(id);
      else instances!.splice(at, 1);
    } else if (instances === undefined) this.#instances.set(id, [{ nodeId, state }]);
    else if (at < 0) instances.push({ nodeId, state });
    else instances[at] = { nodeId, state };
  }

  /**
   * Returns a node's instance of a workload. Unlike {@linkcode of}, also returns it if the workload has been
   * removed.
   */
  instanceOf(id: string, nodeId: string): Instance | undefined {
    return this.#instances.get(id)?.find((instance) => instance.nodeId === nodeId);
  }

  /**
   * Returns the instances of a workload on all nodes, unordered. For a removed workload, returns only the
   * instances that a live node is still stopping.
   */
  of(id: string): readonly Instance[] {
    const instances = this.#instances.get(id) ?? NONE;
    if (instances.length === 0 || !this.#lookups.isStopped(id)) return instances;
    return instances.filter(({ nodeId, state }) =>
      state.status === "stopping" && this.#lookups.isLive(nodeId)
    );
  }

  /**
   * Returns the latest expiry time among a workload's instances, in milliseconds since the Unix epoch; 0 if
   * the workload has no time to live.
   */
  expiresAtMs(id: string): bigint {
    let latest = 0n;
    for (const { state: { sourceRequest } } of this.of(id)) {
      if (sourceRequest !== undefined && sourceRequest.expiresAtMs > latest) {
        latest = sourceRequest.expiresAtMs;
      }
    }
    return latest;
  }

  /**
   * Returns the instances of a workload on live nodes, highest rank first. Excludes instances that are being stopped. Returns none if the
   * workload has a tombstone.
   */
  live(id: string): readonly Instance[] {
    const instances = this.of(id);
    if (instances.length === 1) return this.#isUp(instances[0]) ? instances : NONE;
    return this.ranked(instances.filter((instance) => this.#isUp(instance)));
  }

  /**
   * Sorts instances of a workload best first: by rank (rule 3c in docs/development/rules.md), then by generation. The
   * order depends only on published states, so all nodes with the same states agree.
   */
  ranked(instances: readonly Instance[]): Instance[] {
    if (instances.length < 2) return [...instances];
    return instances.toSorted((a, b) => this.#place(a) - this.#place(b) || compareGenerations(a, b));
  }

  /**
   * Returns the reachability and priority of the highest-ranked instance on nodes other than `nodeId`;
   * undefined if there is none. Considers instances on unreachable nodes only if no live node has an
   * instance.
   */
  other(id: string, nodeId: string): OtherInstance | undefined {
    const others = this.of(id).filter((instance) => instance.nodeId !== nodeId);
    const live = others.filter((instance) => this.#lookups.isLive(instance.nodeId));
    const [best] = this.ranked(live.length > 0 ? live : others);
    return best && { isLive: live.length > 0, place: this.#place(best) };
  }

  /** Reports whether a node is reachable. */
  isLive(nodeId: string): boolean {
    return this.#lookups.isLive(nodeId);
  }

  #place({ nodeId, state }: Instance): number {
    return placeOf(state.rank, this.#lookups.rank(nodeId));
  }

  /**
   * Returns a message that explains why the instance on node `nodeId` must stop in favor of the
   * highest-ranked live instance.
   */
  explainRanking(id: string, nodeId: string): string {
    const live = this.live(id);
    const [first] = live;
    const other = live.find((instance) => instance.nodeId === nodeId)!;
    if (compareGenerations(first, other) > 0) {
      return "that node was with the majority while the cluster was split";
    }
    return first.state.generation > other.state.generation
      ? "the instance there was started later"
      : "only one instance may run";
  }

  /**
   * Returns whether this node's copy of the state of the node `nodeId` is known to be up to date, because
   * that node has confirmed it since `sinceMs`.
   */
  isCurrent(nodeId: string, sinceMs: number): boolean {
    return this.#lookups.isCurrent(nodeId, sinceMs);
  }

  /** Asks another node for its latest state. */
  refresh(nodeId: string): void {
    this.#lookups.refresh(nodeId);
  }

  /** Returns the instances on live nodes that still have to be stopped because the workload has a tombstone. */
  forbidden(id: string): readonly Instance[] {
    if (!this.#lookups.isStopped(id)) return NONE;
    return (this.#instances.get(id) ?? NONE).filter((instance) => this.#isUp(instance));
  }

  #isUp({ nodeId, state }: Instance): boolean {
    return state.status !== "stopping" && this.#lookups.isLive(nodeId);
  }
}

const NONE: readonly Instance[] = [];

/**
 * A local instance of a workload that must stop, because another node runs an instance of the same workload
 * that takes precedence.
 */
export interface LostInstance {
  id: string;
  /** Id of the node with the higher-ranked instance. */
  winner: string;
  /**
   * Why the workload's instance on the other node takes precedence over the local instance. Used in messages.
   */
  reason: string;
}

/**
 * If two nodes run the same workload, the losing node stops its duplicate only after the winning node
 * confirms that it still runs the workload. This is how often to check for that confirmation, in
 * milliseconds.
 */
const CONFIRM_MS = 250;

interface LosingInstance {
  winner: string;
  generation: bigint;
  /**
   * Time since which the other node's higher-ranked instance of the workload has been running or completed.
   * Undefined while it is neither.
   */
  runningMs: number | undefined;
  endedMs: number | undefined;
  /**
   * Before the local duplicate of a workload is stopped, the node with the higher-ranked instance must
   * confirm that it still runs that instance. This is the time at which to check again for the confirmation.
   */
  confirmMs?: number;
}

/**
 * Detects local instances that must stop because an instance on another node ranks higher. A local instance
 * stops only after the same higher-ranked instance has been running for {@linkcode DUPLICATE_HOLD_MS}. This
 * prevents two instances from stopping in favor of each other.
 */
export class DuplicateWatch {
  readonly #selfId: string;
  readonly #instances: InstanceIndex;
  readonly #lost = new Map<string, LosingInstance>();
  readonly #deadline = new NextDeadline(() => this.#nextMs());

  constructor(options: { selfId: string; instances: InstanceIndex }) {
    this.#selfId = options.selfId;
    this.#instances = options.instances;
  }

  /** Number of local instances that must stop because an instance on another node ranks higher. */
  get size(): number {
    return this.#lost.size;
  }

  /**
   * Returns whether the local instance of a workload is about to be stopped, because a higher-ranked instance
   * is running on another node.
   */
  isReplaced(id: string): boolean {
    return this.#lost.get(id)?.runningMs !== undefined;
  }

  /**
   * Checks whether the local instance of a workload is a duplicate that must yield to another node's
   * instance. Call it after the workload's instances or their nodes have changed.
   */
  check(id: string, nowMs: number): void {
    const live = this.#instances.live(id);
    const winner = live[0];
    this.#deadline.changed();
    const isLocalLost = live.length > 1 && winner.nodeId !== this.#selfId &&
      live.some(({ nodeId }) => nodeId === this.#selfId);
    if (!isLocalLost) return void this.#lost.delete(id);
    const { generation } = winner.state;
    const isStarted = isRunning(winner.state) && winner.state.health !== "starting";
    const isServed = isStarted || winner.state.status === "completed";
    const runningMs = isServed ? nowMs : undefined;
    const known = this.#lost.get(id);
    if (known === undefined || known.winner !== winner.nodeId || known.generation !== generation) {
      this.#lost.set(id, { winner: winner.nodeId, generation, runningMs, endedMs: undefined });
    } else if (runningMs === undefined) known.runningMs = undefined;
    else known.runningMs ??= runningMs;
  }

  /**
   * Returns the workloads that must be stopped on this node now, because a duplicate on another node takes
   * precedence. A workload that is still here after {@linkcode END_AGAIN_MS} is returned again.
   */
  due(nowMs: number): LostInstance[] {
    const due: LostInstance[] = [];
    if (nowMs < this.nextMs()) return due;
    this.#deadline.changed();
    for (const [id, lost] of this.#lost) {
      if (this.#dueMs(lost) > nowMs) continue;
      // Before stopping the local duplicate of a workload, confirm that the other node's instance still runs.
      // That node may have stopped its own instance in favor of this one, without this node having heard of
      // it.
      if (!this.#instances.isCurrent(lost.winner, lost.runningMs! + DUPLICATE_HOLD_MS)) {
        lost.confirmMs = nowMs + CONFIRM_MS;
        this.#instances.refresh(lost.winner);
        continue;
      }
      lost.endedMs = nowMs;
      due.push({ id, winner: lost.winner, reason: this.#instances.explainRanking(id, this.#selfId) });
    }
    return due;
  }

  /** Returns the time at which {@linkcode due} must be called next. */
  nextMs(): number {
    return this.#deadline.atMs;
  }

  #nextMs(): number {
    let next = Infinity;
    for (const lost of this.#lost.values()) next = Math.min(next, this.#dueMs(lost));
    return next;
  }

  #dueMs({ runningMs, endedMs, confirmMs }: LosingInstance): number {
    if (runningMs === undefined) return Infinity;
    return Math.max(
      runningMs + DUPLICATE_HOLD_MS,
      (endedMs ?? -Infinity) + END_AGAIN_MS,
      confirmMs ?? -Infinity,
    );
  }
}

/** Index of the replicas of each application. */
export class ReplicaIndex {
  readonly #instances: InstanceIndex;
  readonly #ids = new Map<string, Set<string>>();
  /** Name of each replica's application, by workload id. */
  readonly #applications = new Map<string, string>();
  readonly #changed = new Set<string>();

  constructor(instances: InstanceIndex) {
    this.#instances = instances;
  }

  /** Number of replicas of all applications. */
  get size(): number {
    return this.#applications.size;
  }

  /**
   * Updates the index of replicas by application after a workload's instances or their nodes have changed.
   */
  touch(id: string): void {
    const before = this.#applications.get(id);
    const [instance] = this.#instances.of(id);
    const after = instance?.state.sourceRequest?.replica?.application;
    if (before !== undefined) this.#changed.add(before);
    if (before === after) return;
    if (before !== undefined) this.#remove(id, before);
    if (after === undefined) return;
    this.#changed.add(after);
    this.#applications.set(id, after);
    this.#ids.getOrInsertComputed(after, () => new Set()).add(id);
  }

  /** Returns the workload ids of an application's replicas. */
  of(application: string): string[] {
    return [...this.#ids.get(application) ?? []];
  }

  /** Returns the applications whose replicas have changed since the last call. */
  takeChanged(): string[] {
    const changed = [...this.#changed];
    this.#changed.clear();
    return changed;
  }

  #remove(id: string, application: string): void {
    this.#applications.delete(id);
    const ids = this.#ids.get(application)!;
    ids.delete(id);
    if (ids.size === 0) this.#ids.delete(application);
  }
}
