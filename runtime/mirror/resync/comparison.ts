/**
 * Finds the blocks in which two copies differ. The cost depends on the amount of data, not on the size of the
 * copies. See docs/explanations/storage.md.
 *
 * QEMU's own records cannot replace this comparison after a crash: persistent bitmaps need qcow2 and a clean
 * close, and `blklogwrites` logs a write only after it has happened.
 *
 * @module
 */
import { allDone } from "../../lib/async.ts";
import { whileProgressing } from "../../lib/progress.ts";
import {
  type BlockRange,
  MAX_CHECKSUM_BLOCKS,
  MAX_LISTED_BLOCKS,
  type Peer,
  PeerError,
} from "../contract.ts";
import { type BlockImage, differingBlocks } from "../image.ts";
import { CALL_TIMEOUT_MS, callPeer } from "../peer_link.ts";
import { batchesOf, endOf, rangesOf, subtract } from "./block_ranges.ts";
import { pipeline } from "./pipeline.ts";

/**
 * Number of checksum requests that are in flight at a time while two copies of a volume are compared. The
 * other node answers one at a time, and the queued requests keep its disk busy during the round trip.
 */
const PENDING_CALLS = 3;

interface Options {
  image: BlockImage;
  /** The blocks to compare; by default all. */
  ranges?: readonly BlockRange[];
  signal: AbortSignal;
  /**
   * Whether to read only the blocks that have data in both copies. Blocks that are holes in either copy are
   * then not reported as differing.
   */
  skipsHoles?: boolean;
}

/**
 * A batch of blocks that may have data, with the blocks that are known to be holes in the local copy and in
 * the peer's copy.
 */
interface Part {
  blocks: number[];
  ownHoles: number[];
  peerHoles: number[];
}

interface Outcome {
  differing: number[];
  /** Number of blocks that were read. Zero if all of them are holes in both copies. */
  readCount: number;
}

/**
 * Compares the local copy's blocks with another node's, and yields the result in batches. Skips the last
 * block, which holds the copy's version stamp. Throws {@linkcode PeerError}.
 */
export function compareParts(peer: Peer, options: Options): AsyncGenerator<Part & Outcome> {
  const { image, signal, skipsHoles } = options;
  return pipeline(
    listParts(peer, options),
    async (part, signal) => {
      const skipped = new Set(skipsHoles ? [...part.ownHoles, ...part.peerHoles] : []);
      const blocks = part.blocks.filter((block) => !skipped.has(block));
      return { ...part, ...await compareBlocks(peer, blocks, { image, signal }) };
    },
    { hasCapacity: ({ length }) => length < PENDING_CALLS, signal },
  );
}

/** Compares one batch of blocks with a peer's. Throws {@linkcode PeerError}. */
export async function compareBlocks(
  peer: Peer,
  blocks: number[],
  { image, signal }: Options,
): Promise<Outcome> {
  if (blocks.length === 0) return { differing: [], readCount: 0 };
  const sums = await allDone([
    image.checksums(blocks, signal),
    peerChecksums(peer, blocks, signal),
  ]);
  const isHole = sums.every(({ length }) => length === 0);
  return { differing: differingBlocks(blocks, sums), readCount: isHole ? 0 : blocks.length };
}

/** Calls `Peer.listData`, and checks the answer. Throws {@linkcode PeerError}. */
export async function listPeerData(peer: Peer, range: BlockRange, signal: AbortSignal): Promise<number[]> {
  const { first, count } = range;
  const blocks = await callPeer(peer, (signal) => peer.listData(range, signal), { signal });
  if (blocks.every((block, at) => block > (blocks[at - 1] ?? first - 1) && block < first + count)) {
    return blocks;
  }
  throw new PeerError(peer.id, "its list of blocks is invalid");
}

/**
 * Requests checksums from a peer, and waits for as long as the peer keeps reading, however slow or busy its
 * disk is. Throws {@linkcode PeerError}.
 */
function peerChecksums(peer: Peer, blocks: number[], signal: AbortSignal): Promise<Uint8Array> {
  const counter = async () =>
    (await callPeer(peer, (signal) => peer.inspect(signal), { signal })).hashedBlocks;
  const ask = () =>
    whileProgressing((signal) => peer.checksums(blocks, signal), {
      counter,
      idleMs: CALL_TIMEOUT_MS,
      signal,
    });
  return callPeer(peer, ask, { signal, timeoutMs: Infinity });
}

async function* listParts(peer: Peer, { ranges, ...options }: Options): AsyncGenerator<Part> {
  const { image } = options;
  const count = await image.dataBlocks();
  const short: BlockRange[] = [];
  if (ranges === undefined) return yield* partsWithData(peer, { first: 0, count }, options);
  for (const range of subtract(ranges, [{ first: count, count: Infinity }])) {
    // This range is a hole in the local copy. Ask the other node for its own holes only if the range is long
    // enough to justify a call, as after a trim. Short ranges are compared by checksum.
    if (range.count < MAX_CHECKSUM_BLOCKS) short.push(range);
    else {
      yield* wholeParts(image, short.splice(0));
      yield* partsWithData(peer, range, options);
    }
  }
  yield* wholeParts(image, short);
}

async function* wholeParts(image: BlockImage, ranges: readonly BlockRange[]): AsyncGenerator<Part> {
  for (const blocks of batchesOf(ranges, MAX_CHECKSUM_BLOCKS)) {
    const own = new Set(await image.listData(rangesOf(blocks)));
    yield { blocks, ownHoles: blocks.filter((block) => !own.has(block)), peerHoles: [] };
  }
}

async function* partsWithData(
  peer: Peer,
  range: BlockRange,
  { image, signal }: Options,
): AsyncGenerator<Part> {
  const end = endOf(range);
  let { first } = range;
  while (first < end) {
    const rest = { first, count: end - first };
    const [own, theirs] = await allDone([
      image.listData([rest]),
      listPeerData(peer, rest, signal),
    ]);
    // Each copy lists at most `MAX_LISTED_BLOCKS` blocks that have data. If a list has reached that length,
    // it may be truncated, so compare only up to its last block, and continue from there in the next
    // iteration.
    first = Math.min(
      ...[own, theirs].map((list) => list.length < MAX_LISTED_BLOCKS ? end : list.at(-1)! + 1),
    );
    const sets = [new Set(own), new Set(theirs)];
    const all = [...sets[0].union(sets[1])].filter((block) => block < first).sort((a, b) => a - b);
    while (all.length > 0) {
      const blocks = all.splice(0, MAX_CHECKSUM_BLOCKS);
      const [ownHoles, peerHoles] = sets.map((set) => blocks.filter((block) => !set.has(block)));
      yield { blocks, ownHoles, peerHoles };
    }
  }
}
