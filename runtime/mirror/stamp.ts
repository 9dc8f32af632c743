/**
 * The stamp is the version of a copy's data. It is stored in the last sector of the image, so that a disk snapshot rolls it back
 * together with the data. The boot sector would not do: it shares a block with the superblock, so ext4 would write old stamps back.
 * See docs/explanations/mirrors.md.
 *
 * @module
 */

/** Size of an encoded stamp, bytes: one sector, which a disk writes whole or not at all. */
export const STAMP_BYTES = 512;
const FORMAT = /^hypercore-stamp (complete|incomplete) ([\w-]{1,36}) (\d{1,9}) (\d{1,15}) (\d{1,15})\n/;

/** A point in the history of a volume. A copy with this stamp has all writes that were completed before the stamp was made. */
export interface Stamp {
  /** Random id of the mount that has made it, `[\w-]{1,36}`. */
  mountId: string;
  /** Epoch of the register in which that mount began. */
  epoch: number;
  /** Increases by one with each stamp, also from one mount to the next. */
  counter: number;
  /** Time at which it was made, milliseconds since 1970; only for messages. */
  atMs: number;
  /** Set while a catch-up overwrites the copy, which then has no usable file system. */
  isIncomplete?: boolean;
}

/** What all stamps of one mount have in common. */
export type MountIdentity = Pick<Stamp, "mountId" | "epoch">;

/** What a node knows about the age of its copy. */
export interface CopyAge {
  /** Absent for a blank copy, and for an image without a trailer. */
  stamp?: Stamp;
  /** Whether the machine has run without a break since the copy got a stamp, so that it cannot have returned from a snapshot. */
  isUninterrupted: boolean;
}

/** Returns the stamp of a copy that a catch-up is overwriting. The random `id` identifies this stage of the catch-up. */
export function incompleteStamp(id: string): Stamp {
  return { mountId: id, epoch: 0, counter: 0, atMs: 0, isIncomplete: true };
}

/** Reports whether `stamp` is `baseline`, or a later stamp of the same mount. False if either is absent. */
export function hasReached(stamp: Stamp | undefined, baseline: Stamp | undefined): boolean {
  return stamp !== undefined && stamp.mountId === baseline?.mountId && stamp.counter >= baseline.counter;
}

/** Reports whether two stamps are present and equal. */
export function isSameStamp(a: Stamp | undefined, b: Stamp | undefined): boolean {
  return hasReached(a, b) && hasReached(b, a);
}

/** Returns a stamp as {@linkcode STAMP_BYTES} characters of ASCII. */
export function encodeStamp({ isIncomplete, mountId, epoch, counter, atMs }: Stamp): string {
  const state = isIncomplete ? "incomplete" : "complete";
  return `hypercore-stamp ${state} ${mountId} ${epoch} ${counter} ${atMs}\n`.padEnd(STAMP_BYTES, "\0");
}

/** Reverses {@linkcode encodeStamp}. Returns undefined for any other text. */
export function decodeStamp(text: string): Stamp | undefined {
  const [, state, mountId, ...numbers] = FORMAT.exec(text) ?? [];
  if (state === undefined) return undefined;
  const [epoch, counter, atMs] = numbers.map(Number);
  return { mountId, epoch, counter, atMs, ...state === "incomplete" && { isIncomplete: true } };
}
