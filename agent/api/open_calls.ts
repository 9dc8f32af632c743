import { type Loop, repeat } from "../../runtime/lib/repeat.ts";

/** How often the credentials of open calls are checked again, in milliseconds. */
export const RECHECK_MS = 1_000;

/** A call in {@linkcode OpenCalls}. Dispose it when the call is over. */
export interface OpenCall extends Disposable {
  /** Aborts when the client's token or browser session is no longer valid. */
  readonly ended: AbortSignal;
}

/**
 * Tracks the calls in progress, and aborts a call when the client loses access. Each call is periodically
 * authenticated again like a new call. This detects every cause: a token that expires or is removed, and a
 * browser session that expires or is closed.
 */
export class OpenCalls {
  /** The open calls, by client name. */
  readonly #calls = new Map<string | undefined, Set<{ isValid: () => boolean; access: AbortController }>>();
  #checks: Loop | undefined;

  /**
   * Registers a call of the client `name`. `isValid` reports whether the client's credentials are still
   * accepted. A call without a name counts for no client.
   */
  hold(name: string | undefined, isValid: () => boolean): OpenCall {
    const call = { isValid, access: new AbortController() };
    const calls = this.#calls.getOrInsert(name, new Set()).add(call);
    this.#checks ??= repeat(() => this.check(), { everyMs: RECHECK_MS });
    return {
      ended: call.access.signal,
      [Symbol.dispose]: () => {
        if (calls.delete(call) && calls.size === 0) this.#calls.delete(name);
        if (this.#calls.size > 0) return;
        this.#checks?.[Symbol.dispose]();
        this.#checks = undefined;
      },
    };
  }

  countOf(name: string): number {
    return this.#calls.get(name)?.size ?? 0;
  }

  /**
   * Aborts the calls whose credentials are no longer accepted, without waiting for the next periodic check.
   */
  check(): void {
    for (const calls of this.#calls.values()) {
      for (const { isValid, access } of calls) {
        try {
          if (!access.signal.aborted && !isValid()) access.abort();
        } catch (error) {
          // The token's record is damaged, so abort the call. A new call with this token would fail too.
          access.abort(error);
        }
      }
    }
  }
}
