/**
 * Substitutes for `setTimeout` and `clearTimeout` in the built programs of commands. Deno implements these with Node's modules,
 * which take long to load. This file can be removed when loading them is cheap.
 *
 * @module
 */

import { nodeModule } from "./modules.ts";

/** `setTimeout` treats a longer delay, like one below 1, as 1 ms. */
const MAX_DELAY_MS = 2 ** 31 - 1;

/** The only methods of Node's timers that the substitutes have. */
interface LightTimer {
  close(): void;
  /** Starts the delay again with a timer of Node, which lets the process exit. */
  unref(): LightTimer;
}

function setTimeout(action: (...args: unknown[]) => void, ms = 1, ...args: unknown[]): LightTimer {
  const delayMs = ms >= 1 && ms <= MAX_DELAY_MS ? Math.ceil(ms) : 1;
  const fire = () => action(...args);
  // This signal keeps the process running while it has a listener.
  const expired = AbortSignal.timeout(delayMs);
  expired.addEventListener("abort", fire);
  let isReplaceable = true, unreferenced: LightTimer | undefined;
  return {
    close() {
      isReplaceable = false;
      expired.removeEventListener("abort", fire);
      unreferenced?.close();
    },
    unref() {
      if (!isReplaceable || expired.aborted) return this;
      this.close();
      unreferenced = nodeModule("node:timers").setTimeout(fire, delayMs).unref();
      return this;
    },
  };
}

export const LIGHT_TIMERS = { setTimeout, clearTimeout: (timer?: LightTimer): void => timer?.close() };
