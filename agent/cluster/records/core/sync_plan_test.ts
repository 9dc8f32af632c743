import assert from "node:assert/strict";
import { seededRandom } from "../../../../gossip/random.ts";
import {
  MAX_DIFFERING,
  MAX_FORMER_DIGESTS,
  MAX_PULLS,
  PULL_ATTEMPTS,
  PULL_SPREAD_MAX_MS,
  SLOW_PULL_MS,
} from "./limits.ts";
import { SyncPlan } from "./sync_plan.ts";

const alone = { nowMs: 0, nodes: 0 };

Deno.test("records are fetched from one member at a time, others are asked only if it is slow", () => {
  const plan = new SyncPlan(seededRandom(1));
  for (let i = 0; i < 10; i++) plan.differs(`n${i}`, 7n, alone);
  assert.deepEqual(plan.due(0, 1n), ["n0"]);
  assert.deepEqual(plan.due(SLOW_PULL_MS - 1, 1n), []);
  assert.equal(plan.nextMs(0), SLOW_PULL_MS);
  for (let i = 1; i < MAX_PULLS; i++) assert.deepEqual(plan.due(i * SLOW_PULL_MS, 1n), [`n${i}`]);
  assert.deepEqual(plan.due(60_000, 1n), []);
  assert.equal(plan.nextMs(60_000), Infinity);
  plan.done("n0", { digest: 7n, nowMs: 60_000 });
  // The fetched records are those that all others announced.
  assert.deepEqual(plan.due(60_000, 7n), []);
  assert.equal(plan.nextMs(60_000), Infinity);
});

Deno.test("a member that lacks records is not asked again until its digest changes", () => {
  const plan = new SyncPlan(seededRandom(1));
  plan.differs("a", 7n, alone);
  assert.deepEqual(plan.due(0, 1n), ["a"]);
  plan.done("a", { digest: 7n, nowMs: 5 });
  plan.differs("a", 7n, { nowMs: 10, nodes: 0 });
  assert.deepEqual(plan.due(10, 9n), []);
  plan.differs("a", 8n, { nowMs: 20, nodes: 0 });
  assert.deepEqual(plan.due(20, 9n), ["a"]);
  // It announced another digest during the transfer.
  plan.differs("a", 10n, { nowMs: 21, nodes: 0 });
  plan.done("a", { digest: 8n, nowMs: 22 });
  assert.deepEqual(plan.due(22, 9n), ["a"]);
  plan.done("a", { digest: 10n, nowMs: 23 });
  // It wrote a record between an announcement and the transfer, or another member announced a wrong digest.
  plan.differs("a", 11n, { nowMs: 30, nodes: 0 });
  assert.deepEqual(plan.due(30, 9n), ["a"]);
  plan.done("a", { digest: 12n, nowMs: 31 });
  assert.deepEqual(plan.due(60_000, 9n), []);
  plan.agrees("a");
  assert.equal(plan.size, 0);
});

Deno.test("failed transfers are retried with backoff, then at the next announcement", () => {
  const plan = new SyncPlan(seededRandom(1));
  plan.differs("a", 7n, alone);
  let nowMs = 0;
  for (let attempt = 0; attempt < PULL_ATTEMPTS; attempt++) {
    assert.deepEqual(plan.due(nowMs, 1n), ["a"]);
    plan.done("a", { nowMs });
    const nextMs = plan.nextMs(nowMs);
    assert.ok(nextMs > nowMs);
    nowMs = nextMs;
  }
  assert.equal(nowMs, Infinity);
  plan.differs("a", 7n, alone);
  assert.deepEqual(plan.due(0, 1n), ["a"]);
});

Deno.test("in a large cluster transfers from the writer are spread", () => {
  const plan = new SyncPlan(seededRandom(1));
  for (let i = 0; i < 100; i++) plan.differs(`n${i}`, 7n, { nowMs: 0, nodes: 100_000 });
  assert.ok(plan.nextMs(0) > 0 && plan.nextMs(0) < PULL_SPREAD_MAX_MS / 10);
});

Deno.test("rule 8: the number of remembered differing members is limited", () => {
  const plan = new SyncPlan(seededRandom(1));
  for (let i = 0; i <= MAX_DIFFERING; i++) plan.differs(`n${i}`, 7n, alone);
  assert.equal(plan.size, MAX_DIFFERING);
  assert.deepEqual(plan.due(0, 1n), ["n1"]);
});

Deno.test("nothing is fetched from a member that lags behind, unless this node has lost records since", () => {
  const plan = new SyncPlan(seededRandom(1));
  plan.had(7n);
  plan.differs("a", 7n, alone);
  assert.deepEqual(plan.due(0, 9n), []);
  plan.repeat(0);
  plan.differs("a", 7n, alone);
  assert.deepEqual(plan.due(0, 9n), ["a"]);
});

Deno.test("rule 8: the number of remembered former digests is limited", () => {
  const plan = new SyncPlan(seededRandom(1));
  for (let i = 0; i <= MAX_FORMER_DIGESTS; i++) plan.had(BigInt(100 + i));
  plan.differs("recent", 101n, alone);
  plan.differs("oldest", 100n, alone);
  assert.deepEqual(plan.due(0, 1n), ["oldest"]);
});
