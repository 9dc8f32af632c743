import assert from "node:assert/strict";
import { seededRandom } from "../../../../gossip/random.ts";
import {
  DEATH_SETTLE_MS,
  MAX_RESCHEDULES,
  MAX_STANDBY_MS,
  QUORUM_POLL_MS,
  RESCHEDULE_APPEAR_MS,
  RESCHEDULE_RETRY_MAX_MS,
  RESCHEDULE_TIMEOUT_MS,
  TAKEOVER_MS,
} from "../limits.ts";
import { Rendezvous } from "../rendezvous.ts";
import { fake } from "../../../../tests/support/fake.ts";
import type { ClusterEffect } from "../contract.ts";
import type { Instance, InstanceIndex } from "../instances.ts";
import { EVACUATION_MS, Evacuations, Rescheduler, type RescheduleView } from "./reschedule.ts";
import { spawnRequest } from "../testing.ts";
import type { Tombstones } from "../tombstones.ts";

const NODES = ["a", "b", "c", "d", "e"];

/** Simulates the failure of node "dead" with these workloads at time zero. */
function scene(selfId: string, ids: string[], view: Partial<RescheduleView> = {}) {
  const lost = new Set(ids);
  const rescheduler = new Rescheduler({
    selfId,
    random: seededRandom(1),
    view: {
      lost: (id) => lost.has(id) ? { id, from: "dead", deadMs: 0, generation: 4n } : undefined,
      canStart: () => true,
      dependencyCount: () => 0,
      dependencyWait: () => undefined,
      ranking: () => new Rendezvous(NODES),
      isAllowed: () => true,
      ...view,
    },
  });
  for (const id of ids) rescheduler.check(id, 0);
  return { lost, rescheduler };
}

const order = (id: string) => new Rendezvous(NODES).first(id, NODES.length);

Deno.test("rule 3b: the first candidate starts a lost workload with the next generation", () => {
  const { rescheduler } = scene(order("w")[0], ["w"]);
  assert.equal(rescheduler.nextMs(), DEATH_SETTLE_MS);
  assert.deepEqual(rescheduler.due(DEATH_SETTLE_MS - 1), []);
  const [action] = rescheduler.due(DEATH_SETTLE_MS);
  assert.ok(action.kind === "start" && action.generation === 5n && action.lost.from === "dead");
  assert.deepEqual(rescheduler.due(DEATH_SETTLE_MS + 1), []);
});

Deno.test("rule 4b: the first three candidates take over one after the other", () => {
  for (const k of [1, 2]) {
    const { rescheduler } = scene(order("w")[k], ["w"]);
    assert.deepEqual(rescheduler.due(DEATH_SETTLE_MS + k * TAKEOVER_MS - 1), []);
    assert.equal(rescheduler.due(DEATH_SETTLE_MS + k * TAKEOVER_MS).length, 1);
  }
  assert.equal(scene(order("w")[3], ["w"]).rescheduler.size, 0);
});

Deno.test("a workload with a live instance is not rescheduled", () => {
  const { lost, rescheduler } = scene(order("w")[1], ["w"]);
  lost.clear();
  assert.deepEqual(rescheduler.due(60_000), []);
  assert.equal(rescheduler.size, 0);
});

Deno.test("failed reschedulings are retried with backoff", () => {
  const { rescheduler } = scene(order("w")[0], ["w"]);
  let nowMs = DEATH_SETTLE_MS;
  let pauseMs = 0;
  for (let i = 0; i < 10; i++) {
    assert.equal(rescheduler.due(nowMs).length, 1);
    rescheduler.done("w", { generation: 5n, ok: false, nowMs });
    pauseMs = rescheduler.nextMs() - nowMs;
    nowMs = rescheduler.nextMs();
  }
  assert.ok(pauseMs >= RESCHEDULE_RETRY_MAX_MS / 2 && pauseMs <= 1.5 * RESCHEDULE_RETRY_MAX_MS);
  rescheduler.due(nowMs);
  rescheduler.done("w", { generation: 5n, ok: false, nowMs });
  rescheduler.nudge(nowMs);
  assert.ok(rescheduler.nextMs() - nowMs <= 3_000);
});

Deno.test("the backoff persists while an instance appears and fails again", () => {
  const { lost, rescheduler } = scene(order("w")[0], ["w"]);
  for (let i = 0; i < 8; i++) {
    const nowMs = rescheduler.nextMs();
    rescheduler.due(nowMs);
    lost.delete("w");
    rescheduler.check("w", nowMs);
    rescheduler.done("w", { generation: 5n, ok: false, nowMs });
    lost.add("w");
    rescheduler.check("w", nowMs);
  }
  assert.ok(rescheduler.nextMs() > 60_000);
});

Deno.test("a rescheduled workload that does not appear is rescheduled again", () => {
  const { rescheduler } = scene(order("w")[0], ["w"]);
  rescheduler.due(DEATH_SETTLE_MS);
  rescheduler.done("w", { generation: 5n, ok: true, nowMs: 2_000 });
  assert.equal(rescheduler.nextMs(), 2_000 + RESCHEDULE_APPEAR_MS);
  assert.equal(rescheduler.due(2_000 + RESCHEDULE_APPEAR_MS).length, 1);
});

