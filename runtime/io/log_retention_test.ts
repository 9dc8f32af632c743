import assert from "node:assert/strict";
import {
  ENDED_LOG_MS,
  logBudget,
  MAX_ENDED_LOG_BYTES,
  MAX_ENDED_LOGS,
  planRetention,
  REPLICA_LOG_MS,
  type RetainedLog,
} from "./log_retention.ts";

const MIB = 1 << 20;
const NOW_MS = 2 * REPLICA_LOG_MS;
const LIMITS = { nowMs: NOW_MS, maxBytes: MAX_ENDED_LOG_BYTES, maxLogs: MAX_ENDED_LOGS };

const log = (name: string, ageMs: number, bytes = 4_096) => ({ name, removedMs: NOW_MS - ageMs, bytes });
const many = (count: number, make: (index: number) => RetainedLog) =>
  Array.from({ length: count }, (_, i) => make(i));

/** Returns what remains of the logs. */
function retained(logs: readonly RetainedLog[]): RetainedLog[] {
  const plan = planRetention(logs, LIMITS);
  return logs.map((each) => ({ ...each, bytes: plan.get(each) ?? each.bytes })).filter(({ bytes }) =>
    bytes > 0
  );
}

Deno.test("the log of a replica is kept for a week, that of another workload for a day", () => {
  const young = [log("shop/web.1", REPLICA_LOG_MS), log("job", ENDED_LOG_MS), log("", 0)];
  assert.deepEqual(
    retained([...young, log("shop/web.1", REPLICA_LOG_MS + 1), log("job", ENDED_LOG_MS + 1)]),
    young,
  );
});

Deno.test("a crash loop pushes out only the oldest logs of its own service", () => {
  const others = [log("blog/web.1", 9e6), log("shop/db.1", 9e6), log("job", 9e6)];
  const loop = many(2 * MAX_ENDED_LOGS, (i) => log(`shop/web.${i % 3 + 1}`, i));
  assert.deepEqual(retained([...others, ...loop]), [...others, ...loop.slice(0, MAX_ENDED_LOGS - 3)]);
});

Deno.test("a chatty service loses its oldest lines, and others lose none", () => {
  const others = [log("blog/web.1", 9e6, 40 * MIB), log("shop/db.1", 9e6, 16 * MIB)];
  const chatty = many(20, (i) => log("shop/web.1", i, 48 * MIB));
  const expected = [...others, ...chatty.slice(0, 4), { ...chatty[4], bytes: 8 * MIB }];
  assert.deepEqual(retained([...others, ...chatty]), expected);
});

Deno.test("many services or sandboxes get no more than one application", () => {
  const blog = log("blog/web.1", 9e6, 80 * MIB);
  const crowd = [
    ...many(50, (i) => log(`shop/s${i}.1`, i, 48 * MIB)),
    ...many(9_000, (i) => log(`box-${i}`, i, MIB)),
  ];
  const kept = retained([blog, ...crowd]);
  assert.deepEqual(kept[0], blog);
  assert.ok(kept.reduce((sum, { bytes }) => sum + bytes, 0) <= MAX_ENDED_LOG_BYTES);
  assert.equal(kept.filter(({ name }) => name.startsWith("shop/")).length, 50);
});

Deno.test("kept logs get less space on a disk that is nearly full", () => {
  assert.deepEqual([1e12, 400 * MIB, 0].map(logBudget), [MAX_ENDED_LOG_BYTES, 100 * MIB, 16 * MIB]);
});
