import { cannot } from "./errors.ts";

/**
 * With `ignoresStalls`, a timeout is counted down in steps of this many milliseconds. If the process stalls,
 * the stall uses up only one step, however long it lasts.
 */
const STEP_MS = 100;

export interface AbortScopeOptions {
  /** Timeout in milliseconds. There is no timeout if this is absent or infinite. */
  timeoutMs?: number;
  /**
   * Whether the timeout pauses while this process is stalled, i.e. stopped, blocked or without CPU time. Set it if the timeout
   * means that a peer has failed: after a stall, timers fire before the responses that have arrived are read.
   */
  ignoresStalls?: boolean;
}

/**
 * Combines abort signals and a timeout into one signal for an operation. Disposal removes the timer and the listeners,
 * which `AbortSignal.any` and `AbortSignal.timeout` would leave on long-lived sources.
 *
 * @example
 * ```ts
 * import { AbortScope } from "./async.ts";
 *
 * const closing = new AbortController();
 * using scope = new AbortScope([closing.signal, undefined], { timeoutMs: 1000 });
 * scope.signal.throwIfAborted();
 * ```
 */
export class AbortScope implements Disposable {
  readonly #controller = new AbortController();
  readonly #sources: readonly AbortSignal[];
  #timer: ReturnType<typeof setTimeout> | undefined;

