/**
 * The stamp is the version of a volume copy's data. It is stored in the last sector of the image, so that
 * restoring a disk snapshot rolls it back together with the data. The boot sector would not work: it shares a
 * block with the superblock, so ext4 would write old stamps back. See docs/explanations/mirrors.md.
 *
 * @module
 */

/** Size of an encoded stamp, in bytes. It is one sector, which a disk writes atomically. */
export const STAMP_BYTES = 512;
const FORMAT = /^hypercore-stamp (complete|incomplete) ([\w-]{1,36}) (\d{1,9}) (\d{1,15}) (\d{1,15})\n/;

/** A point in the history of a volume. A copy with this stamp has all writes that were completed before the stamp was made. */
export interface Stamp {
  /** Random id of the mount that wrote the stamp, `[\w-]{1,36}`. */
  mountId: string;
  /** Epoch of the volume's register at the start of the mount that wrote the stamp. */
  epoch: number;
  /** Sequence number, which increases by one with each stamp and continues across mounts. */
  counter: number;
  /** Time at which the stamp was written, in milliseconds since 1970. Used only for messages. */
  atMs: number;
  /** Set while a resync overwrites the copy, which then has no usable file system. */
  isIncomplete?: boolean;
}

/** What all stamps of one mount have in common. */
export type MountIdentity = Pick<Stamp, "mountId" | "epoch">;

/** What a node knows about how recent its copy of a volume is. */
export interface CopyAge {
  /** The copy's stamp. Absent for a blank copy, and for an image without a trailer. */
  stamp?: Stamp;
  /**
   * Whether the machine has run continuously since the copy received a stamp, so that the machine cannot have
   * been restored from a snapshot.
   */
  isUninterrupted: boolean;
}

/**
 * Returns the stamp for a copy that a resync is overwriting. The random `id` identifies this stage of the
 * resync.
 */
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

/** Parses the result of {@linkcode encodeStamp}. Returns undefined for any other text. */
export function decodeStamp(text: string): Stamp | undefined {
  const [, state, mountId, ...numbers] = FORMAT.exec(text) ?? [];
  if (state === undefined) return undefined;
  const [epoch, counter, atMs] = numbers.map(Number);
  return { mountId, epoch, counter, atMs, ...state === "incomplete" && { isIncomplete: true } };
}
