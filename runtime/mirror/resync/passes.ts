/**
 * Passes over the blocks of the holder's copy: catch-up and comparison. They read the local file and call the peer's agent, so the
 * workload's writes never depend on them.
 *
 * @module
 */
import { sleep } from "../../lib/async.ts";
import { RuntimeError } from "../../lib/errors.ts";
import { blocksOf, countBlocks, rangesOf, subtract } from "./block_ranges.ts";
import { compareBlocks, compareParts } from "./comparison.ts";
import { BLOCK_BYTES, MAX_WRITE_BLOCKS, type PassOptions, type Peer, PeerError } from "../contract.ts";
import type { FrontEnd } from "../front_end.ts";
import type { BlockImage } from "../image.ts";
import { callPeer, openLink, type PeerLink, sendStamp } from "../peer_link.ts";
import { incompleteStamp } from "../stamp.ts";
import type { Stamper } from "../stamper.ts";
import { extentsOf, send, type Transfer, transfersOf } from "./transfer.ts";

/** A pass shorter than this leaves so few dirty blocks that writes can be paused for the final one, milliseconds. */
const SHORT_PASS_MS = 1_000;
/** Number of passes after which a catch-up gives up. */
const PASSES = 20;
/** Interval at which a paused pass asks whether it may continue, milliseconds. */
const PAUSE_MS = 100;

/** Options of a pass, with the holder's file. */
type Options = PassOptions & { image: BlockImage };

/** Makes a peer equal to the unmounted image. One that `isOutdated` is marked as incomplete meanwhile. */
export async function equalize(link: PeerLink, options: Options & { isOutdated?: boolean }): Promise<void> {
  if (options.isOutdated && await options.image.stamp() !== undefined) {
    await sendStamp(link, incompleteStamp(crypto.randomUUID()), options);
  }
  await sendDifferences(link, options);
  const stamp = await options.image.stamp();
  if (stamp !== undefined) await sendStamp(link, stamp, options);
}

/** Makes the unmounted image equal to a peer's; see `Holder.fetch`. */
export async function fetchDifferences(
  peer: Peer,
  { isOutdated, image, signal }: { isOutdated: boolean; image: BlockImage; signal: AbortSignal },
): Promise<void> {
  const options = { image, signal };
  const inspect = () => callPeer(peer, (signal) => peer.inspect(signal), options);
  const { sizeBytes } = await inspect();
  // With a new key, no former holder changes that copy any more.
  const { key } = await openLink(
    peer,
    { sizeBytes, hasTrailer: true, isContinued: false, isReadOnly: true },
    options,
  );
  const { stamp } = await inspect();
  if (stamp === undefined || stamp.isIncomplete) {
    throw new PeerError(peer.id, "its data is incomplete, or has no version stamp");
  }
  const meanwhile = isOutdated ? incompleteStamp(crypto.randomUUID()) : await image.stamp();
  await image.setStamp(meanwhile ?? { ...stamp, counter: 0 }, sizeBytes);
  const read = (blocks: number[]) => callPeer(peer, (signal) => peer.read({ key, blocks }, signal), options);
  for await (const { differing, peerHoles } of compareParts(peer, options)) {
    const freed = rangesOf(peerHoles);
    for (
      const { blocks, holes } of transfersOf({ data: subtract(rangesOf(differing), freed), holes: freed })
    ) {
      // Also before holes are punched, the read shows that the peer has not returned from a snapshot since it was opened.
      const data = await read(blocks);
      if (data.length !== blocks.length * BLOCK_BYTES) {
        throw new PeerError(peer.id, "its answer is incomplete");
      }
      await (holes.length > 0 ? image.punch(holes) : image.write(blocks, data));
    }
  }
  // Fails if the peer has restarted meanwhile, which its checksums would not show.
  await read([]);
  await image.setStamp(stamp, sizeBytes);
}

