import { AbortScope } from "../../../runtime/lib/async.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";

/** Number of TCP handshakes with one port that may be under way. The smallest common listen backlog is five. */
export const MAX_HANDSHAKES = 4;
/** Time after which an unanswered handshake begins anew, milliseconds. It doubles each time. The kernel would wait for a second. */
export const FIRST_HANDSHAKE_MS = 50;

/**
 * The time after a workload's start, in which all requests that have waited for it connect together. If more handshakes are under way
 * than its listen backlog holds, Linux answers with SYN cookies, and can reset a connection on which a POST was already sent.
 */
export class Rush {
  readonly #handshakes = new Map<number, Semaphore>();

  /** `untilMs` is its end on a monotonic clock. */
  constructor(readonly untilMs: number) {}

  /** Calls `dial` in its turn, until it answers. Throws its error, also if `signal` aborts. */
  async connect<T>(
    { port, signal }: { port: number; signal: AbortSignal },
    dial: (signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    if (!this.#handshakes.has(port)) this.#handshakes.set(port, new Semaphore(MAX_HANDSHAKES));
    using _turn = await this.#handshakes.get(port)!.acquire(signal);
    for (let timeoutMs = FIRST_HANDSHAKE_MS;; timeoutMs *= 2) {
      using attempt = new AbortScope([signal], { timeoutMs });
      try {
        return await dial(attempt.signal);
      } catch (error) {
        if (signal.aborted || !attempt.signal.aborted) throw error;
      }
    }
  }
}
