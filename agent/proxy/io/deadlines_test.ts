import assert from "node:assert/strict";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { Deadlines } from "./deadlines.ts";

Deno.test("deadlines expire with time, but not while the event loop is blocked", () => {
  let nowMs = 0, passed = 0;
  const deadlines = new Deadlines({ sweepMs: 10, now: () => nowMs });
  deadlines.stop(); // the test calls sweep() itself
  const sweepAfter = (ms: number) => {
    nowMs += ms;
    deadlines.sweep();
  };
  const watched = { deadlineMs: deadlines.nowMs + 50, onDeadline: () => passed++ };
  deadlines.add(watched);
  sweepAfter(60_000);
  assert.equal(passed, 0);
  for (let sweeps = 0; sweeps < 3; sweeps++) sweepAfter(10);
  assert.equal(passed, 0);
  sweepAfter(10);
  assert.equal(passed, 1);
  watched.deadlineMs = deadlines.nowMs + 50;
  for (let sweeps = 0; sweeps < 6; sweeps++) sweepAfter(10);
  assert.equal(passed, 2);
});

Deno.test("nothing is swept while nothing is watched, and the clock catches up afterwards", async () => {
  using time = new FakeTime();
  let readings = 0, passed = 0;
  const deadlines = new Deadlines({ sweepMs: 10, now: () => (readings++, time.nowMs) });
  for (let round = 1; round <= 2; round++) {
    const before = readings;
    await time.tick(60_000);
    assert.equal(readings, before);
    assert.equal(deadlines.nowMs, time.nowMs + 10);
    const watched = {
      deadlineMs: deadlines.nowMs + 50,
      onDeadline: () => (passed++, deadlines.remove(watched)),
    };
    deadlines.add(watched);
    await time.tick(50);
    assert.equal(passed, round - 1);
    await time.tick(10);
    assert.equal(passed, round);
  }
});
