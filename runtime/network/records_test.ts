import assert from "node:assert/strict";
import { NetworkRecords } from "./records.ts";

Deno.test("id ranges are read again after a failure", async () => {
  const dir = await Deno.makeTempDir();
  try {
    const records = new NetworkRecords(`${dir}/containers`);
    await Deno.writeTextFile(records.dir, "");
    await assert.rejects(records.idRanges(), Deno.errors.NotADirectory);
    await Deno.remove(records.dir);
    const ranges = await records.idRanges();
    assert.equal(await records.knownRanges, ranges);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});
