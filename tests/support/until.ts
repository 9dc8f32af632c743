import { setTimeout } from "node:timers/promises";
import { backoffMs } from "../../runtime/lib/backoff.ts";

/** Time within which a condition must hold, long enough for a busy and slow machine, milliseconds. */
export const DEADLINE_MS = 180_000;

/** The real clock, also while a test has a `FakeTime`. */
const realNowMs = performance.now.bind(performance);

const BACKOFF = { firstMs: 2, maxMs: 100, factor: 1.5 };
const MAX_SLOW_PAUSE_MS = 1_000;
/** Wait after which the pauses grow further, milliseconds, and their share of the time since then. */
const [LONG_WAIT_MS, LONG_WAIT_SHARE] = [5_000, 1 / 4];

/**
 * Waits until `check` returns a truthy value, and returns that. Throws an Error after the deadline; `what`
 * names the condition in it. Pauses at least as long as a check takes, so that slow ones leave CPU time to what they wait
 * for. Backs off during long waits, such as for a lease or a failure detection, unless `isUrgent` is set because the caller must
 * react at once. A `FakeTime` stands still meanwhile.
 */
export async function until<T>(
  what: string | (() => string),
  check: () => T | Promise<T>,
  deadlineMs = DEADLINE_MS,
  { isUrgent = false } = {},
): Promise<NonNullable<T>> {
  const beganMs = realNowMs();
  for (let retries = 0;; retries++) {
    const startMs = realNowMs();
    const value = await check();
    if (value) return value;
    const nowMs = realNowMs();
    if (nowMs - beganMs > deadlineMs) {
      throw new Error(`not within ${deadlineMs} ms: ${typeof what === "string" ? what : what()}`);
    }
    const longWaitMs = isUrgent ? 0 : (nowMs - beganMs - LONG_WAIT_MS) * LONG_WAIT_SHARE;
    const slowMs = Math.min(Math.max(nowMs - startMs, longWaitMs), MAX_SLOW_PAUSE_MS);
    await setTimeout(Math.max(backoffMs(retries, BACKOFF), slowMs));
  }
}
