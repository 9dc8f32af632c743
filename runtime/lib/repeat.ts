import { sleep } from "./async.ts";
import { untilTickMs } from "./ticks.ts";

export interface RepeatOptions {
  /** Pause between the end of one run and the start of the next, in milliseconds. A function is asked after each run. */
  everyMs: number | ((last: { hasFailed: boolean }) => number);
  /** Whether a pause ends at the next multiple of `everyMs`, so that loops share their wake-ups; see ticks.ts. */
  isAligned?: boolean;
  /** Whether a pause precedes the first run. */
  waitsFirst?: boolean;
  /** Called with the error of a run, unless the loop is stopping. Must not throw. */
  onError?: (error: unknown) => void;
  signal: AbortSignal;
}

/**
 * Runs `work` again and again until `signal` aborts. Runs never overlap. Resolves once the last run has ended.
 * With `onError`, a failed run does not end the loop. Without it, the loop ends and rejects with the error.
 */
export async function repeat(work: () => unknown, options: RepeatOptions): Promise<void> {
  const { everyMs, isAligned, waitsFirst, onError, signal } = options;
  const pause = (hasFailed: boolean) => {
    const ms = typeof everyMs === "number" ? everyMs : everyMs({ hasFailed });
    return sleep(isAligned ? untilTickMs(ms) : ms, signal).catch(() => {}); // An abort ends the loop.
  };
  if (waitsFirst) await pause(false);
  while (!signal.aborted) {
    let hasFailed = false;
    try {
      await work();
    } catch (error) {
      if (onError === undefined) throw error;
      hasFailed = true;
      if (!signal.aborted) onError(error);
    }
    await pause(hasFailed);
  }
}
