import { RuntimeError } from "./errors.ts";

/** Keys recorded by {@linkcode KeyedLock.watch}. Disposal stops the recording. */
export interface BusyKeys extends Disposable {
  readonly seen: Set<string>;
}

/** A mutex per key, with a FIFO queue. Operations on different keys can run concurrently. */
export class KeyedLock {
  readonly #maxPerKey: number;
  readonly #queues = new Map<string, { tail: Promise<void>; length: number }>();
  readonly #watchers = new Set<Set<string>>();

  /** `maxPerKey` is the maximum number of operations per key, running and queued; unlimited by default. */
  constructor(options: { maxPerKey?: number } = {}) {
    this.#maxPerKey = options.maxPerKey ?? Infinity;
  }

  /** Reports whether an operation is running or queued for a key. */
  isBusy(key: string): boolean {
    return this.#queues.has(key);
  }

  /** Resolves once no operation is running or queued. */
  async idle(): Promise<void> {
    while (this.#queues.size > 0) await Promise.all(Array.from(this.#queues.values(), ({ tail }) => tail));
  }

  /**
   * Runs `work` while holding the key's lock. Throws `exhausted` immediately if the key's queue is full, and `canceled` if the
   * signal aborts before the lock is acquired. The signal does not interrupt a running `work`. To exclude this operation from a
   * recording by {@linkcode watch}, pass the recording as `unseenBy`.
   */
  async run<T>(
    key: string,
    work: () => Promise<T>,
    options: { signal?: AbortSignal; unseenBy?: BusyKeys } = {},
  ): Promise<T> {
    const queue = this.#queues.get(key) ?? { tail: Promise.resolve(), length: 0 };
    if (queue.length >= this.#maxPerKey) {
      throw new RuntimeError(
        "exhausted",
        `Cannot queue work for "${key}": ${queue.length} operations wait already`,
      );
    }
    const { promise: done, resolve: release } = Promise.withResolvers<void>();
    const before = queue.tail;
    queue.tail = before.then(() => done);
    queue.length++;
    this.#queues.set(key, queue);
    for (const seen of this.#watchers) if (seen !== options.unseenBy?.seen) seen.add(key);
    try {
      await settledOrAborted(before, key, options.signal);
      return await work();
    } finally {
      release();
      if (--queue.length === 0) this.#queues.delete(key);
    }
  }

  /** Records the keys of all operations that are running, queued or added later, until the result is disposed. */
  watch(): BusyKeys {
    const seen = new Set(this.#queues.keys());
    this.#watchers.add(seen);
    return { seen, [Symbol.dispose]: () => void this.#watchers.delete(seen) };
  }
}

async function settledOrAborted(before: Promise<void>, key: string, signal?: AbortSignal): Promise<void> {
  if (signal === undefined) return await before;
  const { promise: aborted, reject } = Promise.withResolvers<never>();
  const onAbort = () =>
    reject(new RuntimeError("canceled", `Cannot wait for "${key}": canceled`, { cause: signal.reason }));
  if (signal.aborted) onAbort();
  signal.addEventListener("abort", onAbort, { once: true });
  try {
    await Promise.race([aborted, before]);
  } finally {
    signal.removeEventListener("abort", onAbort);
  }
}
