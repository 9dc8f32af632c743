/**
 * Smallest jump of the system clock, relative to the monotonic clock, that counts as a clock step, in
 * milliseconds.
 */
const MIN_STEP_MS = 1_000;

/** A system clock that detects when it has been set, so that callers can exclude the jump from durations. */
export class HistoryClock {
  readonly #onStep: (stepMs: number) => void;
  #offsetMs = Date.now() - performance.now();

  /** `onStep` receives the size of each jump in milliseconds, which is negative if the clock was set back. */
  constructor(onStep: (stepMs: number) => void) {
    this.#onStep = onStep;
  }

  /**
   * Returns the time in milliseconds since the Unix epoch. Calls `onStep` first if the clock was set since
   * the previous call.
   */
  readonly nowMs = (): number => {
    const nowMs = Date.now();
    const stepMs = Math.round(nowMs - performance.now() - this.#offsetMs);
    this.#offsetMs += stepMs;
    if (Math.abs(stepMs) >= MIN_STEP_MS) this.#onStep(stepMs);
    return nowMs;
  };
}
