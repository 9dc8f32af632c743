/**
 * Decides which part of a backup repository is verified when, both on nodes and offsite.
 *
 * @module
 */

/** Number of parts into which a repository's data is divided for verification. One part is read at a time. */
export const READ_PARTS = 30;
/**
 * A backup repository is verified one part at a time. This is the minimum interval between two parts, in
 * milliseconds.
 */
export const READ_EVERY_MS = 86_400_000;

/** The part of a repository that was verified last, and when, in milliseconds since the epoch. */
export interface ReadProgress {
  readPart: number;
  readAtMs: bigint;
}

/**
 * A backup repository is verified in {@linkcode READ_PARTS} parts, one per interval. Returns the numbers of
 * the parts that are due, counting from 1: one part for each interval that has passed since the last
 * verification.
 */
export function dueParts({ readPart, readAtMs }: ReadProgress, nowMs: number): number[] {
  // Use the absolute difference. If a wrong clock has dated the last verification in the future, the next one
  // would otherwise be postponed until then.
  const intervals = Math.floor(Math.abs(nowMs - Number(readAtMs)) / READ_EVERY_MS);
  return Array.from({ length: Math.min(intervals, READ_PARTS) }, (_, i) => (readPart + i) % READ_PARTS + 1);
}

/**
 * A backup repository is verified in numbered parts. Returns the part to which the data file with this name
 * belongs, using the same rule as restic's `--read-data-subset`.
 */
export function partOf(name: string): number {
  return parseInt(name.slice(0, 2), 16) % READ_PARTS + 1;
}
