/**
 * Substitutes for `setTimeout` and `clearTimeout` in the built programs of commands. Deno implements these with Node's modules,
 * which take long to load. This file can be removed when loading them is cheap.
 *
 * @module
 */

import { nodeModule } from "./modules.ts";

/** `setTimeout` treats a longer delay, like one below 1, as 1 ms. */
const MAX_DELAY_MS = 2 ** 31 - 1;

/** A timer that has only one method of Node's timers, `unref`. */
class LightTimer {
  readonly #action: () => void;
  readonly #delayMs: number;
  #cancel?: () => void;

  constructor(action: () => void, ms = 1) {
    this.#delayMs = ms >= 1 && ms <= MAX_DELAY_MS ? Math.ceil(ms) : 1;
    this.#action = () => {
      this.cancel();
      action();
    };
    // This signal keeps the process running while it has a listener.
    const expired = AbortSignal.timeout(this.#delayMs);
    expired.addEventListener("abort", this.#action);
    this.#cancel = () => expired.removeEventListener("abort", this.#action);
  }

  cancel(): void {
    this.#cancel?.();
    this.#cancel = undefined;
  }

  /** Starts the delay again with a timer of Node that lets the process exit. */
  unref(): this {
    if (this.#cancel === undefined) return this;
    this.#cancel();
    const timer = nodeModule("node:timers").setTimeout(this.#action, this.#delayMs).unref();
    this.#cancel = () => timer.close();
    return this;
  }
}

export const LIGHT_TIMERS = {
  setTimeout(action: (...args: unknown[]) => void, ms?: number, ...args: unknown[]): LightTimer {
    return new LightTimer(() => action(...args), ms);
  },
  clearTimeout(timer?: LightTimer | NodeJS.Timeout): void {
    if (timer instanceof LightTimer) timer.cancel();
    else timer?.close();
  },
};
