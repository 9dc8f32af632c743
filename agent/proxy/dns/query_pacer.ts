/** Number of plain queries of a container that are answered per second. Further ones wait. It is below the kernel's `MAX_QUERY_PACKETS`. */
export const MAX_QUERY_RATE = 2_000;
/** Number of plain queries that a container can send at once without a wait. */
export const MAX_QUERY_BURST = 1_000;
/** Longest wait of a query, milliseconds. One that would wait longer is dropped. */
export const MAX_QUERY_WAIT_MS = 1_000;
/** Waits end at multiples of this, milliseconds, because queries cost less in batches. */
const STEP_MS = 5;

/**
 * A token bucket for each container, which delays the queries beyond its rate. If they were dropped, a busy client would wait for the
 * timeout of its resolver, which is five seconds in glibc. Costs are in plain queries, and times are those of a monotonic clock.
 */
export class QueryPacer {
  /** Time at which each bucket is full again, milliseconds. Full ones are removed once a second. */
  readonly #fullAtMs = new Map<string, number>();
  #sweptMs = 0;

  /** Charges a query, and returns how many milliseconds it must wait. Returns undefined, and charges nothing, if it must be dropped. */
  admit(container: string, query: { cost: number; nowMs: number }): number | undefined {
    const { cost, nowMs } = query;
    const dueMs = (this.#fullAtMs.get(container) ?? nowMs) + refillMs(cost - MAX_QUERY_BURST);
    if (dueMs - nowMs > MAX_QUERY_WAIT_MS) return undefined;
    this.charge(container, query);
    return dueMs <= nowMs ? 0 : Math.ceil(dueMs / STEP_MS) * STEP_MS - nowMs;
  }

  /** Charges work that is done already, for which later queries wait. */
  charge(container: string, { cost, nowMs }: { cost: number; nowMs: number }): void {
    if (nowMs - this.#sweptMs >= 1_000) {
      this.#sweptMs = nowMs;
      for (const [other, atMs] of this.#fullAtMs) if (atMs <= nowMs) this.#fullAtMs.delete(other);
    }
    this.#fullAtMs.set(container, Math.max(this.#fullAtMs.get(container) ?? 0, nowMs) + refillMs(cost));
  }
}

function refillMs(cost: number): number {
  return 1_000 * cost / MAX_QUERY_RATE;
}
