/** An amount of tokens, and the time at which they are used, in milliseconds on a monotonic clock. */
export interface TokenUse {
  cost: number;
  nowMs: number;
}

/** Rate limiter with a separate token bucket for each key. */
export class TokenBuckets {
  /**
   * For each key, the time at which its bucket will be full again, in milliseconds. Entries of full buckets are
   * removed once a second.
   */
  readonly #fullAtMs = new Map<string, number>();
  #sweptMs = 0;

  constructor(private readonly size: number, private readonly perSecond: number) {}

  /** Takes one token from a bucket. Returns false if the bucket is empty. */
  take(key: string, nowMs: number): boolean {
    const use = { cost: 1, nowMs };
    if (this.dueMs(key, use) > nowMs) return false;
    this.charge(key, use);
    return true;
  }

  /** Returns the time from which a bucket has enough tokens. It can be in the past. */
  dueMs(key: string, { cost, nowMs }: TokenUse): number {
    return (this.#fullAtMs.get(key) ?? nowMs) + this.#refillMs(cost - this.size);
  }

  /** Takes tokens from a bucket, even if it has too few. */
  charge(key: string, { cost, nowMs }: TokenUse): void {
    if (nowMs - this.#sweptMs >= 1_000) {
      this.#sweptMs = nowMs;
      for (const [other, atMs] of this.#fullAtMs) if (atMs <= nowMs) this.#fullAtMs.delete(other);
    }
    this.#fullAtMs.set(key, Math.max(this.#fullAtMs.get(key) ?? nowMs, nowMs) + this.#refillMs(cost));
  }

  #refillMs(tokens: number): number {
    return 1_000 * tokens / this.perSecond;
  }
}
