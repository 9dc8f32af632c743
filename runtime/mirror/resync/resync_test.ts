import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { sleep } from "../../lib/async.ts";
import {
  BLOCK_BYTES,
  type BlockRange,
  type CopyReport,
  MAX_COPY_BYTES,
  MAX_LISTED_BLOCKS,
  type Peer,
} from "../contract.ts";
import type { BlockImage } from "../image.ts";
import { CALL_TIMEOUT_MS } from "../peer_link.ts";
import { FULL_SPEED } from "../testing/store_node.ts";
import { blocksOf, countBlocks, endOf, rangesOf, subtract, takeBlocks, unite } from "./block_ranges.ts";
import { compareBlocks, compareParts } from "./comparison.ts";
import { pipeline } from "./pipeline.ts";
import { extentsOf } from "./differences.ts";
import { type Channel, type Slice, transfer } from "./transfer.ts";

const { signal } = FULL_SPEED;
const [DATA, HOLE] = [{ first: 0, count: 5_000 }, { first: 9_000, count: 1 }];
const EVERYTHING = [{ first: 0, count: MAX_COPY_BYTES / BLOCK_BYTES }];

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
    const { data, holes } = await extentsOf(EVERYTHING, { image, peer, signal });
    assert.equal(countBlocks(data), Math.ceil(all.length / own));
    assert.deepEqual(holes.flatMap(blocksOf), filled.filter((block) => block % own !== 0));
  }
});

Deno.test("ranges are subtracted, united and split like sets", () => {
  const setOf = (bits: number) => [0, 1, 2, 3, 4].filter((block) => bits >> block & 1);
  for (let a = 0; a < 32; a++) {
    for (let b = 0; b < 32; b++) {
      assert.deepEqual(subtract(rangesOf(setOf(a)), rangesOf(setOf(b), 2)), rangesOf(setOf(a & ~b)));
      assert.deepEqual(unite(rangesOf(setOf(a)), rangesOf(setOf(b))).flatMap(blocksOf), setOf(a | b));
      const parts = takeBlocks(rangesOf(setOf(a)), b).map((part) => part.flatMap(blocksOf));
      assert.deepEqual(parts, [setOf(a).slice(0, b), setOf(a).slice(b)]);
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
  const results = pipeline([1, 2, 3, 4], work, { hasCapacity: ({ length }) => length < 3, signal });
  await assert.rejects(Array.fromAsync(results), /it fails/);
  assert.deepEqual(aborted, [2, 3]);
});

Deno.test("a transfer frees the holes before it sends data", async () => {
  const [first] = await slicesOf({ roundTripMs: 1, blockMs: () => 1 });
  assert.deepEqual(first.ranges, [HOLE]);
});

Deno.test("a transfer fills a long link, but builds no queue on a slow one", async () => {
  const lastWindow = async (link: Link) => (await slicesOf(link)).at(-1)!.windowBlocks;
  assert.equal(await lastWindow({ roundTripMs: 100, blockMs: () => 0.5 }), 192);
  assert.equal(await lastWindow({ roundTripMs: 1, blockMs: () => 5 }), 11, "100 Mbit/s");
  assert.equal(await lastWindow({ roundTripMs: 1, blockMs: () => 60 }), 1, "9 Mbit/s");
});

Deno.test("a transfer reaches its full window within 8 MiB, also if a busy disk delays each start", async () => {
  for (const setupMs of [0, 2_000]) {
    const slices = await slicesOf({ roundTripMs: 20, blockMs: () => 0.3, setupMs });
    const small = slices.filter(({ windowBlocks }) => windowBlocks < 192).flatMap(({ ranges }) => ranges);
    assert.ok(countBlocks(small) * BLOCK_BYTES <= 8 << 20);
  }
});

Deno.test("a slice that a slower link delays is repeated in small parts", async () => {
  const slices = await slicesOf({ roundTripMs: 1, blockMs: (first) => first < 500 ? 0.1 : 10 });
  assert.equal(countBlocks(slices.flatMap(({ ranges }) => ranges)), DATA.count + HOLE.count);
  assert.ok(slices.every(({ ranges, windowBlocks }) => ranges[0].first < 500 || windowBlocks <= 6));
});

Deno.test("a comparison waits for a slow mirror, but not for one that reads nothing", async () => {
  using time = new FakeTime();
  const image = fake<BlockImage>({ checksums: () => Promise.resolve(new Uint8Array()) });
  const compare = (hashedBlocks: () => number) => {
    const peer = fake<Peer>({
      id: "b",
      checksums: (_, signal) => sleep(5 * CALL_TIMEOUT_MS, signal).then(() => new Uint8Array()),
      inspect: () => Promise.resolve({ hashedBlocks: hashedBlocks() } as CopyReport),
    });
    return time.run(compareBlocks(peer, [0], { image, signal }), { stepMs: 10_000 });
  };
  assert.deepEqual((await compare(() => performance.now())).differing, []);
  await assert.rejects(compare(() => 0), { peerId: "b", message: /no progress/ });
});

Deno.test("a fast link gives a slow disk no more than it can flush in time", async () => {
  using time = new FakeTime();
  const blockMs = 125;
  let cachedBlocks = 0;
  const channel = fake<Channel>({
    roundTripMs: 1,
    copy({ ranges }) {
      cachedBlocks += countBlocks(ranges);
      return Promise.resolve(1);
    },
    async flush() {
      const neededMs = cachedBlocks * blockMs;
      cachedBlocks = 0;
      assert.ok(neededMs < CALL_TIMEOUT_MS, `a flush takes ${neededMs} ms`);
      await sleep(neededMs);
    },
  });
  const copied = transfer(channel, { data: [DATA], holes: [] }, FULL_SPEED);
  await time.run(copied.then(() => channel.flush()), { stepMs: 10_000 });
});

interface Link {
  roundTripMs: number;
  /** Time that each slice takes before its blocks move. */
  setupMs?: number;
  /** Returns the time that each block of a slice takes. */
  blockMs(first: number): number;
}

/** Returns the slices that a transfer has completed. */
async function slicesOf({ roundTripMs, blockMs, setupMs = 0 }: Link): Promise<Slice[]> {
  using time = new FakeTime();
  const slices: Slice[] = [];
  const copy = async (slice: Slice) => {
    const { ranges, windowBlocks, limitMs } = slice;
    const neededMs = countBlocks(ranges) * Math.max(blockMs(ranges[0].first), roundTripMs / windowBlocks);
    await sleep(setupMs + Math.min(neededMs, limitMs));
    if (neededMs <= limitMs) slices.push(slice);
    return neededMs <= limitMs ? neededMs : undefined;
  };
  const channel = fake<Channel>({ roundTripMs, copy, flush: () => Promise.resolve() });
  await time.run(transfer(channel, { data: [DATA], holes: [HOLE] }, FULL_SPEED), { stepMs: 10_000 });
  return slices;
}
