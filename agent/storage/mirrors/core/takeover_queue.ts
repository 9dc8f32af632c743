/**
 * Paces the takeovers on one node, whichever nodes ask for them. See docs/explanations/failover.md.
 *
 * @module
 */

/** Maximum number of groups whose volumes a node takes over at once. Further ones wait. */
export const MAX_TAKEOVERS = 4;
/** Time after which a takeover no longer holds up other groups, milliseconds. It continues. */
export const TURN_MS = 30_000;
/** Time after a takeover in which its workload starts and the next one arrives, milliseconds. */
export const LINGER_MS = 2_000;
/** Longest time for which repairs give way to an unbroken series of takeovers, milliseconds. */
export const MAX_PAUSE_MS = 120_000;

/** One attempt, which the identity of this object tells from others. */
export interface Takeover {
  /** The same for all workloads that share volumes. */
  group: string;
  /** Number of the workload's direct and indirect dependencies. Each of those has fewer. */
  dependencies: number;
}

/** Decides when each takeover begins, and whether repairs must wait. Times are of a monotonic clock, in milliseconds. */
export class TakeoverQueue {
  /** Dependencies first, and otherwise in the order of arrival. */
  #waiting: Takeover[] = [];
  /** With the times at which they began. */
  readonly #running = new Map<Takeover, number>();
  #seriesMs = -Infinity;
  #mountedMs = -Infinity;

  /** Queues a takeover. {@linkcode end} must follow, whether or not it begins. */
  add(takeover: Takeover, nowMs: number): void {
    if (!this.#isBusy(nowMs)) this.#seriesMs = nowMs;
    this.#waiting = [...this.#waiting, takeover].sort((a, b) => a.dependencies - b.dependencies);
  }

  /** Begins a queued takeover if it is its turn, and reports whether it has. */
  tryBegin(takeover: Takeover, nowMs: number): boolean {
    const busy = new Set(this.#running.keys().map(({ group }) => group));
    const next = this.#waiting.find(({ group }) => !busy.has(group));
    if (next !== takeover || this.#turns(nowMs) >= MAX_TAKEOVERS) return false;
    this.#waiting = this.#waiting.filter((each) => each !== takeover);
    this.#running.set(takeover, nowMs);
    return true;
  }

  /** Removes a takeover that has succeeded, has failed or was canceled. */
  end(takeover: Takeover, { isMounted, nowMs }: { isMounted: boolean; nowMs: number }): void {
    this.#waiting = this.#waiting.filter((each) => each !== takeover);
    this.#running.delete(takeover);
    if (isMounted) this.#mountedMs = nowMs;
  }

  /** Reports whether catch-ups and comparisons must wait, because their volumes serve and others do not yet. */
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
