/**
 * Copies blocks of the holder's image to a peer. Holes and zeros travel as ranges, and become holes there.
 *
 * @module
 */
import { batchesOf, endOf, rangesOf, subtract } from "./block_ranges.ts";
import { type BlockRange, MAX_LISTED_BLOCKS, MAX_PUNCH_RANGES, MAX_WRITE_BLOCKS } from "../contract.ts";
import { type BlockImage, isZero } from "../image.ts";
import { callPeer, type PeerLink } from "../peer_link.ts";
import { pipeline, TransferWindow } from "./pipeline.ts";

/** Blocks of an image, divided into those that must be read and those that need not. */
export interface Extents {
  data: BlockRange[];
  holes: BlockRange[];
}

/** What one call carries: the contents of blocks, or holes. */
export interface Transfer {
  blocks: number[];
  holes: BlockRange[];
}

/** Finds the holes in ranges of an image. Leaves out the block with the stamp. */
export async function extentsOf(image: BlockImage, wanted: readonly BlockRange[]): Promise<Extents> {
  const ranges = subtract(wanted, [{ first: await image.dataBlocks(), count: Infinity }]);
  const data: BlockRange[] = [];
  for (let rest = ranges; rest.length > 0;) {
    const blocks = await image.listData(rest);
    data.push(...rangesOf(blocks));
    if (blocks.length < MAX_LISTED_BLOCKS) break;
    rest = subtract(rest, [{ first: 0, count: endOf(data.at(-1)!) }]);
  }
  return { data, holes: subtract(ranges, data) };
}

/** Divides extents into transfers. The holes go first, because they make room. */
export function* transfersOf({ data, holes }: Extents): Generator<Transfer> {
  for (let at = 0; at < holes.length; at += MAX_PUNCH_RANGES) {
    yield { blocks: [], holes: holes.slice(at, at + MAX_PUNCH_RANGES) };
  }
  for (const blocks of batchesOf(data, MAX_WRITE_BLOCKS)) yield { blocks, holes: [] };
}

/**
 * Resolves when the peer has all transfers on its disk. They can arrive in any order, so no block may be in two of them. Waits for
 * `onSent` after each, with the size of its blocks in bytes. Throws `PeerError`.
 */
export async function send(
  link: PeerLink,
  transfers: AsyncIterable<Transfer> | Iterable<Transfer>,
  { image, signal, onSent }: {
    image: BlockImage;
    signal: AbortSignal;
    onSent?: (bytes: number) => Promise<void>;
  },
): Promise<void> {
  const { peer, key } = link, window = new TransferWindow();
  const sent = pipeline(transfers, async ({ blocks, holes }, signal) => {
    if (holes.length > 0) await sendHoles(link, holes, signal);
    if (blocks.length === 0) return 0;
    const data = await image.read(blocks), startedMs = performance.now();
    if (isZero(data)) await sendHoles(link, rangesOf(blocks), signal);
    else {
      await callPeer(peer, (signal) => peer.write({ key, blocks, data }, signal), { signal });
      window.record(blocks.length, performance.now() - startedMs);
    }
    return data.length;
  }, { hasRoom: window.hasRoom, signal });
  for await (const bytes of sent) await onSent?.(bytes);
}

async function sendHoles({ peer, key }: PeerLink, ranges: BlockRange[], signal: AbortSignal): Promise<void> {
  await callPeer(peer, (signal) => peer.punch({ key, ranges }, signal), { signal });
}
