import { RuntimeError } from "../lib/errors.ts";

/** Maximum number of attempts to fetch a manifest. It is low, so that an unreachable host is reported quickly. */
export const MAX_ATTEMPTS = 3;
/**
 * Maximum number of consecutive attempts of a blob download that receive no data. It is higher than {@linkcode MAX_ATTEMPTS},
 * because giving up may discard a long download. With the backoff, the attempts take about a minute.
 */
export const MAX_BLOB_ATTEMPTS = 10;
const FIRST_DELAY_MS = 250;
const MAX_DELAY_MS = 15_000;
/** Upper limit of the delay that a `Retry-After` header requests, milliseconds. */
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

/** {@linkcode Wait} with a real timer. */
export const waitMs: Wait = (ms, signal) =>
  new Promise((resolve, reject) => {
    if (signal?.aborted) return reject(signal.reason);
    const onAbort = () => {
      clearTimeout(timer);
      reject(signal!.reason);
    };
    const timer = setTimeout(() => {
      signal?.removeEventListener("abort", onAbort);
      resolve();
    }, ms);
    signal?.addEventListener("abort", onAbort, { once: true });
  });

/**
 * Returns the delay before the next attempt, in milliseconds. Uses exponential backoff with up to 25% jitter, but waits at least
 * `afterMs`, limited to {@linkcode MAX_RETRY_AFTER_MS}. `random` is between 0 and 1.
 */
export function retryDelayMs(failures: number, random: number, afterMs = 0): number {
  const backoff = Math.min(MAX_DELAY_MS, FIRST_DELAY_MS * 2 ** (failures - 1)) * (1 - random / 4);
  return Math.max(backoff, Math.min(afterMs, MAX_RETRY_AFTER_MS));
}

/** Parses `Retry-After` to milliseconds (RFC 9110 §10.2.3): seconds or a date. */
export function parseRetryAfter(value: string | null, nowMs: number): number | undefined {
  if (value === null) return undefined;
  if (/^\d{1,9}$/.test(value.trim())) return Number(value.trim()) * 1000;
  const at = Date.parse(value);
  return Number.isNaN(at) ? undefined : Math.max(0, at - nowMs);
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
  for (let failures = 1;; failures++) {
    try {
      return await attempt();
    } catch (error) {
      if (!(error instanceof TransientError)) throw error;
      if (failures >= MAX_ATTEMPTS || options.isFinal?.(error)) {
        throw new RuntimeError("unavailable", `Cannot ${options.what}: ${error.message}`, { cause: error });
      }
      await options.wait(retryDelayMs(failures, Math.random(), error.afterMs), options.signal);
    }
  }
}
