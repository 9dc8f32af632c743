/**
 * Finds the blocks that a transfer must copy. Nothing in this file modifies a volume copy.
 *
 * @module
 */
import { BLOCK_BYTES, type BlockRange, MAX_LISTED_BLOCKS, type PassOptions, type Peer } from "../contract.ts";
import type { BlockImage } from "../image.ts";
import { countBlocks, endOf, rangesOf, subtract } from "./block_ranges.ts";
import { compareParts, listPeerData } from "./comparison.ts";
import { type Extents, pacer } from "./transfer.ts";

/**
 * Compares all data of the local image with a peer's, and returns the blocks to copy. With `isReceiving`, the
 * peer is the source. Throws `PeerError`.
 */
export async function findDifferences(
  peer: Peer,
  options: PassOptions & { image: BlockImage; isReceiving?: boolean },
): Promise<{ extents: Extents; comparedBytes: number }> {
  const extents: Extents = { data: [], holes: [] };
  const pace = pacer(options);
  let totalBytes = options.dataBytes ?? BLOCK_BYTES * await options.image.dataBlocks();
  let seenBytes = 0;
  let differingBytes = 0;
  for await (const part of compareParts(peer, { ...options, skipsHoles: true })) {
    const { blocks, differing, ownHoles, peerHoles, readCount } = part;
    const [freed, missing] = options.isReceiving ? [peerHoles, ownHoles] : [ownHoles, peerHoles];
    const data = rangesOf([...differing, ...missing].sort((a, b) => a - b));
    extents.data.push(...data);
    extents.holes.push(...rangesOf(freed));
    seenBytes += (blocks.length - freed.length) * BLOCK_BYTES;
    differingBytes += countBlocks(data) * BLOCK_BYTES;
    totalBytes = Math.max(totalBytes, seenBytes);
    // Estimate how many bytes the resync has to send in total, by assuming that the rest of the volume
    // differs as much as the part compared so far.
    const leftBytes = totalBytes * differingBytes / Math.max(1, seenBytes);
    const progress = { doneBytes: seenBytes - differingBytes, totalBytes, leftBytes };
    // Call `onProgress` only if blocks were read from disk, because it may pause this resync to let other
    // volumes' resyncs run. A comparison with a new, empty mirror reads nothing, so it need not wait for
    // them.
    if (readCount > 0) await options.onProgress?.(progress);
    await pace(0);
  }
  return { extents, comparedBytes: totalBytes };
}

/**
 * Splits the blocks that a resync must send into those with data and those that are holes in the local image.
 * Omits the holes that the mirror has too, and the last block, which holds the version stamp. Throws
 * `PeerError`.
 */
export async function extentsOf(
  wanted: readonly BlockRange[],
  { image, peer, signal }: { image: BlockImage; peer: Peer; signal: AbortSignal },
): Promise<Extents> {
  const ranges = subtract(wanted, [{ first: await image.dataBlocks(), count: Infinity }]);
  const data = await listAll(ranges, (rest) => image.listData(rest));
  const holes = subtract(ranges, data);
  const theirs = await listAll(holes, ([{ first }]) => {
    return listPeerData(peer, { first, count: endOf(holes.at(-1)!) - first }, signal);
  });
  return { data, holes: subtract(holes, subtract(holes, theirs)) };
}

/**
 * Collects the blocks that `list` reports within `ranges`. Each call of `list` returns at most
 * `MAX_LISTED_BLOCKS` blocks, so it is called again for the rest of the ranges.
 */
async function listAll(
  ranges: BlockRange[],
  list: (rest: BlockRange[]) => Promise<number[]>,
): Promise<BlockRange[]> {
  const found: BlockRange[] = [];
  for (let rest = ranges; rest.length > 0;) {
    const blocks = await list(rest);
    found.push(...rangesOf(blocks));
    if (blocks.length < MAX_LISTED_BLOCKS) break;
    rest = subtract(rest, [{ first: 0, count: blocks.at(-1)! + 1 }]);
  }
  return found;
}