  /** Combines the signals in `sources`. Entries that are `undefined` are ignored. */
  constructor(sources: readonly (AbortSignal | undefined)[], options: AbortScopeOptions = {}) {
    this.#sources = sources.filter((source) => source !== undefined);
    const { timeoutMs = Infinity, ignoresStalls } = options;
    if (timeoutMs !== Infinity) this.#expireAfter(timeoutMs, ignoresStalls ? STEP_MS : Infinity);
    for (const source of this.#sources) source.addEventListener("abort", this.#abort, { once: true });
    if (this.#sources.some((source) => source.aborted)) this.#abort();
  }

  /** Combined signal. Aborts with the reason of the first source that aborts, or with a `TimeoutError` after the timeout. */
  get signal(): AbortSignal {
    return this.#controller.signal;
  }

  /** Stops listening to the source signals, and cancels the timeout. */
  [Symbol.dispose](): void {
    // The first use of `clearTimeout` loads Node's modules, which short commands avoid.
    if (this.#timer !== undefined) clearTimeout(this.#timer);
    for (const source of this.#sources) source.removeEventListener("abort", this.#abort);
  }

  #expireAfter(leftMs: number, stepMs: number): void {
    this.#timer = leftMs > stepMs
      ? setTimeout(() => this.#expireAfter(leftMs - stepMs, stepMs), stepMs)
      : setTimeout(this.#expire, leftMs);
  }

  readonly #abort = () => {
    this[Symbol.dispose]();
    this.#controller.abort(this.#sources.find((source) => source.aborted)?.reason);
  };

  readonly #expire = () => {
    this[Symbol.dispose]();
    this.#controller.abort(new DOMException("The operation timed out", "TimeoutError"));
  };
}

/** Waits for `work`, but rejects with the signal's reason as soon as the signal aborts. This does not cancel the work itself. */
export async function untilAborted<T>(work: Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  if (signal === undefined) return await work;
  const aborted = Promise.withResolvers<never>();
  const abort = () => aborted.reject(signal.reason);
  signal.addEventListener("abort", abort, { once: true });
  try {
    if (signal.aborted) abort();
    // The race includes `work` even if the signal has already aborted. Otherwise, a later rejection of `work` would be unhandled.
    return await Promise.race([aborted.promise, work]);
  } finally {
    signal.removeEventListener("abort", abort);
  }
}

/**
 * Like `Promise.all`, but rejects only after all promises have settled, so that no work overlaps with the caller's clean-up.
 */
export async function allDone<const T extends readonly unknown[]>(
  work: T,
): Promise<{ -readonly [K in keyof T]: Awaited<T[K]> }> {
  const results = await Promise.allSettled(work);
  const failed = results.find((result) => result.status === "rejected");
  if (failed !== undefined) throw failed.reason;
  return results.map((result) => (result as PromiseFulfilledResult<unknown>).value) as {
    -readonly [K in keyof T]: Awaited<T[K]>;
  };
}

/** A caller of a shared operation. */
interface Waiter<P> {
  onProgress?: (progress: P) => void;
}

interface Flight<T, P> {
  result: Promise<T>;
  waiters: Set<Waiter<P>>;
  abort: AbortController;
}

/**
 * Deduplicates concurrent operations: callers with the same key share one operation and its result. Each caller can stop waiting by
 * aborting its own signal. When the last caller does so, the operation is aborted, and `join` rejects only after the operation has
 * ended.
 */
export class SingleFlight<T, P> {
  readonly #flights = new Map<string, Flight<T, P>>();

  async join(
    key: string,
    work: (options: { signal: AbortSignal; onProgress: (progress: P) => void }) => Promise<T>,
    options: Waiter<P> & { signal?: AbortSignal },
  ): Promise<T> {
    const canceled = () =>
      cannot(`wait for "${key}"`, "canceled", "canceled", { cause: options.signal?.reason });
    if (options.signal?.aborted) throw canceled();
    // Callers with the same key share one operation. If that operation is being aborted, wait until it has
    // ended, and then start a new one.
    let flight = this.#flights.get(key);
    while (flight?.abort.signal.aborted) {
      await flight.result.catch(() => undefined);
      flight = this.#flights.get(key);
    }
    flight ??= this.#start(key, work);
    const waiter = { onProgress: options.onProgress };
    flight.waiters.add(waiter);
    const { promise: left, reject: leave } = Promise.withResolvers<never>();
    const onAbort = () => leave(canceled());
    if (options.signal?.aborted) onAbort();
    options.signal?.addEventListener("abort", onAbort, { once: true });
    try {
      return await Promise.race([flight.result, left]);
    } catch (error) {
      flight.waiters.delete(waiter);
      if (options.signal?.aborted && flight.waiters.size === 0) {
        flight.abort.abort(options.signal.reason);
        await flight.result.catch(() => undefined);
      }
      throw error;
    } finally {
      options.signal?.removeEventListener("abort", onAbort);
      flight.waiters.delete(waiter);
    }
  }

  #start(
    key: string,
    work: (options: { signal: AbortSignal; onProgress: (progress: P) => void }) => Promise<T>,
  ): Flight<T, P> {
    const waiters = new Set<Waiter<P>>();
    const abort = new AbortController();
    const result = work({
      signal: abort.signal,
      onProgress: (progress) => waiters.forEach((waiter) => waiter.onProgress?.(progress)),
    }).finally(() => this.#flights.delete(key));
    result.catch(() => undefined);
    const flight = { result, waiters, abort };
    this.#flights.set(key, flight);
    return flight;
  }
}

/**
 * A lazily loaded value that is cached until {@linkcode Cached.invalidate} is called. A failed load is not
 * cached.
 */
export class Cached<T> {
  readonly #load: () => Promise<T>;
  #value: Promise<T> | undefined;

  constructor(load: () => Promise<T>) {
    this.#load = load;
  }

  get(): Promise<T> {
    return this.#value ??= this.#load().catch((error) => {
      this.invalidate();
      throw error;
    });
  }

  /**
   * Discards the cached value, so that the next use loads it again. Call this after every attempt to change
   * the underlying data, even a failed one.
   */
  invalidate(): void {
    this.#value = undefined;
  }
}

/**
 * Calls `callback` after `delayMs`, and returns a function that cancels the timer. This is the default for
 * components whose timer can be injected.
 */
export function setTimer(callback: () => void, delayMs: number): () => void {
  const timer = setTimeout(callback, delayMs);
  return () => clearTimeout(timer);
}

/**
 * Waits `ms` milliseconds. Unlike `node:timers/promises`, this works with a fake clock, and throws the
 * signal's own abort reason.
 */
export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve, reject) => {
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
}

/** Waits `ms` milliseconds. Unlike {@linkcode sleep}, the timer does not keep the process alive. */
export function sleepUnref(ms: number): Promise<void> {
  return new Promise((resolve) => Deno.unrefTimer(setTimeout(resolve, ms)));
}

/** Waits for the next turn of the event loop, so that a long computation lets timers and I/O run. */
export function nextTurn(): Promise<void> {
  return new Promise((resolve) => setImmediate(resolve));
}
