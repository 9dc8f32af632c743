/**
 * Aligned timers for polling loops that run for the agent's whole lifetime. Waking the thread costs more than
 * most of these polls. So each timer fires at multiples of its interval on the process's monotonic clock, and
 * the timers share wake-ups. Use intervals that are multiples of 250 ms.
 *
 * @module
 */
import { sleep } from "./async.ts";

/**
 * How much too early a timer may fire, in milliseconds. Within this margin, a tick counts as having passed,
 * so that it does not fire twice.
 */
const EARLY_MS = 2;

/** Returns the time until the next multiple of `intervalMs`, in whole milliseconds. */
export function untilTickMs(intervalMs: number, nowMs = performance.now()): number {
  return intervalMs + EARLY_MS - (Math.floor(nowMs) + EARLY_MS) % intervalMs;
}

/**
 * Waits for the next multiple of `intervalMs`, and returns true. Returns false immediately if `signal`
 * aborts.
 */
export function nextTick(intervalMs: number, signal: AbortSignal): Promise<boolean> {
  return sleep(untilTickMs(intervalMs), signal).then(() => true, () => false);
}

/**
 * Calls `poll` at each multiple of `intervalMs` until disposal, and passes how late the call is, in
 * milliseconds. Missed ticks are skipped.
 */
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
