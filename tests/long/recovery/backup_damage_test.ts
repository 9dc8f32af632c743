/** Damages a repository on a node in each way, with real restic. `make test-long NAME=recovery` runs it. */
import assert from "node:assert/strict";
import { READ_PARTS } from "../../../agent/storage/backups/integrity/schedule.ts";
import { flipBit, largeText, ScrubbedVolume } from "../../../agent/storage/backups/integrity/testing.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";

Deno.test("damage to a repository loses only the backups that need the damaged bytes", async (t) => {
  using volume = new ScrubbedVolume();
  const [place] = volume.places;
  const first = await volume.backUp({ photo: largeText(), note: "kept" });
  const second = await volume.backUp({ note: "kept" });
  const largestPack = async () => (await volume.paths("data"))[0];
  const assertMended = async (days: number) => {
    await volume.scrubAfter(days);
    assert.deepEqual([await volume.lost(), place.damage], [[], undefined]);
    await volume.restic("check", "--read-data");
  };

  await t.step("the key, the configuration, the catalog and the indexes are renewed", async () => {
    const [index, otherIndex] = await volume.paths("index");
    const [key] = await volume.paths("keys");
    for (const path of [key, index, `${volume.root}/config`, `${volume.root}/catalog.json`]) {
      await flipBit(path);
    }
    await Deno.remove(otherIndex);
    await assertMended(1);
  });
  await t.step("a pack without its end is saved by the index", async () => {
    const path = await largestPack();
    await Deno.truncate(path, (await Deno.stat(path)).size - 10);
    await assertMended(1);
  });
  await t.step("a failing read marks no backup as lost, and is reported while it lasts", async () => {
    await Deno.remove(`${volume.dir}/cache`, { recursive: true });
    volume.onRead = ({ type }) => {
      if (type === "data") throw new RuntimeError("failed", "too many open files");
    };
    await volume.scrubAfter(1);
    assert.match(place.damage!.problem, /too many open files/);
    assert.deepEqual(await volume.lost(), []);
    volume.onRead = () => {};
    await assertMended(0);
  });
  await t.step("a mirror keeps and returns what the first node has lost", async () => {
    await volume.mirror();
    const [pack, otherPack] = await volume.paths("data");
    await flipBit(pack);
    for (const path of [otherPack, `${volume.root}/snapshots/${first}`]) await Deno.remove(path);
    await volume.mirror();
    await assertMended(1);
    volume.places.pop();
  });
  await t.step("a backup survives if it needs only the intact part of a pack", async () => {
    await flipBit(await largestPack());
    await volume.scrubAfter(READ_PARTS);
    assert.partialDeepStrictEqual(place.damage, { lost: 1, isNewestLost: false, problem: "" });
    assert.deepEqual(await volume.lost(), [first]);
    for (const each of [first, second]) assert.equal(await volume.restic("dump", each, "data/note"), "kept");
  });
  await t.step("known damage is not repaired again", async () => {
    volume.expedited.length = 0;
    await volume.scrubAfter(1);
    assert.deepEqual(volume.expedited, []);
  });
  await t.step("a new backup is intact after the loss of a snapshot and of all packs", async () => {
    await flipBit(`${volume.root}/snapshots/${first}`);
    for (const path of await volume.paths("data")) await Deno.remove(path);
    await volume.scrubAfter(1);
    assert.partialDeepStrictEqual(place.damage, { lost: 2, problem: "" });
    const third = await volume.backUp({ note: "kept" });
    assert.deepEqual(await volume.lost(), [first, second]);
    assert.equal(await volume.restic("dump", third, "data/note"), "kept");
  });
});
