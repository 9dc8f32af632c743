/** Interval at which the clients of open calls are authenticated again, milliseconds. */
export const RECHECK_MS = 1_000;

/** A call in {@linkcode OpenCalls}. Dispose it when the call is over. */
export interface OpenCall extends Disposable {
  /** Aborts when the client has lost its access. */
  readonly ended: AbortSignal;
}

/**
 * Calls in progress, which end when their client loses its access. Each is authenticated again like a new call, so this covers every
 * cause: a token that expires or is removed, and a browser session that expires or is closed.
 */
export class OpenCalls {
  /** By the name of the client. */
  readonly #calls = new Map<string, Set<{ isValid: () => boolean; access: AbortController }>>();
  #timer: ReturnType<typeof setInterval> | undefined;

  /** Adds a call of the client `name`. `isValid` reports whether its credentials are still accepted. */
  hold(name: string, isValid: () => boolean): OpenCall {
    const call = { isValid, access: new AbortController() };
    const calls = this.#calls.get(name) ?? new Set();
    this.#calls.set(name, calls.add(call));
    this.#timer ??= setInterval(() => this.check(), RECHECK_MS);
    return {
      ended: call.access.signal,
      [Symbol.dispose]: () => {
        if (calls.delete(call) && calls.size === 0) this.#calls.delete(name);
        if (this.#calls.size > 0) return;
        clearInterval(this.#timer);
        this.#timer = undefined;
      },
    };
  }

  countOf(name: string): number {
    return this.#calls.get(name)?.size ?? 0;
  }

  /** Ends the calls whose credentials are no longer accepted, without waiting for the next interval. */
  check(): void {
    for (const calls of this.#calls.values()) {
      for (const { isValid, access } of calls) {
        try {
          if (!access.signal.aborted && !isValid()) access.abort();
        } catch (error) {
          // The token's record is damaged. A new call would fail too.
          access.abort(error);
        }
      }
    }
  }
}
