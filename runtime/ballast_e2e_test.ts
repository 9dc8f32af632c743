import assert from "node:assert/strict";
import { TestDisk } from "../tests/support/disk.ts";
import { Ballast, BALLAST_DIR } from "./ballast.ts";
import { silentLog } from "./lib/log.ts";

Deno.test("a ballast is released in parts, and routine writes leave half of it", async () => {
  await using disk = await TestDisk.create({ sizeBytes: 64 << 20 });
  const files = () => [...Deno.readDirSync(`${disk.path}/${BALLAST_DIR}`)].length;
  await using ballast = await Ballast.open(disk.path, silentLog);
  await ballast.makeRoom("removal");
  assert.deepEqual([files(), await ballast.isFull()], [512, false]);

  for (let write = 0; write < 10; write++) {
    await disk.fillInodes();
    await ballast.makeRoom("routine");
  }
  assert.equal(files(), 256);
  await assert.rejects(ballast.requireRoom("write"), { code: "exhausted" });
  for (let removal = 0; removal < 2; removal++) await ballast.makeRoom("removal");
  assert.equal(files(), 224);

  await disk.free();
  assert.deepEqual([await ballast.isFull(), files()], [false, 512]);
});
