/** Least change of the system clock against the monotonic one that counts as a step, milliseconds. */
const MIN_STEP_MS = 1_000;

/** The system clock, which tells when it has been set, so that no duration includes the step. */
export class HistoryClock {
  readonly #onStep: (stepMs: number) => void;
  #offsetMs = Date.now() - performance.now();

  /** `stepMs` is negative if the clock was set back. */
  constructor(onStep: (stepMs: number) => void) {
    this.#onStep = onStep;
  }

  /** Returns milliseconds since the epoch. If the clock was set since the previous call, it first calls `onStep`. */
  readonly nowMs = (): number => {
    const nowMs = Date.now();
    const stepMs = Math.round(nowMs - performance.now() - this.#offsetMs);
    this.#offsetMs += stepMs;
    if (Math.abs(stepMs) >= MIN_STEP_MS) this.#onStep(stepMs);
    return nowMs;
  };
}
