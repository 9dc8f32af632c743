/** Delays that grow exponentially, in milliseconds. */
export interface Backoff {
  /** Delay before the first retry, in milliseconds. Must be positive. */
  firstMs: number;
  /** The longest delay; unlimited by default. */
  maxMs?: number;
  /** Factor by which each retry delay is longer than the previous one; 2 by default. */
  factor?: number;
}

/**
 * Returns the delay before the next retry in milliseconds, given the number of earlier retries. The result is
 * `firstMs` for 0. No jitter is added, so that each caller can add jitter from its own source of randomness.
 */
export function backoffMs(retries: number, { firstMs, maxMs = Infinity, factor = 2 }: Backoff): number {
  return Math.min(maxMs, firstMs * factor ** retries);
}
