/**
 * Gives the space of deleted files back to the disks while a volume's file system is not mounted. A mounted file
 * system can do that only on the faster data path; see trimmer.ts.
 *
 * @module
 */
import { untilAborted } from "../../lib/async.ts";
import { runCommand } from "../../lib/command.ts";
import { sandboxed } from "../../volumes/sandbox.ts";
import { BLOCK_BYTES, type BlockRange, MAX_LISTED_BLOCKS } from "../contract.ts";
import type { Image } from "../image.ts";
import type { NbdClient } from "../nbd.ts";
import { rangesOf, subtract } from "../resync/block_ranges.ts";

/** Number of ext4's blocks of 4 KiB in one block of a disk image. */
const EXT4_BLOCKS = BLOCK_BYTES / 4_096;
/** Number of blocks that one request frees. A longer request would delay the probes of the mirrors. */
const REQUEST_BLOCKS = 256;
/** Maximum size of the listing of a file system's block groups. Nothing is freed if the listing is longer. */
const MAX_LISTING_BYTES = 128 << 20;
/** Signs of a journal to replay, a recorded error, or a damaged group descriptor. `dumpe2fs` succeeds despite them. */
const DOUBTS = /needs_recovery|^Journal start: +[1-9]|^FS Error count:|\(EXPECTED /m;

/**
 * Punches holes where the file system has no data. `client` must write to all copies of the volume. Returns false,
 * and frees nothing, if the last unmount was not clean.
 */
export async function freeUnusedBlocks(
  image: Image,
  { client, signal }: { client: NbdClient; signal: AbortSignal },
): Promise<boolean> {
  // Without a listing, the mount goes on. Otherwise the next attempt would restart the workloads again.
  const result = await runCommand({
    ...sandboxed({ program: "dumpe2fs", args: [image.path] }, { readable: [image.path] }),
    maxOutputBytes: MAX_LISTING_BYTES,
    timeoutMs: Infinity,
    signal,
  }).catch(() => void signal.throwIfAborted());
  for (let rest = result?.code === 0 ? freeRanges(result.stdout) : []; rest.length > 0;) {
    const blocks = await image.listData(rest);
    for (const range of rangesOf(blocks, REQUEST_BLOCKS)) await untilAborted(client.zero(range), signal);
    rest = blocks.length < MAX_LISTED_BLOCKS ? [] : subtract(rest, [{ first: 0, count: blocks.at(-1)! + 1 }]);
  }
  await untilAborted(client.flush(), signal);
  return !result?.stdout.match(/^Filesystem features:.* needs_recovery/m);
}

/**
 * Returns the blocks of a disk image that are wholly free according to the output of `dumpe2fs`. Returns none if
 * the bitmaps may omit blocks that are in use. e2fsck could repair such a bitmap, but not a hole in a file.
 */
export function freeRanges(listing: string): BlockRange[] {
  const isClean = /^Filesystem state: +clean$/m.test(listing) && !DOUBTS.test(listing);
  if (!isClean || !/^Block size: +4096$/m.test(listing)) return [];
  // The header has free text, such as the path of the last mount.
  const groups = listing.slice(listing.lastIndexOf("\nGroup 0: ")).split("\nGroup ").slice(1).map(
    freeExtents,
  );
  if (!groups.every((extents) => extents !== undefined)) return [];
  return groups.flat().flatMap(([from, to]) => {
    const first = Math.ceil(from / EXT4_BLOCKS);
    const count = Math.floor((to + 1) / EXT4_BLOCKS) - first;
    return count > 0 ? [{ first, count }] : [];
  });
}

/** Returns the free extents in the listing of one block group, or undefined if they contradict its counter. */
function freeExtents(group: string): [from: number, to: number][] | undefined {
  const [, counter, list = ""] = /^ {2}(\d+) free blocks, .*\n {2}Free blocks: (.*)$/m.exec(group) ?? [];
  const extents = Array.from(
    list.matchAll(/(\d+)(?:-(\d+))?/g),
    ([, from, to = from]): [number, number] => [Number(from), Number(to)],
  );
  return extents.reduce((sum, [from, to]) => sum + to - from + 1, 0) === Number(counter)
    ? extents
    : undefined;
}
