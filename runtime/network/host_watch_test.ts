import assert from "node:assert/strict";
import { BLIND_CHECK_MS, CheckSchedule, IDLE_CHECK_MS, MAX_PAUSE_MS } from "./host_watch.ts";

Deno.test("firewall rules are checked immediately after a change, otherwise rarely", () => {
  const schedule = new CheckSchedule(0, IDLE_CHECK_MS);
  assert.equal(schedule.isDue(IDLE_CHECK_MS - 1), false);
  schedule.changed(10);
  assert.equal(schedule.isDue(10), true);
  schedule.checked(20, "restored");
  assert.equal(schedule.isDue(IDLE_CHECK_MS), false);
  assert.equal(schedule.isDue(20 + IDLE_CHECK_MS), true);
});

Deno.test("a program that keeps removing the rules is answered with backoff", () => {
  const schedule = new CheckSchedule(0, BLIND_CHECK_MS);
  let restorations = 0;
  let nowMs = 0;
  for (; nowMs < 600_000; nowMs += 100) {
    schedule.changed(nowMs);
    if (!schedule.isDue(nowMs)) continue;
    schedule.checked(nowMs, "restored");
    restorations++;
  }
  assert.ok(restorations < 10 + 600_000 / MAX_PAUSE_MS, `${restorations}`);
  nowMs += 4 * MAX_PAUSE_MS;
  schedule.checked(nowMs, "restored");
  schedule.changed(nowMs + 1_000);
  assert.equal(schedule.isDue(nowMs + 1_000), true);
});

Deno.test("frequent firewall reloads are each handled immediately", () => {
  const schedule = new CheckSchedule(0, IDLE_CHECK_MS);
  for (let nowMs = 0; nowMs < 60_000; nowMs += 3_000) {
    schedule.changed(nowMs);
    assert.equal(schedule.isDue(nowMs), true);
    schedule.checked(nowMs, "restored");
  }
});

Deno.test("restoring rules is retried with backoff", () => {
  const schedule = new CheckSchedule(0, IDLE_CHECK_MS);
  const triesMs: number[] = [];
  for (let nowMs = IDLE_CHECK_MS; triesMs.length < 5; nowMs += 100) {
    if (!schedule.isDue(nowMs)) continue;
    triesMs.push(nowMs - IDLE_CHECK_MS);
    schedule.checked(nowMs, "failed");
  }
  assert.deepEqual(triesMs, [0, 500, 1_500, 3_500, 7_500]);
});
