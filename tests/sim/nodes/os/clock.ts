// The fakes of a machine import it, and it tries the global timers when it loads.
import "@sinonjs/fake-timers";
import { Process, scheduler } from "./scheduler.ts";

/** The date at which each simulation begins, milliseconds since the epoch. */
const START_MS = Date.UTC(2030, 0, 1);

/** Shortest delay of a timer that notices a leap, milliseconds. Shorter ones are heartbeats and timeouts, which must not all expire. */
const SLOW_MS = 60_000;

/** The pending timers of at least {@linkcode SLOW_MS}. */
const slowTimers = new Set<Timeout>();

/** Advances the system clocks and the monotonic clocks of all machines at once. Each slow timer that becomes due fires once. */
export function leap(ms: number): void {
  scheduler.skippedMs += ms;
  for (const timer of [...slowTimers]) timer.skip(ms);
}

/** What `setTimeout` and `setInterval` return. */
class Timeout {
  readonly #owner = Process.current;
  readonly #fire: () => void;
  readonly #isSlow: boolean;
  #dueMs = 0;
  #cancelEvent = () => {};

  constructor(callback: () => void, { delayMs = 0, repeats = false }) {
    const wholeMs = Math.max(1, Math.ceil(delayMs) || 0);
    this.#isSlow = wholeMs >= SLOW_MS;
    this.#fire = () => {
      slowTimers.delete(this);
      if (repeats) this.#set(wholeMs);
      callback();
    };
    this.#set(wholeMs);
  }

  cancel(): void {
    slowTimers.delete(this);
    this.#cancelEvent();
  }

  /** Shortens the remaining delay. */
  skip(ms: number): void {
    this.cancel();
    if (this.#owner.isAlive) this.#set(Math.max(0, this.#dueMs - scheduler.nowMs - ms));
  }

  #set(delayMs: number): void {
    this.#dueMs = scheduler.nowMs + delayMs;
    this.#cancelEvent = this.#owner.after(delayMs, this.#fire);
    if (this.#isSlow) slowTimers.add(this);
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
  Date.now = () => START_MS + Math.floor(scheduler.clockMs) + (Process.running?.host.clockOffsetMs ?? 0);
  performance.now = () => scheduler.clockMs - (Process.running?.startedMs ?? 0);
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
