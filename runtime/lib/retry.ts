/**
 * When and for how long {@linkcode retry} tries again. By default it retries after every error, immediately
 * and indefinitely.
 */
export interface RetryPolicy {
  isRetryable?: (error: unknown) => boolean;
  /** Maximum number of attempts, including the first. */
  maxAttempts?: number;
  /**
   * Time after which a failure is no longer retried, in milliseconds. A running attempt is not interrupted.
   */
  giveUpAfterMs?: number;
  /** Waits before the next attempt. `retries` is the number of earlier retries. Throwing ends the retries. */
  pause?: (retries: number, error: unknown) => Promise<unknown>;
}

/**
 * Calls `attempt` until it succeeds, and returns the result. When giving up, throws the last error of
 * `attempt`, or the error of `pause`.
 *
 * `p-retry` does not fit: its timer cannot be replaced, and it discards the result of an attempt during which
 * the signal aborted, such as a started process that the caller must stop.
 */
export async function retry<T>(attempt: () => T | Promise<T>, policy: RetryPolicy): Promise<T> {
  const { isRetryable = () => true, maxAttempts = Infinity, giveUpAfterMs = Infinity, pause } = policy;
  const endMs = performance.now() + giveUpAfterMs;
  for (let retries = 0;; retries++) {
    try {
      return await attempt();
    } catch (error) {
      if (retries + 1 >= maxAttempts || performance.now() > endMs || !isRetryable(error)) throw error;
      await pause?.(retries, error);
    }
  }
}

/** Parses `Retry-After` to milliseconds (RFC 9110 §10.2.3): seconds or a date. */
export function parseRetryAfter(value: string | null, nowMs: number): number | undefined {
  if (value === null) return undefined;
  if (/^\d+$/.test(value.trim())) return Number(value.trim()) * 1000;
  const at = Date.parse(value);
  return Number.isNaN(at) ? undefined : Math.max(0, at - nowMs);
}
