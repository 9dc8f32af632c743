/** Assertions for tests whose failure would otherwise be a hang, which names no cause and ends the whole file. */

import assert from "node:assert/strict";
import { runInNewContext } from "node:vm";
import { DEADLINE_MS, until } from "./until.ts";

/** Asserts that a promise settles before the deadline of `until`, and returns its value. */
export async function assertSettles<T>(promise: Promise<T>, what: string): Promise<T> {
  let isSettled = false;
  Promise.allSettled([promise]).then(() => isSettled = true);
  await until(what, () => isSettled);
  return await promise;
}

/**
 * Asserts that synchronous work ends before the deadline of `until`, and returns its result. This does not measure speed:
 * choose an input for which the right algorithm needs milliseconds, and a wrong one an hour or more.
 */
export function assertEnds<T>(work: () => T, what: string): T {
  try {
    return runInNewContext("work()", { work }, { timeout: DEADLINE_MS });
  } catch (error) {
    assert.doesNotMatch(String(error), /Script execution timed out/, `not within ${DEADLINE_MS} ms: ${what}`);
    throw error;
  }
}
