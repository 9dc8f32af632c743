import { setTimeout as delay } from "node:timers/promises";

/** Durations in milliseconds, by side and step, such as `docker create`. */
export type Times = Record<string, number[]>;

/** The steps of one side's turn, in their order. */
export type Steps = Record<string, () => Promise<unknown>>;

/** Times the steps of several sides, which take turns. */
export class Turns {
  readonly times: Times = {};

  /** `pauseMs` is the pause after each side's turn. */
  constructor(readonly options: { count: number; pauseMs: number }) {}

  /** Takes `count` turns, after one that warms up. */
  async take(sides: Record<string, () => Steps>, count = this.options.count): Promise<void> {
    for (let turn = 0; turn <= count; turn++) {
      for (const [side, steps] of Object.entries(sides)) {
        for (const [step, run] of Object.entries(steps())) {
          await (turn === 0 ? run() : this.time(`${side} ${step}`, run));
        }
        await delay(this.options.pauseMs);
      }
    }
  }

  async time(key: string, run: () => Promise<unknown>): Promise<void> {
    const beganMs = performance.now();
    await run();
    (this.times[key] ??= []).push(performance.now() - beganMs);
  }
}

export function expect(isRight: boolean): void {
  if (!isRight) throw new Error("Cannot measure the step: its result is wrong");
}
