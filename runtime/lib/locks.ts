/**
 * Locks for needs that `async-mutex` does not meet: one lock per key, a shared mode, and canceling the wait
 * of a single caller. If you need none of these, use the `Mutex` of `async-mutex`.
 */

import { untilAborted } from "./async.ts";
import { cannot } from "./errors.ts";

/** Keys recorded by {@linkcode KeyedLock.watch}. Disposal stops the recording. */
export interface BusyKeys extends Disposable {
  readonly seen: Set<string>;
}

/** A mutex per key, with a FIFO queue. Operations on different keys can run concurrently. */
export class KeyedLock {
  readonly #maxPerKey: number;
  readonly #queues = new Map<string, { tail: Promise<void>; length: number; visible: number }>();
  readonly #watchers = new Set<Set<string>>();

  /** `maxPerKey` is the maximum number of operations per key, running and queued; unlimited by default. */
  constructor(options: { maxPerKey?: number } = {}) {
    this.#maxPerKey = options.maxPerKey ?? Infinity;
  }

  /** Reports whether an operation is running or queued for a key. */
  isBusy(key: string): boolean {
    return this.#queues.has(key);
  }

  /** Resolves once no operation holds or waits for the lock of any key. */
  async idle(): Promise<void> {
    while (this.#queues.size > 0) await Promise.all(Array.from(this.#queues.values(), ({ tail }) => tail));
  }

  /**
   * Runs `work` while holding the key's lock. Throws `exhausted` immediately if the key's queue is full, and
   * `canceled` if the signal aborts before the lock is acquired. The signal does not interrupt a running
   * `work`.
   *
   * Callers of {@linkcode watch} normally see the key as busy. To hide this operation from one watcher, pass
   * its set of keys as `unseenBy`. Pass `"all"` to hide it from all watchers.
   */
  async run<T>(
    key: string,
    work: () => Promise<T>,
    options: { signal?: AbortSignal; unseenBy?: BusyKeys | "all" } = {},
  ): Promise<T> {
    const queue = this.#queues.get(key) ?? { tail: Promise.resolve(), length: 0, visible: 0 };
    if (queue.length >= this.#maxPerKey) {
      throw cannot(`queue work for "${key}"`, "exhausted", `${queue.length} operations are already waiting`);
    }
    const { promise: done, resolve: release } = Promise.withResolvers<void>();
    const before = queue.tail;
    queue.tail = before.then(() => done);
    queue.length++;
    this.#queues.set(key, queue);
    const { unseenBy } = options;
    if (unseenBy !== "all") {
      queue.visible++;
      for (const seen of this.#watchers) if (seen !== unseenBy?.seen) seen.add(key);
    }
    try {
      await settledOrAborted(before, key, options.signal);
      return await work();
    } finally {
      release();
      if (unseenBy !== "all") queue.visible--;
      if (--queue.length === 0) this.#queues.delete(key);
    }
  }

  /** Records the keys of all operations that are running, queued or added later, until the result is disposed. */
  watch(): BusyKeys {
    const seen = new Set(this.#queues.keys().filter((key) => this.#queues.get(key)!.visible > 0));
    this.#watchers.add(seen);
    return { seen, [Symbol.dispose]: () => void this.#watchers.delete(seen) };
  }
}

async function settledOrAborted(before: Promise<void>, key: string, signal?: AbortSignal): Promise<void> {
  if (signal === undefined) return await before;
  await untilAborted(before, signal).catch(() => {
    throw cannot(`wait for "${key}"`, "canceled", "canceled", { cause: signal.reason });
  });
}

/**
 * A readers-writer lock: either several operations share it, or one holds it exclusively. Waiting operations
 * get the lock in FIFO order.
 */
export class SharedLock {
  /** Resolves when the last operation that has requested this lock in exclusive mode has finished. */
  #alone: Promise<unknown> = Promise.resolve();
  /**
   * One promise for each operation that holds or awaits this lock in shared mode. It resolves when the
   * operation has finished.
   */
  readonly #sharing = new Set<Promise<unknown>>();

  /** Runs `work` with the lock in shared mode, so that other shared operations can run at the same time. */
  share<T>(work: () => Promise<T>): Promise<T> {
    const done = this.#alone.then(work);
    const ended = done.catch(() => {}).finally(() => this.#sharing.delete(ended)); // Ignore errors here, because the caller gets them through `done`.
    this.#sharing.add(ended);
    return done;
  }

  /** Runs `work` with the lock held exclusively. */
  run<T>(work: () => Promise<T>): Promise<T> {
    const done = Promise.all([this.#alone, ...this.#sharing]).then(work);
    this.#alone = done.catch(() => {}); // Ignore the error here, so that later holders of the lock still run. The caller gets the error through `done`.
    return done;
  }
}

/** Counting semaphore: limits the number of concurrent operations. Waiters are served in FIFO order. */
export class Semaphore {
  #free: number;
  readonly #waiting: (() => void)[] = [];

  constructor(permits: number) {
    this.#free = permits;
  }

  /** Waits for a permit; disposing the result releases it. Throws the signal's reason if it aborts while waiting. */
  async acquire(signal?: AbortSignal): Promise<Disposable> {
    signal?.throwIfAborted();
    if (this.#free > 0) this.#free--;
    else await this.#wait(signal);
    let isHeld = true;
    return {
      [Symbol.dispose]: () => {
        if (!isHeld) return;
        isHeld = false;
        const next = this.#waiting.shift();
        if (next === undefined) this.#free++;
        else next();
      },
    };
  }

  /** Runs `work` with a permit. Throws the signal's reason if it aborts while waiting. */
  async run<T>(work: () => Promise<T>, signal?: AbortSignal): Promise<T> {
    using _place = await this.acquire(signal);
    return await work();
  }

  /** Runs `work` for each item with a permit, and returns the results as `Promise.all` does. */
  map<T, R>(
    items: readonly T[],
    work: (item: T, at: number) => Promise<R>,
    signal?: AbortSignal,
  ): Promise<R[]> {
    return Promise.all(items.map((item, at) => this.run(() => work(item, at), signal)));
  }

  #wait(signal?: AbortSignal): Promise<void> {
    return new Promise((resolve, reject) => {
      const enter = () => {
        signal?.removeEventListener("abort", leave);
        resolve();
      };
      const leave = () => {
        this.#waiting.splice(this.#waiting.indexOf(enter), 1);
        reject(signal!.reason);
      };
      this.#waiting.push(enter);
      signal?.addEventListener("abort", leave, { once: true });
    });
  }
}

/**
 * Keeps one client from taking all {@linkcode Slots}: a client gets another slot only while it holds fewer
 * than this many times the number of free slots.
 */
const HELD_PER_FREE = 4;

/** Counting semaphore that fails immediately instead of waiting for a free slot. */
export class Slots {
  #used = 0;
  /** Number of slots that each client holds. */
  readonly #held = new Map<string | undefined, number>();

  /**
   * Creates a limit of `max` slots. `what` says in error messages what the slots are for, such as "exec
   * sessions".
   */
  constructor(readonly what: string, readonly max: number) {}

  get used(): number {
    return this.#used;
  }

  /**
   * Acquires a slot; disposing of the result releases it. Throws `exhausted` if no slot is free.
   *
   * `holder` names the client. A client is also refused once it holds four times as many slots as are still
   * free, so that it cannot take all slots from other clients. Without `holder`, this limit does not apply.
   */
  take(holder?: string): Disposable {
    if (this.#used >= this.max) {
      throw cannot(`open more ${this.what}`, "exhausted", `${this.max} are open already`);
    }
    const held = this.#held.get(holder) ?? 0;
    if (holder !== undefined && held >= HELD_PER_FREE * (this.max - this.#used)) {
      const reason = `"${holder}" has ${held} open, and the rest is reserved for other clients`;
      throw cannot(`open more ${this.what}`, "exhausted", reason);
    }
    this.#count(holder, 1);
    let isHeld = true;
    return {
      [Symbol.dispose]: () => {
        if (isHeld) this.#count(holder, -1);
        isHeld = false;
      },
    };
  }

  #count(holder: string | undefined, change: 1 | -1): void {
    const held = (this.#held.get(holder) ?? 0) + change;
    if (held > 0) this.#held.set(holder, held);
    else this.#held.delete(holder);
    this.#used += change;
  }
}
