import assert from "node:assert/strict";
import type { Outcome } from "../support/live_agent.ts";

/**
 * Asserts that a command failed with this exit code and one line of error output, and printed nothing else.
 */
export function assertRefused(outcome: Outcome, expected: { code: number; message: RegExp }): void {
  assert.equal(outcome.code, expected.code, outcome.err + outcome.out);
  assert.equal(outcome.out, "");
  assert.match(outcome.err, expected.message);
  assert.match(outcome.err, /^hypercore: [^\n]+\n$/, "one line");
}
