import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { BackupSchema } from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { BackupSchedule } from "./backups.ts";
import {
  commonTimes,
  expiredBackups,
  expiredSnapshots,
  newestBackup,
  offsiteRestorePoints,
  restorePointsOf,
} from "./catalog.ts";
import { BACKUP_RETRY_MS, FIRST_BACKUP_MS, MAX_CONCURRENT_BACKUPS, REPLACE_PLACE_MS } from "./limits.ts";
import { choosePlaces } from "./volume_repositories.ts";

Deno.test("the newest backups are kept", () => {
  const backup = (snapshot: string, atMs: number) => create(BackupSchema, { snapshot, atMs: BigInt(atMs) });
  const backups = [backup("old", 1), backup("a", 10), backup("b", 30), backup("c", 20)];
  const expired = (keep: number) => expiredBackups({ backups }, { keep, keepDaily: 30 });
  assert.deepEqual([2, 0, 4].map(expired), [["old", "a"], ["old", "a", "c"], []]);
  assert.equal(newestBackup({ backups })?.snapshot, "b");
  assert.equal(newestBackup({ backups }, 29)?.snapshot, "c");
  assert.equal(newestBackup({ backups }, 0), undefined);
});

Deno.test("backups stay on their nodes, and go to another if none of those is reachable", () => {
  const n2 = { nodeId: "2", nodeName: "n2", newestMs: 5 };
  const n3 = { nodeId: "3", nodeName: "n3", newestMs: 7 };
  const away = { ...n2, unreachableSinceMs: 100 };
  const choose = (places: typeof n2[], stores: number, nowMs = 100) =>
    choosePlaces({ places, others: ["4", "2", "5"], stores, nowMs });
  assert.deepEqual(choose([], 2), { used: ["4", "2"], surplus: [] });
  assert.deepEqual(choose([n2, n3], 2), { used: ["3", "2"], surplus: [] });
  assert.deepEqual(choose([n2, n3], 1), { used: ["3"], surplus: ["2"] });
  assert.deepEqual(choose([away, n3], 2), { used: ["3"], surplus: [] });
  assert.deepEqual(choose([away], 1), { used: ["4"], surplus: [] });
  assert.deepEqual(choose([away], 2), { used: ["4"], surplus: [] });
  assert.deepEqual(choose([away, n3], 2, 100 + REPLACE_PLACE_MS), { used: ["3", "4"], surplus: [] });
  assert.deepEqual(choosePlaces({ places: [away], others: [], stores: 1, nowMs: 100 }), {
    reason: 'its backups are on "n2", which cannot be reached',
    nodes: ["n2"],
  });
  assert.deepEqual(choosePlaces({ places: [], others: [], stores: 1, nowMs: 0 }), {
    reason: 'no other node can be reached; a single machine needs "hypercore backup offsite set TARGET"',
  });
});

