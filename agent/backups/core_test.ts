import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { BackupSchema } from "../../proto/gen/hypercore/v1/backup_pb.ts";
import { BackupSchedule } from "./backup_schedule.ts";
import { expiredBackups, newestBackup } from "./catalog.ts";
import { choosePlaces } from "./choose_places.ts";
import { BACKUP_RETRY_MS, FIRST_BACKUP_MS, MAX_CONCURRENT_BACKUPS, REPLACE_PLACE_MS } from "./limits.ts";

Deno.test("the newest backups are kept", () => {
  const backup = (snapshot: string, atMs: number) => create(BackupSchema, { snapshot, atMs: BigInt(atMs) });
  const backups = [backup("old", 1), backup("a", 10), backup("b", 30), backup("c", 20)];
  assert.deepEqual(expiredBackups({ backups }, 2), ["a", "old"]);
  assert.deepEqual(expiredBackups({ backups }, 0), ["c", "a", "old"]);
  assert.deepEqual(expiredBackups({ backups }, 4), []);
  assert.equal(newestBackup({ backups })?.snapshot, "b");
  assert.equal(newestBackup({ backups }, 29)?.snapshot, "c");
  assert.equal(newestBackup({ backups }, 0), undefined);
});

Deno.test("backups stay on their nodes, and move only after a long absence of one", () => {
  const n2 = { nodeId: "2", nodeName: "n2", newestMs: 5 };
  const n3 = { nodeId: "3", nodeName: "n3", newestMs: 7 };
  const away = { ...n2, unreachableSinceMs: 100 };
  const choose = (places: typeof n2[], copies: number, nowMs = 100) =>
    choosePlaces({ places, others: ["4", "2", "5"], copies, nowMs });
  assert.deepEqual(choose([], 2), { used: ["4", "2"], surplus: [] });
  assert.deepEqual(choose([n2, n3], 2), { used: ["3", "2"], surplus: [] });
  assert.deepEqual(choose([n2, n3], 1), { used: ["3"], surplus: ["2"] });
  assert.deepEqual(choose([away, n3], 2), { used: ["3"], surplus: [] });
  assert.deepEqual(choose([away], 1), { reason: 'its backups are on "n2", which cannot be reached' });
  assert.deepEqual(choose([away], 1, 100 + REPLACE_PLACE_MS), { used: ["4"], surplus: [] });
  assert.deepEqual(choosePlaces({ places: [], others: [], copies: 1, nowMs: 0 }), {
    reason: 'no other node can be reached; a single machine needs "hypercore offsite set TARGET"',
  });
});

Deno.test("a full node is replaced even while another one with backups is unreachable", () => {
  const n2 = { nodeId: "2", nodeName: "n2", newestMs: 7, unreachableSinceMs: 100 };
  const n3 = { nodeId: "3", nodeName: "n3", newestMs: 5 };
  const choose = (others: string[], copies: number) =>
    choosePlaces({ places: [n2, n3], others, full: new Set(["3"]), copies, nowMs: 100 });
  assert.deepEqual(choose(["4", "3"], 1), { used: ["4"], surplus: ["3"] });
  assert.deepEqual(choose(["3"], 1), { used: ["3"], surplus: [] });
  assert.deepEqual(choose(["4", "3", "5"], 2), { used: ["4"], surplus: ["3"] });
});

Deno.test("backups are due at their interval, and earlier after a failure", () => {
  const schedule = new BackupSchedule();
  const due = (all: readonly { id: string; everyMs: number }[], atMs: number) =>
    schedule.due(all, atMs).map(({ id }) => id);
  const [a, b] = ["a", "b"].map((id) => ({ id, everyMs: 3_600_000 }));
  schedule.start(a, { nowMs: 0 });
  schedule.start(b, { newestMs: 1_000, nowMs: 2_000 });
  assert.deepEqual(due([a, b], FIRST_BACKUP_MS - 1), []);
  assert.deepEqual(due([a, b], FIRST_BACKUP_MS), ["a"]);
  let nowMs = FIRST_BACKUP_MS;
  for (const delayMs of [BACKUP_RETRY_MS, 2 * BACKUP_RETRY_MS]) {
    schedule.done(a, { ok: false, beganMs: nowMs, nowMs });
    assert.deepEqual(due([a], nowMs + delayMs - 1), []);
    nowMs += delayMs;
    assert.deepEqual(due([a], nowMs), ["a"]);
  }
  schedule.done(a, { ok: true, beganMs: nowMs, nowMs: nowMs + 10 });
  assert.deepEqual(due([a], nowMs + a.everyMs - 1), []);
  assert.deepEqual(due([a], nowMs + a.everyMs), ["a"]);
  assert.equal(schedule.has("b"), false);
});

Deno.test("backups do not wait for the time of a clock that was ahead", () => {
  const schedule = new BackupSchedule();
  const a = { id: "a", everyMs: 3_600_000 };
  schedule.start(a, { newestMs: 9 * a.everyMs, nowMs: 0 });
  assert.deepEqual(schedule.due([a], 0), [a]);
  schedule.done(a, { ok: true, beganMs: 0, nowMs: 0 });
  assert.deepEqual(schedule.due([a], a.everyMs - 1), []);
});

Deno.test("rule 8: a node makes a limited number of backups at the same time", () => {
  const schedule = new BackupSchedule();
  const all = Array.from({ length: MAX_CONCURRENT_BACKUPS + 1 }, (_, i) => ({ id: `${i}`, everyMs: 60_000 }));
  for (const each of all) schedule.start(each, { newestMs: 0, nowMs: 1 });
  const begun = schedule.due(all, 60_000);
  assert.equal(begun.length, MAX_CONCURRENT_BACKUPS);
  assert.deepEqual(schedule.due(all, 60_000), []);
  schedule.done(begun[0], { ok: true, beganMs: 60_000, nowMs: 60_000 });
  assert.deepEqual(schedule.due(all, 60_000), all.slice(-1));
});
