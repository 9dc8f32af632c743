import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { fake } from "../../../tests/support/fake.ts";
import { RuntimeError } from "../../lib/errors.ts";
import {
  BLOCK_BYTES,
  type BlockRange,
  MAX_COPY_BYTES,
  MAX_LISTED_BLOCKS,
  MAX_WRITE_BLOCKS,
  type Peer,
} from "../contract.ts";
import { type BlockImage, Image } from "../image.ts";
import { SystemCalls } from "../system_calls.ts";
import { FULL_SPEED } from "../testing/store_node.ts";
import { blocksOf, countBlocks, endOf, rangesOf, subtract } from "./block_ranges.ts";
import { compareParts } from "./comparison.ts";
import { equalize, fetchDifferences } from "./passes.ts";
import { pipeline, TransferWindow } from "./pipeline.ts";
import { extentsOf, send, transfersOf } from "./transfer.ts";

const { signal } = FULL_SPEED;
const EVERYTHING = [{ first: 0, count: MAX_COPY_BYTES / BLOCK_BYTES }];

/** The byte with which each block that is not a hole is filled, by its number. */
type Contents = Record<number, number>;

const NEWER: Contents = { 1: 1, 2: 2, 3: 0, 4: 4, 2_000: 5, 100_000_000: 6 };
const OLDER: Contents = { 1: 1, 2: 9, 3: 9, 5: 9, 6: 0, 2_000: 5, 120_000_000: 9 };
const RESULT: Contents = { 1: 1, 2: 2, 4: 4, 2_000: 5, 100_000_000: 6 };

Deno.test("a catch-up of the largest image takes a few calls, and leaves holes", async () => {
  using pair = await imagePair([NEWER, OLDER]);
  await equalize(pair.link, { ...FULL_SPEED, image: pair.image });
  assert.deepEqual(await contentsOf(pair.other), RESULT);
  assert.deepEqual(pair.asked, ["list", "checksums", "punch", "write 4", "write 1"]);
});

Deno.test("a catch-up that finds a full disk frees the holes that it has not reached", async () => {
  const fullTransfer = blocksOf({ first: 1, count: MAX_WRITE_BLOCKS }).map((block) => [block, 1]);
  using pair = await imagePair([Object.fromEntries(fullTransfer), { 100_000: 9 }]);
  const { peer } = pair.link;
  peer.listData = () => Promise.resolve([...blocksOf({ first: 0, count: 8_192 }), 100_000]);
  peer.write = () => Promise.reject(new RuntimeError("exhausted", "its disk is full"));
  await assert.rejects(equalize(pair.link, { ...FULL_SPEED, image: pair.image }), /is full/);
  assert.deepEqual(await contentsOf(pair.other), {});
});

Deno.test("a fetch frees the blocks that are holes in the peer's copy", async () => {
  using pair = await imagePair([OLDER, NEWER]);
  await fetchDifferences(pair.link.peer, { isOutdated: true, image: pair.image, signal });
  assert.deepEqual(await contentsOf(pair.image), RESULT);
});

Deno.test("a trim of the whole image sends no zeros, and keeps the peer's stamp", async () => {
  using pair = await imagePair([{ 3: 0 }, OLDER]);
  await pair.sendAll();
  assert.deepEqual([await contentsOf(pair.other), pair.asked], [{}, ["punch", "punch"]]);
  assert.ok(await pair.other.stamp());
});

Deno.test("a file system without holes gets zeros in place of its data", async () => {
  using pair = await imagePair([{}, { 2: 9, 3_000: 9 }]);
  pair.calls.punchHole = () => Promise.resolve(false);
  await pair.sendAll();
  assert.deepEqual(await contentsOf(pair.other), { 2: 0, 3_000: 0 });
});

Deno.test("no block is missed between two lists of data", async () => {
  const all = blocksOf({ first: 0, count: 5 * MAX_LISTED_BLOCKS });
  const everyNth = (n: number, [range]: readonly BlockRange[]) =>
    Promise.resolve(
      all.slice(range.first, endOf(range)).filter((block) => block % n === 0).slice(0, MAX_LISTED_BLOCKS),
    );
  const checksums = () => Promise.resolve(new Uint8Array());
  for (const [own, theirs] of [[2, 3], [3, 2]]) {
    const dataBlocks = () => Promise.resolve(all.length);
    const image = fake<BlockImage>({ checksums, dataBlocks, listData: (ranges) => everyNth(own, ranges) });
    const peer = fake<Peer>({ checksums, listData: (range) => everyNth(theirs, [range]) });
    const parts = await Array.fromAsync(compareParts(peer, { image, signal }));
    const filled = all.filter((block) => block % own === 0 || block % theirs === 0);
    assert.deepEqual(parts.flatMap(({ blocks }) => blocks), filled);
    assert.deepEqual(parts.flatMap(({ ownHoles }) => ownHoles), filled.filter((block) => block % own !== 0));
    assert.equal(countBlocks((await extentsOf(image, EVERYTHING)).data), Math.ceil(all.length / own));
  }
});

