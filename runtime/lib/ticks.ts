/**
 * Timers for polls that run as long as the agent does. Waking the thread costs more than most of these polls, so they are due at the
 * multiples of their intervals on the process's monotonic clock, and share wake-ups. Use multiples of 250 ms.
 *
 * @module
 */
import { sleep } from "./async.ts";

/** Time by which a timer may fire early, milliseconds. Its tick must not count as the next one then. */
const EARLY_MS = 2;

/** Returns the time until the next multiple of `intervalMs`, in whole milliseconds. */
export function untilTickMs(intervalMs: number, nowMs = performance.now()): number {
  return intervalMs + EARLY_MS - (Math.floor(nowMs) + EARLY_MS) % intervalMs;
}

/** Waits for the next multiple of `intervalMs`. Returns false, at once, if `signal` aborts. */
export function nextTick(intervalMs: number, signal: AbortSignal): Promise<boolean> {
  return sleep(untilTickMs(intervalMs), signal).then(() => true, () => false);
}

/** Calls `poll` at each multiple of `intervalMs` until disposal, with the milliseconds by which it is late. Missed ticks are skipped. */
export function everyTick(intervalMs: number, poll: (lateMs: number) => void): Disposable {
  let timer: ReturnType<typeof setTimeout>;
  const arm = () => {
    const nowMs = performance.now();
    const delayMs = untilTickMs(intervalMs, nowMs);
    timer = setTimeout(() => {
      arm();
      poll(Math.max(0, performance.now() - nowMs - delayMs));
    }, delayMs);
  };
  arm();
  return { [Symbol.dispose]: () => clearTimeout(timer) };
}
