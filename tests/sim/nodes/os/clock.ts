// The fakes of a machine import it, and it tries the global timers when it loads.
import "@sinonjs/fake-timers";
import { Process, scheduler } from "./scheduler.ts";

/** The date at which each simulation begins, milliseconds since the epoch. */
const START_MS = Date.UTC(2030, 0, 1);

/** What `setTimeout` and `setInterval` return. */
class Timeout {
  cancel: () => void;

  constructor(callback: () => void, { delayMs = 0, repeats = false }) {
    const owner = Process.current, wholeMs = Math.max(1, Math.ceil(delayMs) || 0);
    const fire = () => {
      if (repeats) this.cancel = owner.after(wholeMs, fire);
      callback();
    };
    this.cancel = owner.after(wholeMs, fire);
  }

  unref(): this {
    return this;
  }
}

/** Replaces the global timers and clocks. Unlike those of `FakeTime`, each timer belongs to a process, and ends or waits with it. */
export function installClock(): void {
  const timer = (repeats: boolean) => (call: (...args: unknown[]) => void, delayMs = 0, ...args: unknown[]) =>
    new Timeout(() => call(...args), { delayMs, repeats });
  const clear = (timeout?: Timeout) => timeout?.cancel();
  Date.now = () => START_MS + Math.floor(scheduler.nowMs) + (Process.running?.host.clockOffsetMs ?? 0);
  performance.now = () => scheduler.nowMs - (Process.running?.startedMs ?? 0);
  Object.assign(Deno, { unrefTimer() {} });
  Object.assign(globalThis, {
    setTimeout: timer(false),
    setInterval: timer(true),
    clearTimeout: clear,
    clearInterval: clear,
    Date: new Proxy(Date, {
      construct: (real, args, target) =>
        Reflect.construct(real, args.length > 0 ? args : [Date.now()], target),
    }),
  });
}
