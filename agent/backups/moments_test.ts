import assert from "node:assert/strict";
import { commonTimes, expiredSnapshots, momentsOf } from "./moments.ts";

Deno.test("a moment is a time of which all volumes have a backup", () => {
  assert.deepEqual(commonTimes([[30, 10, 10, 40, 9], [9, 10, 20, 30], [50, 30, 10, 9]]), [9, 10, 30]);
  assert.deepEqual(commonTimes([[10], [20]]), []);
  assert.deepEqual(commonTimes([]), []);
});

Deno.test("an application is offered only the moments that are whole", () => {
  const backups = (times: Record<number, string>) =>
    Object.entries(times).map(([atMs, ids]) => ({ atMs: Number(atMs), volumes: ids.split(" "), node: "n1" }));
  const all = "db files cache";
  const moments = momentsOf([
    // At 10 the other volume did not exist, at 30 it was left out, and at 50 the backup was interrupted.
    {
      id: "db",
      createdAtMs: 0,
      isRequired: true,
      backups: backups({ 10: "db gone", 20: all, 30: "db", 40: "db files", 50: all }),
    },
    {
      id: "files",
      createdAtMs: 15,
      isRequired: true,
      backups: backups({ 20: all, 40: "db files", 50: all }),
    },
    { id: "cache", createdAtMs: 0, isRequired: false, backups: backups({ 20: all, 60: "cache" }) },
  ]);
  assert.deepEqual(moments.map(({ atMs, volumes }) => `${atMs} ${volumes.join(" ")}`), [
    "10 db",
    `20 ${all}`,
    "40 db files",
  ]);
});

Deno.test("retention removes a moment from all its volumes or from none", () => {
  const catalogs: Record<string, { snapshot: string; atMs: bigint; volumes: string[] }[]> = {
    db: [],
    files: [],
  };
  const timesOf = (id: string) => catalogs[id].map(({ atMs }) => Number(atMs));
  let atMs = 0n;
  const add = (ids: string[], volumes = ids) => {
    atMs++;
    for (const id of ids) catalogs[id].push({ snapshot: `${atMs}`, atMs, volumes });
  };
  const backUp = (...volumes: string[]) => {
    add(volumes);
    const retention = {
      volumes,
      isWhole: volumes.length > 1,
      times: commonTimes(volumes.map(timesOf)),
      keep: 2,
    };
    for (const id of volumes) {
      const expired = expiredSnapshots(catalogs[id], retention);
      catalogs[id] = catalogs[id].filter(({ snapshot }) => !expired.includes(snapshot));
    }
    return `${timesOf("db")} / ${timesOf("files")}`;
  };
  backUp("db", "files");
  for (let i = 0; i < 2; i++) backUp("db");
  assert.equal(backUp("db"), "1,3,4 / 1", "frequent backups of one volume leave the common moment");
  for (let i = 0; i < 2; i++) add(["db"], ["db", "files"]);
  assert.equal(backUp("db", "files"), "1,3,4,5,6,7 / 1,7", "interrupted backups do not count");
  assert.equal(backUp("db", "files"), "7,8 / 7,8");
});