Deno.test("a full node is replaced even while another one with backups is unreachable", () => {
  const n2 = { nodeId: "2", nodeName: "n2", newestMs: 7, unreachableSinceMs: 100 };
  const n3 = { nodeId: "3", nodeName: "n3", newestMs: 5 };
  const choose = (others: string[], stores: number) =>
    choosePlaces({ places: [n2, n3], others, full: new Set(["3"]), stores, nowMs: 100 });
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

Deno.test("the backups of one application leave a turn to the others", () => {
  const schedule = new BackupSchedule();
  const all = ["shop", "shop", "blog"].map((application, i) => ({
    id: `${i}`,
    application,
    everyMs: 60_000,
  }));
  for (const each of all) schedule.start(each, { newestMs: 0, nowMs: 1 });
  assert.deepEqual(schedule.due(all, 60_000), [all[0], all[2]]);
});

Deno.test("a restore point is a time of which all volumes have a backup", () => {
  assert.deepEqual(commonTimes([[30, 10, 10, 40, 9], [9, 10, 20, 30], [50, 30, 10, 9]]), [9, 10, 30]);
  assert.deepEqual(commonTimes([[10], [20]]), []);
  assert.deepEqual(commonTimes([]), []);
});

Deno.test("an application is offered only the restore points that are whole", () => {
  const backups = (times: Record<number, string>) =>
    Object.entries(times).map(([atMs, ids]) => ({ atMs: Number(atMs), volumes: ids.split(" "), node: "n1" }));
  const all = "db files cache";
  const restorePoints = restorePointsOf([
    // At 10 the other volume did not exist, at 30 it was left out, and at 50 the backup was interrupted.
    {
      id: "db",
      name: "db",
      createdAtMs: 0,
      isRequired: true,
      backups: backups({ 10: "db gone", 20: all, 30: "db", 40: "db files", 50: all }),
    },
    {
      id: "files",
      name: "files",
      createdAtMs: 15,
      isRequired: true,
      backups: backups({ 20: all, 40: "db files", 50: all }),
    },
    {
      id: "cache",
      name: "cache",
      createdAtMs: 0,
      isRequired: false,
      backups: backups({ 20: all, 60: "cache" }),
    },
  ]);
  assert.deepEqual(restorePoints.map(({ atMs, volumes }) => `${atMs} ${volumes.join(" ")}`), [
    "10 db",
    `20 ${all}`,
    "40 db files",
  ]);
});

Deno.test("the restore points of deleted volumes stay, unless they were partial", () => {
  const backup = (atMs: number, volumes: string[], required?: string[]) => ({
    atMs,
    volumes,
    required,
    node: "n1",
  });
  const both = ["old", "files"];
  const restorePoints = restorePointsOf([
    {
      id: "old",
      name: "db",
      createdAtMs: 0,
      isRequired: false,
      backups: [backup(10, both), backup(20, both, both), backup(30, ["old"], both)],
    },
    // A restore has brought this volume back. At 40 the application did not use it.
    {
      id: "files",
      name: "files",
      createdAtMs: 0,
      isRequired: true,
      backups: [backup(10, both), backup(20, both, both)],
    },
    { id: "new", name: "db", createdAtMs: 35, isRequired: true, backups: [backup(40, ["new"], ["new"])] },
  ]);
  assert.deepEqual(restorePoints.map(({ atMs }) => atMs), [10, 20, 40]);
});

Deno.test("retention removes a restore point from all its volumes or from none", () => {
  const catalogs: Record<string, { snapshot: string; atMs: bigint; volumes: string[]; isManual: boolean }[]> =
    {
      db: [],
      files: [],
    };
  const timesOf = (id: string) => catalogs[id].map(({ atMs }) => Number(atMs));
  let atMs = 0n;
  const add = (ids: string[], volumes = ids) => {
    atMs++;
    for (const id of ids) catalogs[id].push({ snapshot: `${atMs}`, atMs, volumes, isManual: false });
  };
  const backUp = (...volumes: string[]) => {
    add(volumes);
    const retention = {
      volumes,
      isWhole: volumes.length > 1,
      times: commonTimes(volumes.map(timesOf)),
      keep: 2,
      keepDaily: 30,
    };
    for (const id of volumes) {
      const expired = expiredSnapshots(catalogs[id], retention);
      catalogs[id] = catalogs[id].filter(({ snapshot }) => !expired.includes(snapshot));
    }
    return `${timesOf("db")} / ${timesOf("files")}`;
  };
  backUp("db", "files");
  for (let i = 0; i < 2; i++) backUp("db");
  assert.equal(backUp("db"), "1,3,4 / 1", "frequent backups of one volume leave the common restore point");
  for (let i = 0; i < 2; i++) add(["db"], ["db", "files"]);
  assert.equal(backUp("db", "files"), "1,3,4,5,6,7 / 1,7", "interrupted backups do not count");
  assert.equal(backUp("db", "files"), "7,8 / 7,8");
});

Deno.test("an offsite backup is a restore point if it has all volumes as of one time", () => {
  const used = [{ name: "a", createdAtMs: 0 }, { name: "b", createdAtMs: 15 }];
  const times: Record<string, number>[] = [
    {},
    { a: 10 },
    { a: 20 },
    { a: 30, b: 30 },
    { a: 30, b: 30, unused: 30, stale: 20 },
    { a: 40, b: 30 },
  ];
  const backups = times.map((each, i) => ({
    id: `${i}`,
    volumes: Object.entries(each).map(([name, atMs]) => ({ id: name, name, atMs, hasImages: true })),
  }));
  const listed = (volumes: typeof used) =>
    offsiteRestorePoints(volumes, backups).map(({ atMs, volumes }) =>
      `${atMs} ${volumes.map(({ name }) => name)}`
    );
  assert.deepEqual(listed(used), ["10 a", "30 a,b,unused"]);
  assert.deepEqual(listed([]), ["10 a", "20 a", "30 a,b"], "while the application is down");
});
