/** Milliseconds, or a function that is asked after each run. */
type Interval = number | ((last: { hasFailed: boolean }) => number);

export type RepeatOptions =
  & ({
    /**
     * Runs at each multiple of this interval on the process's monotonic clock, and skips missed ticks. Waking
     * the thread costs more than most polls, so loops share their wake-ups. Use a multiple of 250 ms.
     */
    everyMs: Interval;
  } | {
    /** Pauses for this long after each run. For work that relies on the time between two runs. */
    pauseMs: Interval;
  })
  & {
    /** Whether the first run begins at once, before `repeat` returns. */
    startsNow?: boolean;
    /** Called with the error of a run, unless the loop has stopped. By default, the error ends the process. */
    onError?: (error: unknown) => void;
    /** Stops the loop. */
    signal?: AbortSignal;
  };

export interface Run {
  /** Aborts when the loop stops. */
  signal: AbortSignal;
  /** How much later than planned the run has begun, in milliseconds. */
  lateMs: number;
}

/** A periodic job. Disposal stops the loop, and does not wait for a run in progress. */
export interface Loop extends Disposable {
  /** Resolves once the loop has stopped and its last run has ended. */
  readonly ended: Promise<void>;
  /** Stops the loop, and waits for a run in progress. */
  stop(): Promise<void>;
  /** Ends the current pause, or skips the pause after the run in progress. */
  wake(): void;
}

/** Runs `work` again and again until the loop is stopped. Runs never overlap, and a failed run does not end the loop. */
export function repeat(work: (run: Run) => unknown, options: RepeatOptions): Loop {
  const { startsNow, onError = reportError, signal: outer } = options;
  const stopping = new AbortController();
  const { signal } = stopping;
  const { promise: ended, resolve: end } = Promise.withResolvers<void>();
  /** Undefined during a run. */
  let timer: ReturnType<typeof setTimeout> | undefined;
  let isWoken = false;

  const run = async (lateMs = 0) => {
    if (signal.aborted) return end();
    [timer, isWoken] = [undefined, false];
    let hasFailed = false;
    try {
      await work({ signal, lateMs });
    } catch (error) {
      hasFailed = true;
      if (!signal.aborted) onError(error);
    }
    pause(hasFailed);
  };
  const pause = (hasFailed: boolean) => {
    if (signal.aborted) return end();
    if (isWoken) return queueMicrotask(run);
    const interval = "everyMs" in options ? options.everyMs : options.pauseMs;
    const ms = typeof interval === "number" ? interval : interval({ hasFailed });
    const nowMs = performance.now();
    const delayMs = "everyMs" in options ? untilTickMs(ms, nowMs) : ms;
    timer = setTimeout(() => run(Math.max(0, performance.now() - nowMs - delayMs)), delayMs);
  };
  const wake = () => {
    isWoken = true;
    if (timer === undefined) return;
    clearTimeout(timer);
    timer = undefined;
    pause(false);
  };
  const dispose = () => {
    outer?.removeEventListener("abort", dispose);
    stopping.abort(outer?.reason);
    wake();
  };

  if (outer?.aborted) dispose();
  else outer?.addEventListener("abort", dispose);
  if (startsNow) void run();
  else pause(false);
  return { ended, wake, stop: () => (dispose(), ended), [Symbol.dispose]: dispose };
}

/**
 * How much too early a timer may fire, in milliseconds. Within this margin, a tick counts as having passed,
 * so that it does not fire twice.
 */
const EARLY_MS = 2;

/** Returns the time until the next multiple of `intervalMs`, in whole milliseconds. */
export function untilTickMs(intervalMs: number, nowMs = performance.now()): number {
  return intervalMs + EARLY_MS - (Math.floor(nowMs) + EARLY_MS) % intervalMs;
}
