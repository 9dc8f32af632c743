/** tests/long/recovery/backup_damage_test.ts has the other kinds of damage. */
import assert from "node:assert/strict";
import { READ_PARTS } from "./schedule.ts";
import { flipBit, largeText, ScrubbedVolume } from "./testing.ts";

Deno.test("a backup with a changed bit is marked as lost, until the live data heals it", async () => {
  using volume = new ScrubbedVolume();
  const photo = largeText();
  const first = await volume.backUp({ photo, log: "only in the damaged pack" });
  await flipBit((await volume.paths("data"))[0]);
  await volume.scrubAfter(READ_PARTS);
  assert.partialDeepStrictEqual(volume.places[0].damage, { lost: 1, isNewestLost: true, problem: "" });
  assert.deepEqual([await volume.lost(), volume.expedited], [[first], ["pg"]]);
  await volume.backUp({ photo });
  assert.deepEqual([await volume.lost(), volume.places[0].damage], [[], undefined]);
  await volume.restic("check", "--read-data");
});
