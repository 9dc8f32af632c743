import assert from "node:assert/strict";
import { statSync } from "node:fs";
import { TestDisk } from "../../tests/support/disk.ts";
import { Ballast, BALLAST_DIR, LARGE_FILE, MAX_LARGE_BYTES } from "./ballast.ts";
import { silentLog } from "../lib/log.ts";

Deno.test("a ballast is released in parts, and routine writes leave half of it", async () => {
  await using disk = await TestDisk.create({ sizeBytes: 64 << 20 });
  const files = () => [...Deno.readDirSync(`${disk.path}/${BALLAST_DIR}`)].length;
  await using ballast = await Ballast.open(disk.path, { reserve: 0, log: silentLog });
  await ballast.makeSpace("removal");
  assert.deepEqual([files(), await ballast.isFull()], [512, false]);

  for (let write = 0; write < 10; write++) {
    await disk.fillInodes();
    await ballast.makeSpace("routine");
  }
  assert.equal(files(), 256);
  await assert.rejects(ballast.requireSpace("write"), { code: "exhausted" });
  for (let removal = 0; removal < 2; removal++) await ballast.makeSpace("removal");
  assert.equal(files(), 224);

  await disk.free();
  assert.deepEqual([await ballast.isFull(), files()], [false, 512]);
});

Deno.test("the large file of a ballast is limited, and released only for workloads", async () => {
  await using disk = await TestDisk.create({ sizeBytes: 1_200 << 20 });
  const size = () => statSync(`${disk.path}/${LARGE_FILE}`, { throwIfNoEntry: false })?.size;
  const open = (reserve: number) => Ballast.open(disk.path, { reserve, log: silentLog });
  await (await open(0.25))[Symbol.asyncDispose]();
  assert.equal(size(), MAX_LARGE_BYTES);

  await disk.fill();
  {
    await using ballast = await open(0.25);
    await ballast.makeSpace("removal");
    assert.deepEqual([await ballast.isFull(), size()], [true, MAX_LARGE_BYTES]);
    await ballast.freeSpaceForWorkloads();
    assert.deepEqual([await ballast.isFull(), size()], [false, undefined]);
    await disk.free();
    assert.deepEqual([await ballast.isFull(), size()], [false, MAX_LARGE_BYTES]);
  }
  await using _withoutReserve = await open(0);
  assert.equal(size(), undefined);
});
