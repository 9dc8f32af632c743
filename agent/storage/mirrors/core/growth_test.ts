import assert from "node:assert/strict";
import { firstValue } from "../../volumes/core/epochs.ts";
import { capacityOf } from "../../volumes/core/mirroring.ts";
import { firstSize, nextSize } from "./growth.ts";
import { beginMirroring, setCopies, setOwnSize } from "./steps.ts";

const GIB = 2 ** 30;

Deno.test("a volume without a size begins as large as its fullest disk allows", () => {
  const first = (data: number, ...freeSpaces: (number | undefined)[]) =>
    firstSize(data * GIB, freeSpaces.map((freeSpace) => freeSpace && freeSpace * GIB)) / GIB;
  assert.equal(first(0, 80, 54), 54);
  assert.equal(first(17, 80, 18), 20, "its data fits");
  assert.deepEqual([first(0, 9_000), first(500, 9_000), first(3_000, 9_000)], [1_024, 2_000, 8_192]);
  assert.deepEqual([first(0, 80, undefined), first(7, 80, undefined)], [10, 14], "a node does not answer");
});

Deno.test("a volume grows in bytes and inodes while all disks have free space", () => {
  const next = (freeSpaces: number[], { bytes = 100, inodes = 100 } = {}) => {
    const level = { total: { bytes: 100 * GIB, inodes: 100 }, free: { bytes: bytes * GIB, inodes } };
    return (nextSize({ sizeBytes: 100 * GIB, level }, freeSpaces.map((freeSpace) => freeSpace * GIB)) ?? 0) /
      GIB;
  };
  assert.deepEqual([next([300, 200]), next([300, 110]), next([300, -1])], [200, 0, 0]);
  assert.deepEqual([next([110], { bytes: 5 }), next([101], { bytes: 5 })], [110, 0]);
  assert.deepEqual([next([100], { inodes: 5 }), next([100], { bytes: 20, inodes: 5 })], [125, 0]);
});

Deno.test("a size ends the growth of a volume, and never shrinks its file system", () => {
  const primary = { holder: "a", copyId: "a" };
  const set = (sizeBytes: number) => setCopies(primary, { wanted: 2, requested: 0, sizeBytes });
  const plain = firstValue({ id: "v", name: "v", createdAtMs: 0, holderName: "a", ...primary }, []);
  const value = beginMirroring(primary, 0, 5)(set(0)(plain)!)!;
  const sizes = [set(0), set(3), set(7), setOwnSize(primary, 9)].map((step) => step(value)!.mirroring!);
  assert.deepEqual(sizes.map(({ sizeBytes }) => sizeBytes), [5, 5, 7, 9]);
  assert.deepEqual(sizes.map(capacityOf), [5, 3, 7, 9]);
  assert.equal(setOwnSize(primary, 9)(set(5)(value)!), undefined);
});
