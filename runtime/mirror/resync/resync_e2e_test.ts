import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { randomBytes } from "node:crypto";
import { dirname } from "node:path";
import { run } from "../context.ts";
import { BLOCK_BYTES, MAX_COPY_BYTES, MIN_COPY_BYTES } from "../contract.ts";
import { encodeStamp, STAMP_BYTES } from "../stamp.ts";
import { type CopyNode, copyNodes } from "../testing/qemu_nodes.ts";
import { FULL_SPEED } from "../testing/store_node.ts";

const FILE_BYTES = 8 << 20;

/** The byte with which each block that is not a hole is filled, by its number. */
type Contents = Record<number, number>;

const NEWER: Contents = { 1: 1, 2: 2, 4: 4, 8: 0, 2_000: 5, 100_000_000: 6 };
const OLDER: Contents = { 1: 1, 2: 9, 5: 9, 6: 0, 8: 9, 2_000: 5, 120_000_000: 9 };
const RESULT: Contents = { 1: 1, 2: 2, 4: 4, 2_000: 5, 100_000_000: 6 };

Deno.test("a resync and a fetch of the largest image leave holes", async () => {
  await using nodes = await copyNodes(2, { hasOwnDisks: false });
  const [a, b] = nodes;
  fill(a, NEWER);
  fill(b, OLDER);
  await a.copy.primary.resync(b, FULL_SPEED);
  assert.deepEqual([await contentsOf(b), b.asked.checksums], [RESULT, 1]);
  fill(a, OLDER);
  fill(b, NEWER);
  await a.copy.primary.fetch(b, { ...FULL_SPEED, isOutdated: true });
  assert.deepEqual(await contentsOf(a), RESULT);
});

Deno.test("a mirror that has missed a trim of many GiB gets holes by the bitmap", async () => {
  await using nodes = await copyNodes(2, { hasOwnDisks: false, paths: ["one-trip", "one-trip"] });
  const [a, b] = nodes, { primary } = a.copy;
  for (const node of nodes) await node.copy.create({ sizeBytes: 20 * 2 ** 30, isBlank: node === b });
  await primary.resync(b, FULL_SPEED);
  await a.mount([b]);
  // The files then lie behind the part of the bitmap that one request reads.
  await run(["fallocate", "-l", "9G", `${a.data}/deleted`]);
  await Deno.writeFile(`${a.data}/deleted`, randomBytes(FILE_BYTES), { append: true });
  await primary.flush();
  await primary.serve([]);
  await Deno.writeFile(`${a.data}/kept`, randomBytes(FILE_BYTES / 8));
  await primary.flush();
  await Deno.remove(`${a.data}/deleted`);
  await primary.flush();
  await run(["fstrim", a.data]);

  const before = await b.copy.usage();
  const formerBytes = await b.receivedBytes();
  b.asked.checksums = 0;
  await primary.resync(b, FULL_SPEED);
  await primary.serve([b]);
  assert.equal(b.asked.checksums, 0);
  assert.ok(await b.receivedBytes() - formerBytes < FILE_BYTES / 2);
  assert.ok((await b.copy.usage()).allocatedBytes < before.allocatedBytes - FILE_BYTES / 2);
  assert.deepEqual(await primary.compare(b, FULL_SPEED), []);
});

for (const path of ["one-trip", "two-trip"] as const) {
  Deno.test(`a mirror on a file system without holes gets zeros in place of its data (${path} path)`, async () => {
    await using nodes = await copyNodes(2, { hasOwnDisks: true, paths: [path, path] });
    const [a, b] = nodes, { primary } = a.copy, dir = dirname(b.image);
    await using stack = new AsyncDisposableStack();
    await run(["mount", "-t", "ramfs", "ramfs", dir]);
    stack.defer(async () => void await run(["umount", "--lazy", dir]));
    await a.copy.create({ sizeBytes: MIN_COPY_BYTES });
    await Deno.writeFile(b.image, Buffer.alloc(MIN_COPY_BYTES, 9).fill(0, 0, BLOCK_BYTES));
    await primary.resync(b, FULL_SPEED);
    await a.assertEqualTo(b);

    await a.mount([b]);
    await Deno.writeFile(`${a.data}/deleted`, randomBytes(FILE_BYTES / 8));
    await primary.flush();
    await primary.serve([]);
    await Deno.remove(`${a.data}/deleted`);
    await primary.flush();
    await run(["fstrim", a.data]);
    await primary.resync(b, FULL_SPEED);
    await primary.serve([b]);
    assert.deepEqual(await primary.compare(b, FULL_SPEED), []);
  });
}

function fill({ image }: CopyNode, contents: Contents): void {
  using file = Deno.createSync(image);
  for (const [block, byte] of Object.entries(contents)) {
    file.seekSync(Number(block) * BLOCK_BYTES, Deno.SeekMode.Start);
    file.writeSync(Buffer.alloc(BLOCK_BYTES, byte));
  }
  file.seekSync(MAX_COPY_BYTES - STAMP_BYTES, Deno.SeekMode.Start);
  file.writeSync(Buffer.from(encodeStamp({ mountId: "m", epoch: 1, counter: 1, atMs: 0 })));
}

/** Leaves out the first block, to which probes write, and the stamp. */
async function contentsOf({ image, copy }: CopyNode): Promise<Contents> {
  using file = Deno.openSync(image);
  const contents: Contents = {}, byte = new Uint8Array(1);
  for (const block of await copy.mirror.listData({ first: 1, count: MAX_COPY_BYTES / BLOCK_BYTES - 2 })) {
    file.seekSync(block * BLOCK_BYTES, Deno.SeekMode.Start);
    file.readSync(byte);
    contents[block] = byte[0];
  }
  return contents;
}
