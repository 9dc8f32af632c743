/**
 * Limits the concurrency of takeovers on one node, regardless of which nodes request them. See
 * docs/explanations/failover.md.
 *
 * @module
 */

/**
 * Maximum number of workload groups (workloads that share volumes) whose volumes a node takes over at once.
 * Further takeovers wait.
 */
export const MAX_TAKEOVERS = 4;
/**
 * Time after which a running takeover stops counting towards {@linkcode MAX_TAKEOVERS}, in milliseconds. The
 * takeover itself continues.
 */
export const TURN_MS = 30_000;
/**
 * How long the queue of volume takeovers still counts as busy after one has finished, in milliseconds. This
 * bridges the gap while the workload starts and before the next takeover is queued.
 */
export const LINGER_MS = 2_000;
/**
 * Maximum time for which an unbroken series of volume takeovers can pause resyncs and comparisons of mirrors,
 * in milliseconds.
 */
export const MAX_PAUSE_MS = 120_000;

/**
 * One attempt to take over a workload's volumes from another node. Attempts are distinguished by object
 * identity.
 */
export interface Takeover {
  /** A key that is the same for all workloads that share volumes. */
  group: string;
  /**
   * Number of the workload's direct and indirect dependencies. Sorting by it puts each dependency before its
   * dependents.
   */
  dependencies: number;
}

/**
 * Schedules this node's takeovers of volumes from other nodes, and decides whether repairs of mirrors must
 * pause for them. All times are monotonic, in milliseconds.
 */
export class TakeoverQueue {
  /**
   * The queued takeovers. Workloads that others depend on come first; otherwise the order is that of arrival.
   */
  #waiting: Takeover[] = [];
  /** The running takeovers, each with the time at which it began. */
  readonly #running = new Map<Takeover, number>();
  #seriesMs = -Infinity;
  #mountedMs = -Infinity;

  /**
   * Queues the takeover of volumes from another node. Always call {@linkcode end} afterwards, whether or not
   * the takeover begins.
   */
  add(takeover: Takeover, nowMs: number): void {
    if (!this.#isBusy(nowMs)) this.#seriesMs = nowMs;
    this.#waiting = [...this.#waiting, takeover].sort((a, b) => a.dependencies - b.dependencies);
  }

  /**
   * Marks a queued takeover of volumes as running, if it is next in the queue and the limit on concurrent
   * takeovers allows it. Returns whether it may begin.
   */
  tryBegin(takeover: Takeover, nowMs: number): boolean {
    const busy = new Set(this.#running.keys().map(({ group }) => group));
    const next = this.#waiting.find(({ group }) => !busy.has(group));
    if (next !== takeover || this.#turns(nowMs) >= MAX_TAKEOVERS) return false;
    this.#waiting = this.#waiting.filter((each) => each !== takeover);
    this.#running.set(takeover, nowMs);
    return true;
  }

  /** Removes a takeover of volumes from the queue after it has succeeded, failed or been canceled. */
  end(takeover: Takeover, { isMounted, nowMs }: { isMounted: boolean; nowMs: number }): void {
    this.#waiting = this.#waiting.filter((each) => each !== takeover);
    this.#running.delete(takeover);
    if (isMounted) this.#mountedMs = nowMs;
  }

  /**
   * Returns whether background resyncs and comparisons of mirrors must wait, because this node is taking over
   * volumes from another node. Takeovers come first, because their workloads are down until they finish.
   */
  pausesRepairs(nowMs: number): boolean {
    return this.#isBusy(nowMs) && nowMs - this.#seriesMs < MAX_PAUSE_MS;
  }

  #isBusy(nowMs: number): boolean {
    return this.#waiting.length + this.#running.size > 0 || nowMs - this.#mountedMs < LINGER_MS;
  }

  #turns(nowMs: number): number {
    return [...this.#running.values()].filter((beganMs) => nowMs - beganMs < TURN_MS).length;
  }
}
