import { AbortScope } from "../../../runtime/lib/async.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";

/**
 * Maximum number of concurrent TCP handshakes with one port of a freshly started workload. The smallest
 * common listen backlog is five.
 */
export const MAX_HANDSHAKES = 4;
/**
 * Initial timeout after which an unanswered TCP handshake is restarted, in milliseconds. The timeout doubles
 * each time. The kernel alone would wait a full second to retransmit.
 */
export const FIRST_HANDSHAKE_MS = 50;

/**
 * Paces new connections right after a workload has started, when all waiting requests connect at once. If
 * more handshakes are in progress than the workload's listen backlog holds, Linux responds with SYN cookies,
 * and can reset a connection on which a POST was already sent.
 */
export class ConnectionPacer {
  readonly #handshakes = new Map<number, Semaphore>();

  /**
   * `untilMs` is the time until which the number of concurrent TCP handshakes with the workload is limited,
   * on a monotonic clock.
   */
  constructor(readonly untilMs: number) {}

  /**
   * Waits for a free handshake slot, then calls `dial`, and retries while the handshake times out. Throws any
   * other error of `dial`, and also throws if `signal` aborts.
   */
  async connect<T>(
    { port, signal }: { port: number; signal: AbortSignal },
    dial: (signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    using _turn = await this.#handshakes.getOrInsertComputed(port, () => new Semaphore(MAX_HANDSHAKES))
      .acquire(signal);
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
