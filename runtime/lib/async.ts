/** Step in which a timeout that ignores stalls is counted, milliseconds. A stall of any length counts as one step. */
const STEP_MS = 100;

/** Options of {@linkcode AbortScope}. */
export interface AbortScopeOptions {
  /** Timeout, milliseconds; none if absent. */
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

  /** Ignores `undefined` sources. */
  constructor(sources: readonly (AbortSignal | undefined)[], options: AbortScopeOptions = {}) {
    this.#sources = sources.filter((source) => source !== undefined);
    const { timeoutMs, ignoresStalls } = options;
    if (timeoutMs !== undefined) this.#expireAfter(timeoutMs, ignoresStalls ? STEP_MS : Infinity);
    for (const source of this.#sources) source.addEventListener("abort", this.#abort, { once: true });
    if (this.#sources.some((source) => source.aborted)) this.#abort();
  }

  /** Combined signal. Aborts with the reason of the first source that aborts, or with a `TimeoutError` after the timeout. */
  get signal(): AbortSignal {
    return this.#controller.signal;
  }

  /** Removes the listeners from the sources and stops the timer. */
  [Symbol.dispose](): void {
    clearTimeout(this.#timer);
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
    this.#controller.abort(new DOMException("The time is up", "TimeoutError"));
  };
}
