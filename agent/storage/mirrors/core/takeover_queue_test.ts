import assert from "node:assert/strict";
import { LINGER_MS, MAX_PAUSE_MS, MAX_TAKEOVERS, TakeoverQueue, TURN_MS } from "./takeover_queue.ts";

function scene() {
  const queue = new TakeoverQueue();
  const add = (group: string, { dependencies = 0, nowMs = 0 } = {}) => {
    const takeover = { group, dependencies };
    queue.add(takeover, nowMs);
    return takeover;
  };
  return { queue, add };
}

Deno.test("a node takes over a few groups at once, dependencies first", () => {
  const { queue, add } = scene();
  const first = Array.from({ length: MAX_TAKEOVERS }, (_, i) => add(`g${i}`));
  assert(first.every((each) => queue.tryBegin(each, 0)));
  const web = add("web", { dependencies: 1 }), db = add("db");
  assert(!queue.tryBegin(db, 1));
  queue.end(first[0], { isMounted: true, nowMs: 1 });
  assert.deepEqual([web, db, web].map((each) => queue.tryBegin(each, 1)), [false, true, false]);
  assert(queue.tryBegin(web, TURN_MS), "takeovers that hang do not hold it up");
});

Deno.test("a second attempt for a group waits for the first, and holds up no other group", () => {
  const { queue, add } = scene();
  const [first, second, canceled, other] = ["a", "a", "b", "c"].map((group) => add(group));
  queue.end(canceled, { isMounted: false, nowMs: 0 });
  assert.deepEqual([first, second, other].map((each) => queue.tryBegin(each, 0)), [true, false, true]);
  assert(!queue.tryBegin(second, 2 * TURN_MS));
  queue.end(first, { isMounted: false, nowMs: 2 * TURN_MS });
  assert(queue.tryBegin(second, 2 * TURN_MS));
});

Deno.test("repairs give way to takeovers, but not for ever", () => {
  const { queue, add } = scene();
  queue.end(add("refused"), { isMounted: false, nowMs: 0 });
  assert(!queue.pausesRepairs(0));
  queue.end(add("mounted"), { isMounted: true, nowMs: 0 });
  assert.deepEqual([LINGER_MS - 1, LINGER_MS].map((ms) => queue.pausesRepairs(ms)), [true, false]);
  add("hanging", { nowMs: 1 });
  assert.deepEqual([MAX_PAUSE_MS - 1, MAX_PAUSE_MS].map((ms) => queue.pausesRepairs(ms)), [true, false]);
});
