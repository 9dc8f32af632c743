import { mock } from "node:test";
import { setImmediate } from "node:timers/promises";

/** Replaces `setTimeout` and `performance.now` until it is disposed. Time starts at 0 and advances only with `tick`. */
export class FakeTime implements Disposable {
  nowMs = 0;

  constructor() {
    mock.timers.enable({ apis: ["setTimeout"] });
    mock.method(performance, "now", () => this.nowMs);
  }

  /** Advances the time by `ms` milliseconds, and resolves once the due timers and the promises that they settle have run. */
  async tick(ms: number): Promise<void> {
    this.nowMs += ms;
    mock.timers.tick(ms);
    await setImmediate();
  }

  [Symbol.dispose](): void {
    mock.timers.reset();
    mock.restoreAll();
  }
}
