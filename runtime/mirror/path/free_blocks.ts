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

/** Punches holes where the file system has no data. `client` must write to all copies of the volume. */
export async function freeUnusedBlocks(
  image: Image,
  { client, signal }: { client: NbdClient; signal: AbortSignal },
): Promise<void> {
  const { code, stdout } = await runCommand({
    ...sandboxed({ program: "dumpe2fs", args: [image.path] }, { readable: [image.path] }),
    maxOutputBytes: MAX_LISTING_BYTES,
    timeoutMs: Infinity,
    signal,
  });
  for (let rest = code === 0 ? freeRanges(stdout) : []; rest.length > 0;) {
    const blocks = await image.listData(rest);
    for (const range of rangesOf(blocks, REQUEST_BLOCKS)) await untilAborted(client.zero(range), signal);
    rest = blocks.length < MAX_LISTED_BLOCKS ? [] : subtract(rest, [{ first: 0, count: blocks.at(-1)! + 1 }]);
  }
  await untilAborted(client.flush(), signal);
}

/**
 * Returns the blocks of a disk image that are wholly free according to the output of `dumpe2fs`. Returns none if
 * the file system has errors or a journal to replay, because its bitmaps may then omit blocks that are in use.
 */
export function freeRanges(listing: string): BlockRange[] {
  const isClean = /^Filesystem state: +clean$/m.test(listing) && !listing.includes("needs_recovery");
  if (!isClean || !/^Block size: +4096$/m.test(listing)) return [];
  const extents = listing.matchAll(/^ {2}Free blocks: (.*)$/gm).flatMap(([, list]) =>
    list.matchAll(/(\d+)-(\d+)/g)
  );
  return extents.flatMap(([, from, to]) => {
    const first = Math.ceil(Number(from) / EXT4_BLOCKS);
    const count = Math.floor((Number(to) + 1) / EXT4_BLOCKS) - first;
    return count > 0 ? [{ first, count }] : [];
  }).toArray();
}