Deno.test("rule 8: concurrent reschedulings are limited and time out", () => {
  const ids = Array.from({ length: 60 }, (_, i) => `w${i}`);
  const mine = ids.filter((id) => order(id)[0] === "a");
  assert.ok(mine.length > MAX_RESCHEDULES);
  const { rescheduler } = scene("a", mine);
  assert.equal(rescheduler.due(DEATH_SETTLE_MS).length, MAX_RESCHEDULES);
  assert.equal(rescheduler.due(DEATH_SETTLE_MS + 1).length, 0);
  assert.equal(rescheduler.underWay, MAX_RESCHEDULES);
  rescheduler.due(DEATH_SETTLE_MS + RESCHEDULE_TIMEOUT_MS);
  assert.ok(rescheduler.due(DEATH_SETTLE_MS + RESCHEDULE_TIMEOUT_MS + 1).length + rescheduler.underWay > 0);
});

Deno.test("takeover delays start once a majority was heard", () => {
  let isAllowed = false;
  const { rescheduler } = scene(order("w")[1], ["w"], { isAllowed: () => isAllowed });
  let nowMs = DEATH_SETTLE_MS;
  for (; nowMs < 3 * TAKEOVER_MS; nowMs += QUORUM_POLL_MS) assert.deepEqual(rescheduler.due(nowMs), []);
  isAllowed = true;
  assert.deepEqual(rescheduler.due(nowMs), []);
  assert.deepEqual(rescheduler.due(nowMs + TAKEOVER_MS - 1), []);
  assert.equal(rescheduler.due(nowMs + TAKEOVER_MS).length, 1);
});

Deno.test("rescheduling waits for a quorum, and reports a missing request once", () => {
  let isAllowed = false;
  const { rescheduler } = scene(order("w")[0], ["w"], { isAllowed: () => isAllowed });
  assert.deepEqual(rescheduler.due(DEATH_SETTLE_MS), []);
  isAllowed = true;
  assert.equal(rescheduler.due(rescheduler.nextMs()).length, 1);
  const blind = scene(order("w")[0], ["w"], { canStart: () => false }).rescheduler;
  assert.deepEqual(blind.due(DEATH_SETTLE_MS).map(({ kind }) => kind), ["cannot"]);
  assert.deepEqual(blind.due(blind.nextMs()), []);
});

/** Returns ids of workloads for which node "a" has this position. */
const rankedAt = (position: number) =>
  Array.from({ length: 400 }, (_, i) => `w${i}`).filter((id) => order(id)[position] === "a");

Deno.test("a node reschedules its own share before that of others, dependencies first", () => {
  const [web, api, db] = rankedAt(0), [foreign] = rankedAt(1);
  const dependencyCount = (id: string) => [foreign, db, api, web].indexOf(id);
  const { rescheduler } = scene("a", [foreign, web, api, db], { dependencyCount });
  assert.deepEqual(rescheduler.due(60_000).map(({ lost }) => lost.id), [db, api, web, foreign]);
});

Deno.test("the next candidate waits while the first makes progress, but not for ever", () => {
  const ids = rankedAt(1), { lost, rescheduler } = scene("a", ids);
  let nowMs = 0;
  for (; rescheduler.due(nowMs).length === 0; nowMs += TAKEOVER_MS - 1) {
    const id = ids.pop()!;
    lost.delete(id);
    rescheduler.check(id, nowMs);
  }
  assert.ok(nowMs > MAX_STANDBY_MS && nowMs < MAX_STANDBY_MS + 3 * TAKEOVER_MS, `${nowMs}`);
});

Deno.test("a workload that another node is trying is looked at again without a backoff", () => {
  const { rescheduler } = scene(order("w")[0], ["w"]);
  for (let nowMs = DEATH_SETTLE_MS; nowMs < 10 * TAKEOVER_MS; nowMs += TAKEOVER_MS) {
    assert.equal(rescheduler.nextMs(), nowMs);
    rescheduler.due(nowMs);
    rescheduler.done("w", { generation: 5n, ok: false, isContended: true, nowMs });
  }
});

Deno.test("an evacuation is retried for longer once the old instance is gone", () => {
  const tried: string[] = [], state = fake<Instance["state"]>({ status: "running" });
  const context = {
    nowMs: 0,
    instances: fake<InstanceIndex>({
      instanceOf: (id, nodeId) => id === "kept" ? { nodeId, state } : undefined,
      live: () => [],
    }),
    tombstones: fake<Tombstones>({ has: (id) => id === "stopped" }),
    emit: (effect: ClusterEffect) => effect.kind === "reschedule" && tried.push(effect.id),
  };
  const evacuations = new Evacuations(context, { dependencyWait: () => undefined });
  for (const id of ["kept", "gone", "stopped", "gone"]) {
    evacuations.add(
      fake<ClusterEffect & { kind: "reschedule" }>({
        kind: "reschedule",
        id,
        from: "n1",
        generation: 2n,
        request: spawnRequest(),
      }),
    );
    evacuations.tick();
  }
  assert.deepEqual(tried, ["kept", "gone"]);
  for (const id of tried.splice(0)) evacuations.done(id, { ok: false });
  context.nowMs = EVACUATION_MS + 1;
  evacuations.tick();
  evacuations.done("gone", { ok: true });
  assert.deepEqual([tried, evacuations.nextMs()], [["gone"], Infinity]);
});
