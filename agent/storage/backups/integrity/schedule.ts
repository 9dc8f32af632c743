/**
 * Which part of a repository is read back when, on a node and offsite.
 *
 * @module
 */

/** Number of parts in which the data of a repository is read back, one after the other. */
export const READ_PARTS = 30;
/** Minimum interval between two readings, milliseconds. */
export const READ_EVERY_MS = 86_400_000;

/** The part that was read last, and when, in milliseconds since the epoch. */
export interface ReadProgress {
  readPart: number;
  readAtMs: bigint;
}

/** Returns the parts that are due, each from 1 to {@linkcode READ_PARTS}: one for each interval since the last reading. */
export function dueParts({ readPart, readAtMs }: ReadProgress, nowMs: number): number[] {
  // A time in the future comes from a clock that was ahead.
  const intervals = Math.floor(Math.abs(nowMs - Number(readAtMs)) / READ_EVERY_MS);
  return Array.from({ length: Math.min(intervals, READ_PARTS) }, (_, i) => (readPart + i) % READ_PARTS + 1);
}

/** Returns the part of the data file with this name, as `restic check --read-data-subset` assigns it. */
export function partOf(name: string): number {
  return parseInt(name.slice(0, 2), 16) % READ_PARTS + 1;
}
