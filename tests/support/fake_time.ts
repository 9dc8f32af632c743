import { setImmediate, setTimeout as realSleep } from "node:timers/promises";
import FakeTimers from "@sinonjs/fake-timers";

/**
 * Replaces the process's timeouts, intervals, `Date` and `performance.now` until it is disposed. `performance.now` starts at 0, and
 * `Date` at the real time. `setImmediate`, `AbortSignal.timeout` and named imports from `node:timers/promises` stay real, which
 * is why the product waits with `sleep` and `AbortScope` of runtime/lib/async.ts.
 */
export class FakeTime implements Disposable {
  readonly #clock = FakeTimers.install({
    now: Date.now(),
    toFake: ["setTimeout", "clearTimeout", "setInterval", "clearInterval", "Date", "performance"],
    shouldClearNativeTimers: true,
  });

  /** Milliseconds since the start. */
  get nowMs(): number {
    return performance.now();
  }

  /** Lets `ms` milliseconds pass. Each timer runs at its time, and the promises that it settles run before the next one. */
  async tick(ms: number): Promise<void> {
    await this.#clock.tickAsync(ms);
  }

  /**
   * Lets time pass in steps of `stepMs` until `work` has settled, and returns its result. The process reads its sockets before each
   * step, so an exchange on loopback takes a few steps however busy the machine is. That does not hold for files, Web Crypto and
   * other processes: wait for those while the time stands still.
   */
  async run<T>(work: Promise<T>, { stepMs = 100 } = {}): Promise<T> {
    const settled = Promise.allSettled([work]);
    while (!await Promise.race([settled, realSleep(1)])) await this.tick(stepMs);
    return await work;
  }

  /** Skips `ms` milliseconds, as if the process had been stopped: the timers that are due run late, at the end. */
  async stall(ms: number): Promise<void> {
    this.#clock.jump(ms);
    await setImmediate();
  }

  [Symbol.dispose](): void {
    this.#clock.uninstall();
  }
}
