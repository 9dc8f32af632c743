/**
 * Operations that read all data of a volume's copy: making an unmounted copy identical to another node's
 * copy, and comparing a mounted copy with another node's copy.
 *
 * @module
 */
import { blocksOf, rangesOf, subtract } from "./block_ranges.ts";
import { compareBlocks, compareParts } from "./comparison.ts";
import { BLOCK_BYTES, CopiesDifferError, type PassOptions, type Peer, PeerError } from "../contract.ts";
import type { FrontEnd } from "../front_end.ts";
import type { BlockImage } from "../image.ts";
import { callPeer, openLink, type PeerLink } from "../peer_link.ts";
import { incompleteStamp, type Stamp } from "../stamp.ts";
import { findDifferences } from "./differences.ts";
import { type OpenChannel, pacer, transfer } from "./transfer.ts";

/** Options for resyncing or comparing two copies of a volume, including the primary's disk image. */
type Options = PassOptions & { image: BlockImage };

/**
 * Options of a resync, which overwrites one of the two copies. With `isOutdated`, that copy is marked as
 * incomplete before its first block is overwritten.
 */
type CopyOptions = Options & { openChannel: OpenChannel; isOutdated?: boolean };

/** Makes another node's copy of a volume identical to the local disk image, which must be unmounted. */
export async function equalize(link: PeerLink, options: CopyOptions): Promise<void> {
  await copyDifferences(link, { ...options, direction: "send", stamp: await options.image.stamp() });
}

/** Makes the unmounted local image identical to a peer's copy. */
export async function fetchDifferences(
  peer: Peer,
  options: Omit<CopyOptions, "bytesPerSecond">,
): Promise<void> {
  const { image, isOutdated } = options;
  const inspect = () => callPeer(peer, (signal) => peer.inspect(signal), options);
  const { sizeBytes } = await inspect();
  // Have the other node open its NBD export with a new TLS key, so that no former primary can modify that
  // node's copy any more.
  const link = await openLink(
    peer,
    { sizeBytes, hasTrailer: true, isContinued: false, isReadOnly: true },
    options,
  );
  const { stamp } = await inspect();
  if (stamp === undefined || stamp.isIncomplete) {
    throw new PeerError(peer.id, "its data is incomplete, or has no version stamp");
  }
  const own = await image.stamp();
  const staysIntact = own !== undefined && await image.sizeBytes() <= sizeBytes;
  const meanwhile = isOutdated && !staysIntact ? incompleteStamp(crypto.randomUUID()) : own;
  await image.setStamp(meanwhile ?? { ...stamp, counter: 0 }, sizeBytes);
  await copyDifferences(link, { ...options, bytesPerSecond: Infinity, direction: "receive", stamp });
}

/**
 * Finds the blocks in which two copies of a volume differ, and copies them in `direction`. `stamp` is the
 * source's version stamp, which the target gets at the end.
 */
async function copyDifferences(
  link: PeerLink,
  { stamp, ...options }: CopyOptions & { direction: "send" | "receive"; stamp: Stamp | undefined },
): Promise<void> {
  const isReceiving = options.direction === "receive";
  const { extents, comparedBytes } = options.onlyIfEqual
    ? await requireEqual(link.peer, options)
    : await findDifferences(link.peer, { ...options, isReceiving });
  // Connect to the mirror only now, but use the TLS key that it issued before its data was compared. If the
  // mirror's node has restarted in between, the key is no longer valid and the connection fails. That is
  // intended: the node's disk could have been restored from a snapshot, which would invalidate the
  // comparison.
  await using channel = await options.openChannel(link, options);
  if (options.isOutdated && stamp !== undefined && extents.data.length + extents.holes.length > 0) {
    await channel.setStamp(incompleteStamp(crypto.randomUUID()));
  }
  await transfer(channel, extents, { ...options, comparedBytes });
  await (stamp === undefined ? channel.flush() : channel.setStamp(stamp));
}

/**
 * Compares the local copy of a volume with a mirror's, and throws {@linkcode CopiesDifferError} at the first
 * difference. A hole counts as equal to written zeros. The result has the same form as that of {@linkcode
 * findDifferences}.
 */
async function requireEqual(peer: Peer, options: Options): ReturnType<typeof findDifferences> {
  let doneBytes = 0;
  for await (const { differing, readCount } of compareParts(peer, options)) {
    if (differing.length > 0) throw new CopiesDifferError(peer.id);
    doneBytes += readCount * BLOCK_BYTES;
    await options.onProgress?.({
      doneBytes,
      totalBytes: Math.max(doneBytes, options.dataBytes ?? 0),
      leftBytes: 0,
    });
  }
  return { extents: { data: [], holes: [] }, comparedBytes: doneBytes };
}

/**
 * Returns the blocks in which an in-sync mirror differs from the local copy. Blocks that the workload writes
 * during their comparison are not reported.
 */
export async function compare(peer: Peer, front: FrontEnd, options: Options): Promise<number[]> {
  const { signal } = options;
  const pace = pacer(options);
  const found: number[] = [];
  let doneBytes = 0;
  for await (const { blocks, differing, readCount } of compareParts(peer, options)) {
    doneBytes += readCount * BLOCK_BYTES;
    const totalBytes = Math.max(doneBytes, options.dataBytes ?? 0);
    await options.onProgress?.({ doneBytes, totalBytes, leftBytes: totalBytes - doneBytes });
    if (readCount > 0) await pace(readCount * BLOCK_BYTES);
    if (differing.length === 0) continue;
    const bitmap = await front.addBitmap(`compare-${peer.id}`, { signal });
    const suspect = blocks.filter((block) => block >= differing[0] && block <= differing.at(-1)!);
    const again = await compareBlocks(peer, suspect, options);
    await front.flush(signal);
    const written = await front.dirtyRanges(bitmap, signal);
    found.push(...subtract(rangesOf(again.differing), written).flatMap(blocksOf));
    await pace(suspect.length * BLOCK_BYTES);
  }
  return found;
}
