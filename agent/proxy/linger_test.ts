import assert from "node:assert/strict";
import { Deadlines } from "./io/deadlines.ts";
import { DEFAULT_LIMITS } from "./limits.ts";
import { lingerBound } from "./linger.ts";

Deno.test("rule 8: input after an early response is bounded in pause, time and bytes", () => {
  let nowMs = 0;
  const limits = DEFAULT_LIMITS;
  const deadlines = new Deadlines({ sweepMs: 1_000, now: () => nowMs });
  try {
    const owner = { deadlineMs: 0 };
    const goesOn = lingerBound({ deadlines, limits }, owner);
    assert.equal(goesOn(limits.lingerBytes - 1), true);
    assert.equal(goesOn(limits.lingerBytes), false);
    for (let second = 1; second <= 30; second++) {
      assert.equal(goesOn(second), true);
      assert.equal(owner.deadlineMs, deadlines.nowMs + limits.lingerTimeoutMs);
      nowMs += 1_000;
      deadlines.sweep();
    }
    assert.equal(goesOn(0), false);
  } finally {
    deadlines.stop();
  }
});
