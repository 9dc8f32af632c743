/** Lets long-lived readers sleep until their data changes, instead of polling it. */

/** Longest delay that a timer supports, in milliseconds. */
export const MAX_TIMER_MS = 2 ** 31 - 1;

/** Tells listeners that some data may have changed, but not what has changed. */
export class Changes {
  readonly #listeners = new Set<() => void>();

  /** Number of current listeners. */
  get listeners(): number {
    return this.#listeners.size;
  }

  /** Calls `listener` synchronously at each change, until the result is disposed. */
  listen(listener: () => void): Disposable {
    this.#listeners.add(listener);
    return { [Symbol.dispose]: () => void this.#listeners.delete(listener) };
  }

  notify(): void {
    for (const listener of this.#listeners) listener();
  }
}

/** Calls a function on request, at most once per interval. A burst of requests results in one call. */
export class Alarm implements Disposable {
  readonly #ring: () => void;
  readonly #intervalMs: number;
  #rungMs = -Infinity;
  #dueMs = Infinity;
  #timer: ReturnType<typeof setTimeout> | undefined;
  #isDisposed = false;

  constructor(ring: () => void, { intervalMs }: { intervalMs: number }) {
    this.#ring = ring;
    this.#intervalMs = intervalMs;
  }

  /**
   * Requests a call after `delayMs`, and never calls synchronously. Only the earliest request is kept, so
   * the called function must repeat a later request. A delay of Infinity requests nothing.
   */
  set(delayMs = 0): void {
    const nowMs = performance.now();
    const dueMs = Math.max(nowMs + Math.max(0, delayMs), this.#rungMs + this.#intervalMs);
    if (dueMs >= this.#dueMs || this.#isDisposed) return;
    this.#dueMs = dueMs;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => {
      this.#dueMs = Infinity;
      this.#rungMs = performance.now();
      this.#ring();
    }, Math.min(dueMs - nowMs, MAX_TIMER_MS));
  }

  [Symbol.dispose](): void {
    this.#isDisposed = true;
    clearTimeout(this.#timer);
  }
}
