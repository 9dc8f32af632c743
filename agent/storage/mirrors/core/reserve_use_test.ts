import assert from "node:assert/strict";
import { GROWTH_WINDOW_MS, MIRROR_FLOOR } from "../../../../runtime/mirror/contract.ts";
import { seededRandom } from "../../../../gossip/random.ts";
import { ReserveUse } from "./reserve_use.ts";

const reserveBytes = 8_000;

/** A mirror's disk. Each volume that it returns grows by a number of bytes, and says whether it must stop. */
function diskWith(freeBytes: number) {
  const disk = { freeBytes, reserveBytes, nowMs: 0 };
  const volume = () => {
    const use = new ReserveUse();
    let takenBytes = 1_000_000;
    const grow = (bytes: number) => {
      disk.freeBytes -= bytes;
      const low = disk.freeBytes < reserveBytes ? disk : undefined;
      return use.isExcessive(takenBytes += bytes, { disk: low, nowMs: disk.nowMs });
    };
    assert.ok(!grow(0), "the data that it had before does not count");
    return grow;
  };
  return { disk, volume };
}

Deno.test("an import is stopped within the reserve and above the mirrors' floor, and its neighbor is not", () => {
  for (let seed = 1; seed <= 200; seed++) {
    const random = seededRandom(seed);
    const { disk, volume } = diskWith(reserveBytes + random.int(100_000));
    const [importer, neighbor] = [volume(), volume()];
    for (; !importer(100 + random.int(1_000)); disk.nowMs += 500) assert.ok(!neighbor(random.int(10)));
    assert.ok(disk.freeBytes < reserveBytes && disk.freeBytes > MIRROR_FLOOR * reserveBytes, `seed ${seed}`);
    assert.ok(!neighbor(100));
    assert.ok(!importer(100), "it can start again, to delete files");
  }
});

Deno.test("a volume that grows slowly is not stopped, however full the disk gets", () => {
  const { disk, volume } = diskWith(reserveBytes - 1);
  for (const grow = volume(); disk.freeBytes > 0; disk.nowMs += GROWTH_WINDOW_MS / 2) assert.ok(!grow(50));
});
