/**
 * Granularity with which the reply timeout is counted, in milliseconds. A stall of the main thread counts as
 * one step, however long it lasts.
 */
const STEP_MS = 1_000;

/** The time limit for a thread or process to reply to a call. */
export interface ReplyTimeout {
  timeoutMs: number;
  /**
   * Returns the total time for which the thread or process that must reply has waited for a CPU, in
   * milliseconds. This time does not count towards the timeout. Restarting a thread or process that is only
   * short of CPU would not help, and would add load.
   */
  starvedMs?(): number;
}

/**
 * Calls `onTimeout` after `timeoutMs`, not counting the time in which this thread had to wait for a CPU.
 * Returns a function that cancels the timeout.
 */
export function setReplyTimeout(
  onTimeout: () => void,
  { timeoutMs, starvedMs = () => 0 }: ReplyTimeout,
): () => void {
  let passedMs = 0;
  let firstStarvedMs: number | undefined;
  const timer = setInterval(() => {
    passedMs += STEP_MS;
    // Time that this thread spends waiting for a CPU does not count toward the timeout. Start measuring that
    // time only at the timer's first tick, because most replies arrive before then.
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

/**
 * Returns a function that reports the longest time that any single thread of a process has waited for a CPU
 * since this call, in milliseconds. The maximum is used because the sum over all threads could grow faster
 * than real time, and so prevent a timeout.
 */
export function watchStarvation(tasksDir = "/proc/self/task"): () => number {
  const before = new Map(threadsIn(tasksDir).map((thread) => [thread, starvedMsOf(thread)]));
  return () => Math.max(0, ...threadsIn(tasksDir).map((each) => starvedMsOf(each) - (before.get(each) ?? 0)));
}

function threadsIn(tasksDir: string): string[] {
  try {
    return Array.from(Deno.readDirSync(tasksDir), ({ name }) => `${tasksDir}/${name}`);
  } catch {
    return [];
  }
}