/** Sends a peer all blocks whose checksums differ. Returns the amount of data that it has reported as done, bytes. */
export async function sendDifferences(link: PeerLink, options: Options): Promise<number> {
  const { image, onProgress } = options, pace = pacer(options);
  let totalBytes = options.dataBytes ?? BLOCK_BYTES * await image.dataBlocks();
  let comparedBytes = 0, differingBytes = 0, unsentBytes = 0;
  const report = () => {
    totalBytes = Math.max(totalBytes, comparedBytes);
    // The rest is assumed to differ as much as what has been compared.
    const leftBytes = unsentBytes + (totalBytes - comparedBytes) * differingBytes / comparedBytes;
    return onProgress?.({ doneBytes: comparedBytes - unsentBytes, totalBytes, leftBytes });
  };
  const onSent = async (bytes: number) => {
    unsentBytes -= bytes;
    await report();
    await pace(bytes);
  };
  async function* transfers(): AsyncGenerator<Transfer> {
    for await (const { differing, ownHoles, readCount } of compareParts(link.peer, options)) {
      if (readCount === 0) continue;
      const holes = rangesOf(ownHoles), data = subtract(rangesOf(differing), holes);
      comparedBytes += readCount * BLOCK_BYTES;
      unsentBytes += countBlocks(data) * BLOCK_BYTES;
      differingBytes += countBlocks(data) * BLOCK_BYTES;
      await report();
      // Equal parts send nothing, but hashing them takes CPU time too.
      if (data.length === 0) await pace(0);
      yield* transfersOf({ data, holes });
    }
  }
  try {
    await send(link, transfers(), { ...options, onSent });
  } catch (error) {
    if (
      error instanceof PeerError && error.cause instanceof RuntimeError && error.cause.code === "exhausted"
    ) {
      // Otherwise each attempt would fail before it reaches the holes that make room.
      const { holes } = await extentsOf(image, [{ first: 0, count: await image.dataBlocks() }]);
      await send(link, transfersOf({ data: [], holes }), options);
    }
    throw error;
  }
  await onProgress?.({ doneBytes: totalBytes, totalBytes, leftBytes: 0 });
  return totalBytes;
}

/**
 * Resynchronizes a peer of a mounted volume by iterative pre-copy: each pass sends the blocks written during the previous one, until a
 * pass is short. If a pass does not halve the remainder, the rate limit doubles, since a mirror must keep up with the workload anyway.
 */
export async function catchUp(
  link: PeerLink,
  options: Options & { front: FrontEnd; stamper: Stamper },
): Promise<void> {
  const { front, stamper, signal, onProgress } = options;
  await stamper.beginCatchUp(link, signal);
  let { bytesPerSecond } = options, doneBytes = 0, lastCount = Infinity, isShort = false;
  const pass = async (bitmap?: string) => {
    if (bitmap === undefined) {
      doneBytes = await sendDifferences(link, options);
      return true;
    }
    const dirty = await front.dirtyRanges(bitmap, signal), startedMs = performance.now();
    const extents = await extentsOf(options.image, dirty), count = countBlocks(extents.data);
    if (count > lastCount / 2) bytesPerSecond *= 2;
    lastCount = count;
    const pace = pacer({ ...options, bytesPerSecond }), totalBytes = doneBytes + count * BLOCK_BYTES;
    const onSent = async (bytes: number) => {
      doneBytes += bytes;
      await onProgress?.({ doneBytes, totalBytes, leftBytes: totalBytes - doneBytes });
      await pace(bytes);
    };
    await send(link, transfersOf(extents), { ...options, onSent });
    isShort = countBlocks(dirty) <= MAX_WRITE_BLOCKS || performance.now() - startedMs < SHORT_PASS_MS;
    return true;
  };
  for (let count = 0; !isShort; count++) {
    if (count === PASSES) throw new PeerError(link.peer.id, "the workload writes faster than it catches up");
    await front.advanceBitmap(link.peer.id, pass, signal);
    await stamper.markIncomplete(link, signal);
  }
}

/** Returns the blocks in which a served peer differs. A block that is written just while it is compared does not count. */
export async function compare(peer: Peer, front: FrontEnd, options: Options): Promise<number[]> {
  const { signal } = options, pace = pacer(options), found: number[] = [];
  for await (const { blocks, differing, readCount } of compareParts(peer, options)) {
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

/** Returns a rate limiter: a function that sleeps as long as needed after `bytes` were transferred. */
function pacer({ bytesPerSecond, isPaused, signal }: PassOptions): (bytes: number) => Promise<void> {
  let lastMs = performance.now();
  return async (bytes) => {
    const leftMs = lastMs + 1_000 * bytes / bytesPerSecond - performance.now();
    if (leftMs > 0) await sleep(leftMs, signal);
    while (isPaused?.()) await sleep(PAUSE_MS, signal);
    lastMs = performance.now();
  };
}
