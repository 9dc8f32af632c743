import { setImmediate } from "node:timers/promises";

/**
 * Replaces the global `setTimeout` and `performance.now` until it is disposed. Time starts at 0 and advances only with `tick`.
 * Unlike with `mock.timers` of `node:test`, it jumps: a long tick looks like a stall of the process.
 */
export class FakeTime implements Disposable {
  nowMs = 0;
  readonly #timers = new Set<{ dueMs: number; run: () => void }>();
  readonly #real = { setTimeout, clearTimeout };

  constructor() {
    const { clearTimeout } = this.#real;
    performance.now = () => this.nowMs;
    Object.assign(globalThis, {
      setTimeout: (run: () => void, delayMs = 0) => {
        const timer = { dueMs: this.nowMs + delayMs, run };
        this.#timers.add(timer);
        return timer;
      },
      clearTimeout: (timer: never) => this.#timers.delete(timer) || clearTimeout(timer),
    });
  }

  /** Advances the time by `ms` milliseconds, and resolves once the due timers and the promises that they settle have run. */
  async tick(ms: number): Promise<void> {
    this.nowMs += ms;
    const due = [...this.#timers].filter(({ dueMs }) => dueMs <= this.nowMs).sort((a, b) =>
      a.dueMs - b.dueMs
    );
    for (const timer of due) if (this.#timers.delete(timer)) timer.run();
    await setImmediate();
  }

  [Symbol.dispose](): void {
    Object.assign(globalThis, this.#real);
    Reflect.deleteProperty(performance, "now");
  }
}
