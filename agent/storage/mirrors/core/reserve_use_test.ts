import assert from "node:assert/strict";
import { GROWTH_SHARE, GROWTH_WINDOW_MS, MIRROR_FLOOR } from "../../../../runtime/mirror/contract.ts";
import { seededRandom } from "../../../../gossip/random.ts";
import { ReserveUse } from "./reserve_use.ts";

const reserveBytes = 8_000;

/**
 * A mirror's disk. Each volume that it returns grows by a number of bytes, or as far as its limit allows, and says
 * whether it must stop.
 */
function diskWith(freeBytes: number) {
  const disk = { freeBytes, nowMs: 0 };
  const volume = () => {
    const use = new ReserveUse();
    let takenBytes = 1_000_000, limitBytes = Infinity;
    const grow = (wantedBytes: number) => {
      const bytes = Math.min(wantedBytes, limitBytes - takenBytes);
      disk.freeBytes -= bytes;
      const verdict = use.review(takenBytes += bytes, {
        disk: { headroomBytes: disk.freeBytes - reserveBytes, reserveBytes },
        nowMs: disk.nowMs,
      });
      limitBytes = verdict.limitBytes;
      assert.ok(
        bytes === wantedBytes || verdict.isExcessive,
        "only a volume that is stopped reaches its limit",
      );
      return verdict.isExcessive;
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
    const speed = 10 ** (3 + random.int(4));
    for (; !importer(100 + random.int(speed)); disk.nowMs += 500) assert.ok(!neighbor(random.int(10)));
    assert.ok(disk.freeBytes < reserveBytes && disk.freeBytes > MIRROR_FLOOR * reserveBytes, `seed ${seed}`);
    assert.ok(!neighbor(100));
    assert.ok(!importer(100), "it can start again, to delete files");
  }
});

Deno.test("a fast writer that is started again and again stays above the mirrors' floor", () => {
  const { disk, volume } = diskWith(10 * reserveBytes);
  const grow = volume();
  for (let starts = 0; starts < 20; starts++) assert.ok(grow(Infinity));
  assert.ok(disk.freeBytes > MIRROR_FLOOR * reserveBytes);
});

Deno.test("below the floor, a fast writer is stopped before the mirror's guard acts", () => {
  const { disk, volume } = diskWith(MIRROR_FLOOR * reserveBytes);
  assert.ok(volume()(Infinity));
  assert.ok(disk.freeBytes > (MIRROR_FLOOR - GROWTH_SHARE) * reserveBytes);
});

Deno.test("a volume that grows slowly is not stopped, however full the disk gets", () => {
  const { disk, volume } = diskWith(reserveBytes - 1);
  for (const grow = volume(); disk.freeBytes > 0; disk.nowMs += GROWTH_WINDOW_MS / 2) assert.ok(!grow(50));
});

Deno.test("what a writer adds until it is stopped does not stop its next start", () => {
  const use = new ReserveUse();
  const isExcessive = (bytes: number) =>
    use.review(bytes, { disk: { headroomBytes: -bytes, reserveBytes }, nowMs: 0 }).isExcessive;
  assert.deepEqual([0, 1_300].map(isExcessive), [false, true]);
  use.noteStopped(2_000);
  assert.deepEqual([2_000, 2_700].map(isExcessive), [false, true]);
});
