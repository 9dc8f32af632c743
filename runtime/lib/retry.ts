/** When and for how long {@linkcode retry} tries again. By default it does so after every error, at once and without end. */
export interface RetryPolicy {
  isRetryable?: (error: unknown) => boolean;
  /** Maximum number of attempts, including the first. */
  maxAttempts?: number;
  /** Time after which a failure is final, milliseconds. It interrupts no attempt. */
  giveUpAfterMs?: number;
  /** Waits before the next attempt; `retries` counts the earlier pauses. It can throw to end the retries. */
  pause?: (retries: number, error: unknown) => Promise<unknown>;
}

/**
 * Calls `attempt` until it succeeds, and returns its result. Throws its last error, or that of `pause`.
 *
 * `p-retry` does not fit: it takes no timer, and it discards the result of an attempt during which its signal aborted, such as a
 * started process that the caller must end.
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
