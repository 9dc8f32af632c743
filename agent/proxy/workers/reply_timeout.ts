/** Step in which the timeout is counted, milliseconds. A stall of the main thread counts as one step, however long it is. */
const STEP_MS = 1_000;

/**
 * Calls `onTimeout` once a worker has had `timeoutMs` to reply. Time in which it waits for a CPU does not count: a new worker would
 * wait too, and its start adds load. `starvedMs` returns the total of that time. Returns a function that cancels the timeout.
 */
export function setReplyTimeout(
  onTimeout: () => void,
  { timeoutMs, starvedMs }: { timeoutMs: number; starvedMs: () => number },
): () => void {
  let passedMs = 0, firstStarvedMs: number | undefined;
  const timer = setInterval(() => {
    passedMs += STEP_MS;
    // Most replies arrive before the first step, and cost no reading.
    firstStarvedMs ??= starvedMs();
    if (passedMs < timeoutMs || passedMs - (starvedMs() - firstStarvedMs) < timeoutMs) return;
    clearInterval(timer);
    onTimeout();
  }, STEP_MS);
  return () => clearInterval(timer);
}

/** Returns the calling thread's directory below /proc; undefined if there is none. */
export function ownThread(): string | undefined {
  try {
    return `/proc/${Deno.readLinkSync("/proc/thread-self")}`;
  } catch {
    return undefined;
  }
}

/**
 * Returns the time for which a thread has waited for a CPU, in milliseconds; 0 if that is unknown. See the kernel's
 * Documentation/scheduler/sched-stats.rst.
 */
export function starvedMsOf(thread: string | undefined): number {
  try {
    return thread === undefined
      ? 0
      : Number(Deno.readTextFileSync(`${thread}/schedstat`).split(" ")[1]) / 1e6;
  } catch {
    return 0;
  }
}

/** Returns the sum of {@linkcode starvedMsOf} for all threads of this process; 0 if that is unknown. */
export function starvedMsOfAll(): number {
  try {
    const threads = [...Deno.readDirSync("/proc/self/task")];
    return threads.reduce((sum, { name }) => sum + starvedMsOf(`/proc/self/task/${name}`), 0);
  } catch {
    return 0;
  }
}
