import { repeat } from "../lib/repeat.ts";

/**
 * Interval between samples of the event loop's lag, in milliseconds. Each sample wakes the thread, so 50 per
 * second would take most of an idle agent's CPU time.
 */
const SAMPLE_MS = 500;
/** Maximum number of measurements of the event loop's lag that are kept. A new one replaces the oldest. */
export const MAX_LAG_SAMPLES = 1_200;

/**
 * Measures how late this thread's timers fire, until disposal.
 *
 * In Deno 2.9.11, `monitorEventLoopDelay` of node:perf_hooks reports microseconds even if the thread is blocked for a second. Remove
 * when tools/upstream-bugs/deno-event-loop-delay-blind.sh fails.
 */
export class EventLoopLag implements Disposable {
  readonly #ticks = repeat(({ lateMs }) => this.record(lateMs), { everyMs: SAMPLE_MS });
  readonly #lagsMs: number[] = [];

  /** Records one sample: how late the timer fired, in milliseconds. */
  record(lagMs: number): void {
    if (this.#lagsMs.push(lagMs) > MAX_LAG_SAMPLES) this.#lagsMs.shift();
  }

  /**
   * Returns the given quantiles (0 to 1) of the event loop's lag since the previous call, in milliseconds.
   * They are 0 if there are no samples.
   */
  take(quantiles: readonly number[]): number[] {
    const sorted = this.#lagsMs.splice(0).sort((a, b) => a - b);
    return quantiles.map((share) => sorted[Math.ceil(share * sorted.length) - 1] ?? 0);
  }

  [Symbol.dispose](): void {
    this.#ticks[Symbol.dispose]();
  }
}