Deno.test("ranges are subtracted like sets", () => {
  const setOf = (bits: number) => [0, 1, 2, 3, 4].filter((block) => bits >> block & 1);
  for (let a = 0; a < 32; a++) {
    for (let b = 0; b < 32; b++) {
      assert.deepEqual(subtract(rangesOf(setOf(a)), rangesOf(setOf(b), 2)), rangesOf(setOf(a & ~b)));
    }
  }
});

Deno.test("a pipeline that fails aborts its pending work, and starts no more", async () => {
  const aborted: number[] = [];
  const work = (item: number, signal: AbortSignal) =>
    new Promise((resolve, reject) => {
      if (item === 1) reject(new Error("it fails"));
      else signal.addEventListener("abort", () => resolve(aborted.push(item)));
    });
  const results = pipeline([1, 2, 3, 4], work, { hasRoom: ({ length }) => length < 3, signal });
  await assert.rejects(Array.fromAsync(results), /it fails/);
  assert.deepEqual(aborted, [2, 3]);
});

Deno.test("transfers overlap on a long link, but do not queue on a slow one", () => {
  const full = { blocks: blocksOf({ first: 0, count: MAX_WRITE_BLOCKS }) };
  const mostPending = (elapsedMs: (pending: number) => number) => {
    const window = new TransferWindow();
    return Math.max(...Array.from({ length: 20 }, () => {
      const pending = [full];
      while (window.hasRoom(pending)) pending.push(full);
      window.record(MAX_WRITE_BLOCKS, elapsedMs(pending.length));
      return pending.length;
    }));
  };
  assert.equal(mostPending(() => 100), 4);
  assert.equal(mostPending((pending) => 84 * pending), 2, "100 Mbit/s");
  assert.equal(mostPending((pending) => 840 * pending), 1, "10 Mbit/s");
});

/** Returns the holder's `image`, and a link to the `other` one, which records what it is asked. */
async function imagePair(contents: Contents[], sizeBytes = MAX_COPY_BYTES) {
  using stack = new DisposableStack();
  const dir = stack.adopt(Deno.makeTempDirSync(), (dir) => Deno.removeSync(dir, { recursive: true }));
  const calls = stack.use(new SystemCalls()), asked: string[] = [];
  const stamp = { mountId: "m", epoch: 1, counter: 1, atMs: 0 };
  const [image, other] = await Promise.all(contents.map(async (content, index) => {
    const image = new Image(`${dir}/${index}`, calls);
    using file = Deno.createSync(image.path);
    for (const [block, byte] of Object.entries(content)) {
      file.seekSync(Number(block) * BLOCK_BYTES, Deno.SeekMode.Start);
      file.writeSync(Buffer.alloc(BLOCK_BYTES, byte));
    }
    await image.setStamp(stamp, sizeBytes);
    return image;
  }));
  const noted = <T>(call: string, result: T) => {
    asked.push(call);
    return result;
  };
  const address = { host: "127.0.0.1", port: 1, isFast: false };
  const peer: Peer = {
    id: "other",
    open: () => Promise.resolve(address),
    inspect: () => Promise.resolve({ stamp, sizeBytes, isUninterrupted: true }),
    track: () => Promise.resolve(),
    listData: (range) => noted("list", other.listData([range])),
    checksums: (blocks) => noted("checksums", other.checksums(blocks)),
    read: ({ blocks }) => other.read(blocks),
    write: ({ blocks, data }) => noted(`write ${blocks.length}`, other.write(blocks, data)),
    punch: ({ ranges }) => noted("punch", other.punch(ranges)),
  };
  const link = { ...address, peer, key: "" };
  const sendAll = async () => send(link, transfersOf(await extentsOf(image, EVERYTHING)), { image, signal });
  return Object.assign(stack.move(), { image, other, link, calls, asked, sendAll });
}

async function contentsOf(image: Image): Promise<Contents> {
  const blocks = await image.listData([{ first: 0, count: await image.dataBlocks() }]);
  const data = await image.read(blocks);
  return Object.fromEntries(blocks.map((block, at) => [block, data[at * BLOCK_BYTES]]));
}
