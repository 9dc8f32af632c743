/** Damages an offsite target in each way, with real restic. `make test-long NAME=recovery` runs it. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { basename } from "node:path";
import { READ_PARTS } from "../../../agent/storage/backups/integrity/schedule.ts";
import { runCli } from "../../../cli/testing/run_cli.ts";
import { dataFiles, startTarget } from "../../support/offsite_targets.ts";
import { startNodes } from "../../cluster/nodes.ts";

Deno.test("a damaged offsite target is repaired, or its status fails", async (t) => {
  await using target = await startTarget("folder");
  const nowMs = Date.now();
  await using cluster = await startNodes(["n1"], () => ({ parts: { scheduleClock: () => nowMs } }));
  const [{ dataDir, running: { apiAddress, offsiteRecords } }] = cluster.nodes;
  const run = async (line: string, expectedCode = 0) => {
    const { code, out, err } = await runCli([...line.split(" "), "--api", `127.0.0.1:${apiAddress.port}`]);
    assert.equal(code, expectedCode, out + err);
    return out || err;
  };
  const fileOf = (volume: string) => `${dataDir}/volumes/${volume}/data/file`;
  const write = () => Deno.writeTextFile(fileOf("photos"), randomBytes(100_000).toString("hex"));
  const backUpAndRestore = async () => {
    await run("backup offsite backup");
    const restored = (await run("backup offsite restore photos")).trim();
    assert.equal(await Deno.readTextFile(fileOf(restored)), await Deno.readTextFile(fileOf("photos")));
    await run(`volume rm ${restored}`);
  };
  await run("spawn web:1 --volume photos:/data");
  await Deno.mkdir(`${dataDir}/volumes/photos/data`, { recursive: true });
  await write();
  await Deno.mkdir(`${target.url}/lost+found`);
  await run(`backup offsite set ${target.url}`);
  await run("backup offsite backup");

  await t.step("the data of a file that was cut short is uploaded again", async () => {
    await Deno.truncate(dataFiles(target.url)[0], 1_000);
    await backUpAndRestore();
    await run("backup offsite status");
  });
  await t.step("a changed byte fails each backup, until its file is moved away", async () => {
    const [path] = dataFiles(target.url), bytes = await Deno.readFile(path);
    bytes[1_000] ^= 1;
    await Deno.writeFile(path, bytes);
    // restic assigns a file to a part by the first byte of its name.
    const readPart = parseInt(basename(path).slice(0, 2), 16) % READ_PARTS;
    await offsiteRecords.putProgress({ ...offsiteRecords.progress(target), readPart, readAtMs: 1n });
    for (const line of ["backup offsite backup", "backup offsite backup", "backup offsite status"]) {
      assert.match(await run(line, 1), new RegExp(`has a damaged file .*${basename(path)}`));
    }
    await Deno.remove(path);
    await backUpAndRestore();
    await run("backup offsite status");
  });
  await t.step("lost data of earlier backups fails the status until they expire", async () => {
    for (const path of dataFiles(target.url)) await Deno.remove(path);
    await write();
    await backUpAndRestore();
    assert.match(
      await run("backup offsite status", 1),
      /lost data of earlier backups, but the newest one is intact/,
    );
    await run("backup offsite set --keep 1 --keep-daily 0");
    await run("backup offsite backup");
    await run("backup offsite status");
  });
  await t.step("a file lost from snapshots/ fails the status", async () => {
    const snapshots = () =>
      new Set(Array.from(Deno.readDirSync(`${target.url}/snapshots`), ({ name }) => name));
    await run("backup offsite set --keep 3");
    // A backup has two snapshots: that of the volume, and then its description.
    for (
      const [index, reason] of [
        [0, /the backup of \S+ lacks a volume/],
        [1, /earlier backups have disappeared/],
      ] as const
    ) {
      const before = snapshots();
      await run("backup offsite backup");
      const added = [...snapshots().difference(before)].map((name) => `${target.url}/snapshots/${name}`);
      await Deno.remove(
        added.sort((a, b) => Deno.statSync(a).mtime!.getTime() - Deno.statSync(b).mtime!.getTime())[index],
      );
      await run("backup offsite backup");
      assert.match(await run("backup offsite status", 1), reason);
    }
    await backUpAndRestore();
    await run("backup offsite status");
  });
});
