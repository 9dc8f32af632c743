/**
 * Computes the size of a volume that was given no size. Its file system is sparse, and as large as the disks
 * of its copies allow. See docs/explanations/storage.md.
 *
 * @module
 */
import type { DiskLevel } from "../../../../runtime/kernel/disk_level.ts";
import { MAX_COPY_BYTES, MIN_COPY_BYTES } from "../../../../runtime/mirror/contract.ts";
import { ASSUMED_BYTES, leastSize, wholeSize } from "./mirror_settings.ts";

/** A volume counts as nearly full if less than this fraction of it is free. */
const LOW_SHARE = 0.1;
/**
 * An automatically sized volume is at most `AHEAD_BYTES` large, or `AHEAD_FACTOR` times its data if that is
 * more. The limit exists because the metadata of a large file system takes space and time to create, even if
 * it is empty.
 */
const [AHEAD_BYTES, AHEAD_FACTOR] = [2 ** 40, 4];
/**
 * The smallest growth step, as a fraction of the volume's size: `STEP` normally, and `URGENT_STEP` if the
 * volume is nearly full.
 */
const [STEP, URGENT_STEP] = [0.25, 0.05];

/**
 * Returns the size of a new volume, in bytes. `freeSpaces` has the bytes that each copy may occupy on its
 * node, or undefined for a node that does not report this.
 */
export function firstSize(dataBytes: number, freeSpaces: readonly (number | undefined)[]): number {
  const assumed = freeSpaces.map((freeSpace) => freeSpace ?? Math.max(ASSUMED_BYTES, 2 * dataBytes));
  return Math.max(MIN_COPY_BYTES, leastSize(dataBytes), possibleSize(dataBytes, assumed));
}

/** Returns the size to which a volume should grow now, or undefined if it should not grow. */
export function nextSize(
  { sizeBytes, level }: { sizeBytes: number; level: DiskLevel },
  freeSpaces: readonly number[],
): number | undefined {
  const dataBytes = level.total.bytes - level.free.bytes;
  const possible = possibleSize(dataBytes, freeSpaces);
  if (possible >= sizeBytes * (1 + (isNearlyFull(level) ? URGENT_STEP : STEP))) return possible;
  // ext4 gains inodes only by gaining blocks. So a volume that runs out of inodes must grow, even if its
  // sparse disk image then is nominally larger than the disks that store it.
  const larger = wholeSize(sizeBytes * (1 + STEP));
  const hasCapacity = Math.min(...freeSpaces) - dataBytes >= STEP * sizeBytes && larger <= MAX_COPY_BYTES;
  return isLow(level, "inodes") && hasCapacity ? larger : undefined;
}

/**
 * Returns how many bytes should be made available on each disk with a copy of the volume, by deleting unused
 * container images if necessary. If the volume is nearly full, this is enough for a full growth step.
 * Otherwise it is 0.
 */
export function neededSpace({ sizeBytes, level }: { sizeBytes: number; level: DiskLevel }): number {
  return isNearlyFull(level) ? level.total.bytes - level.free.bytes + STEP * sizeBytes : 0;
}

/**
 * Returns whether a file system is low on inodes or on free space. Space is measured against `capacityBytes`,
 * the most that its files may occupy.
 */
export function isNearlyFull({ free, total }: DiskLevel, capacityBytes = Infinity): boolean {
  const level = { free, total: { ...total, bytes: Math.min(total.bytes, capacityBytes) } };
  return isLow(level, "bytes") || isLow(level, "inodes");
}

function possibleSize(dataBytes: number, freeSpaces: readonly number[]): number {
  return wholeSize(Math.min(...freeSpaces, Math.max(AHEAD_BYTES, AHEAD_FACTOR * dataBytes), MAX_COPY_BYTES));
}

function isLow({ free, total }: DiskLevel, resource: "bytes" | "inodes"): boolean {
  return free[resource] < LOW_SHARE * total[resource];
}
