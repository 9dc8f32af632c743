import { backoffMs } from "../lib/backoff.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { retry } from "../lib/retry.ts";

/**
 * Maximum number of attempts to fetch a manifest. It is low, so that an unreachable host is reported quickly. The pull then
 * fails.
 */
export const MAX_ATTEMPTS = 3;
/**
 * Maximum number of consecutive attempts of a blob download that receive no data. It is higher than {@linkcode MAX_ATTEMPTS},
 * because giving up may discard a long download. With the backoff, the attempts take about a minute.
 */
export const MAX_BLOB_ATTEMPTS = 10;
const FIRST_DELAY_MS = 250;
const MAX_DELAY_MS = 15_000;
/** Maximum delay that a `Retry-After` header can impose, in milliseconds. */
const MAX_RETRY_AFTER_MS = 60_000;

/**
 * A retryable error of a request. `afterMs` is the server's `Retry-After`; `isAnswer` means that the server responded, `isStall` that the
 * request timed out.
 */
export class TransientError extends Error {
  override readonly name = "TransientError";
  constructor(
    message: string,
    options: ErrorOptions & { afterMs?: number; isAnswer?: boolean; isStall?: boolean } = {},
  ) {
    super(message, options);
    this.afterMs = options.afterMs;
    this.isAnswer = options.isAnswer ?? false;
    this.isStall = options.isStall ?? false;
  }
  readonly afterMs?: number;
  readonly isAnswer: boolean;
  readonly isStall: boolean;
}

/** Waits `ms` milliseconds. Throws the signal's reason if the signal aborts first. */
export type Wait = (ms: number, signal?: AbortSignal) => Promise<void>;

/**
 * Returns the delay before the next attempt, in milliseconds. Uses exponential backoff with up to 25% jitter, but waits at least
 * `afterMs`, limited to {@linkcode MAX_RETRY_AFTER_MS}. `random` is between 0 and 1.
 */
export function retryDelayMs(failures: number, random: number, afterMs = 0): number {
  const backoff = backoffMs(failures - 1, { firstMs: FIRST_DELAY_MS, maxMs: MAX_DELAY_MS }) *
    (1 - random / 4);
  return Math.max(backoff, Math.min(afterMs, MAX_RETRY_AFTER_MS));
}

/**
 * Calls `attempt` up to {@linkcode MAX_ATTEMPTS} times while it throws a {@linkcode TransientError}. Then
 * throws `unavailable` with the last error.
 */
export async function withRetries<T>(
  attempt: () => Promise<T>,
  options: {
    what: string;
    wait: Wait;
    signal?: AbortSignal;
    /** Returns true for an error that must not be retried. */
    isFinal?: (error: TransientError) => boolean;
  },
): Promise<T> {
  try {
    return await retry(attempt, {
      isRetryable: (error) => error instanceof TransientError && !options.isFinal?.(error),
      maxAttempts: MAX_ATTEMPTS,
      pause(retries, error) {
        const { afterMs } = error as TransientError;
        return options.wait(retryDelayMs(retries + 1, Math.random(), afterMs), options.signal);
      },
    });
  } catch (error) {
    if (!(error instanceof TransientError)) throw error;
    throw cannot(options.what, "unavailable", error.message, { cause: error });
  }
}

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
    // Restart the countdown to the stall timeout. Count one extra timer interval, because part of the current
    // interval has already passed.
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
    this.#controller.abort(new TransientError("the request has already finished"));
  }

  readonly #check = () => {
    if (this.#waiting === 0 || --this.#partsLeft > 0) return;
    clearInterval(this.#timer);
    this.#controller.abort(
      new TransientError(`no data received for ${this.stallTimeoutMs} ms`, { isStall: true }),
    );
  };
}

/** Returns the innermost cause of a failed fetch without the URL, whose query may contain a secret. */
export function innermostReason(error: unknown): string {
  let inner = error;
  while (inner instanceof Error && inner.cause instanceof Error) inner = inner.cause;
  return (inner as Error).message.replace(/^error sending request for url \([^)]*\): /, "");
}
