import { RuntimeError } from "../lib/errors.ts";
import { TransientError } from "./retry.ts";

/**
 * Number of timer intervals into which a stall timeout is divided. A single long timer could expire by mistake after the event loop
 * was blocked, because timers run before received data is processed.
 */
const STALL_PARTS = 10;

/** A stall timeout for an exchange with a peer: aborts `signal` if no data arrives in time. Disposal aborts it too. */
export class StallGuard implements Disposable {
  readonly #controller = new AbortController();
  readonly signal: AbortSignal;
  /**
   * Timer that all calls of {@linkcode guard} share. It keeps running between calls, because a new timer for each chunk would take
   * much of the CPU time of a download.
   */
  #timer: ReturnType<typeof setInterval> | undefined;
  #waiting = 0;
  #partsLeft = 0;

  constructor(readonly stallTimeoutMs: number, readonly outer: AbortSignal | undefined) {
    this.signal = outer ? AbortSignal.any([outer, this.#controller.signal]) : this.#controller.signal;
  }

  /** Waits for a promise that depends on data from the peer. Throws TransientError after a stall or a lost connection. */
  async guard<T>(promise: Promise<T>): Promise<T> {
    this.#timer ??= setInterval(this.#check, this.stallTimeoutMs / STALL_PARTS);
    this.#waiting++;
    // Adds one interval, because the current one has already begun.
    this.#partsLeft = STALL_PARTS + 1;
    try {
      return await promise;
    } catch (error) {
      if (this.outer?.aborted) throw this.outer.reason;
      if (this.#controller.signal.aborted) throw this.#controller.signal.reason;
      if (error instanceof RuntimeError || error instanceof TransientError) throw error;
      throw new TransientError(innermostReason(error), { cause: error });
    } finally {
      this.#waiting--;
    }
  }

  [Symbol.dispose](): void {
    clearInterval(this.#timer);
    this.#controller.abort(new TransientError("the exchange has ended"));
  }

  readonly #check = () => {
    if (this.#waiting === 0 || --this.#partsLeft > 0) return;
    clearInterval(this.#timer);
    this.#controller.abort(new TransientError(`no byte for ${this.stallTimeoutMs} ms`, { isStall: true }));
  };
}

/** Returns the innermost cause of a failed fetch without the URL, whose query may contain a secret. */
function innermostReason(error: unknown): string {
  let inner = error;
  while (inner instanceof Error && inner.cause instanceof Error) inner = inner.cause;
  return (inner as Error).message.replace(/^error sending request for url \([^)]*\): /, "");
}
