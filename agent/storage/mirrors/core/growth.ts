/**
 * How large a volume without a size is. Its file system is sparse, and as large as the disks of its copies allow. See
 * docs/explanations/mirrors.md.
 *
 * @module
 */
import type { DiskLevel } from "../../../../runtime/disk_level.ts";
import { MAX_COPY_BYTES, MIN_COPY_BYTES } from "../../../../runtime/mirror/contract.ts";
import { ASSUMED_BYTES, leastSize, wholeSize } from "./mirror_settings.ts";

/** Free share of a volume below which it is nearly full. */
const LOW_SHARE = 0.1;
/** A volume is at most this large, or {@linkcode AHEAD_FACTOR} times its data, because the tables of an empty one take space and time too. */
const [AHEAD_BYTES, AHEAD_FACTOR] = [2 ** 40, 4];
/** Smallest growth as a share of the size: in general, and of a volume that is nearly full. */
const [STEP, URGENT_STEP] = [0.25, 0.05];

/** Returns the size of a new volume. `rooms` has the space that each copy can take, bytes; undefined for a node that does not tell. */
export function firstSize(dataBytes: number, freeSpaces: readonly (number | undefined)[]): number {
  const assumed = freeSpaces.map((freeSpace) => freeSpace ?? Math.max(ASSUMED_BYTES, 2 * dataBytes));
  return Math.max(MIN_COPY_BYTES, leastSize(dataBytes), possibleSize(dataBytes, assumed));
}

/** Returns the size to which a volume should grow now; undefined if it should not. */
export function nextSize(
  { sizeBytes, level }: { sizeBytes: number; level: DiskLevel },
  freeSpaces: readonly number[],
): number | undefined {
  const dataBytes = level.total.bytes - level.free.bytes;
  const possible = possibleSize(dataBytes, freeSpaces);
  if (possible >= sizeBytes * (1 + (isNearlyFull(level) ? URGENT_STEP : STEP))) return possible;
  // ext4 gets inodes only with blocks, so a volume of tiny files becomes larger than its disks.
  const larger = wholeSize(sizeBytes * (1 + STEP));
  const hasCapacity = Math.min(...freeSpaces) - dataBytes >= STEP * sizeBytes && larger <= MAX_COPY_BYTES;
  return isLow(level, "inodes") && hasCapacity ? larger : undefined;
}

/** Returns the space for which unused images make way on the disk of each copy, bytes: that of a full step, once a growth is urgent. */
export function neededSpace({ sizeBytes, level }: { sizeBytes: number; level: DiskLevel }): number {
  return isNearlyFull(level) ? level.total.bytes - level.free.bytes + STEP * sizeBytes : 0;
}

/** Reports whether a file system has few inodes left, or little space of the `capacityBytes` that files may take. */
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
