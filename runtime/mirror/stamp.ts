/**
 * Version stamps, which tell how recent the data of a volume copy is. The stamp is stored in the last sector
 * of the disk image, so that restoring a disk snapshot rolls it back together with the data. The boot sector
 * would not work: it shares a block with the superblock, so ext4 would write old stamps back. See
 * docs/explanations/storage.md.
 *
 * @module
 */

/**
 * Size of an encoded version stamp of a volume copy, in bytes. It is one sector, which a disk writes
 * atomically.
 */
export const STAMP_BYTES = 512;
const FORMAT = /^hypercore-stamp (complete|incomplete) ([\w-]{1,36}) (\d{1,9}) (\d{1,15}) (\d{1,15})\n/;

/**
 * A version stamp, which marks a point in the write history of a volume. A copy of the volume that has this
 * stamp contains all writes that were completed before the stamp was made.
 */
export interface Stamp {
  /**
   * Random id of the volume mount that wrote this version stamp into the volume's copy. Matches
   * `[\w-]{1,36}`.
   */
  mountId: string;
  /**
   * The volume's epoch at the start of the mount that wrote this version stamp. The epoch numbers the
   * cluster's successive decisions about which node is the primary and which copies are in sync.
   */
  epoch: number;
  /**
   * Sequence number of this version stamp. It increases by one with each stamp, and continues across mounts
   * of the volume.
   */
  counter: number;
  /** Time at which this version stamp was written, in milliseconds since 1970. Used only for messages. */
  atMs: number;
  /**
   * Set while a resync overwrites this copy of the volume. Until the resync ends, the copy has no usable file
   * system.
   */
  isIncomplete?: boolean;
}

/**
 * The fields that identify one mount of a volume. They are the same in all version stamps that are written to
 * the copies during that mount.
 */
export type MountIdentity = Pick<Stamp, "mountId" | "epoch">;

/** What a node knows about how recent its copy of a volume is. */
export interface CopyAge {
  /**
   * The version stamp that is stored in this copy of the volume, which tells how recent the data is. Absent
   * if the copy is blank, or if its disk image has no space for a stamp after the end of the file system.
   */
  stamp?: Stamp;
  /**
   * Whether the machine has run without interruption since the primary wrote the version stamp to this copy.
   * If so, the machine cannot have been reset to an older snapshot since.
   */
  isUninterrupted: boolean;
}

/**
 * Returns the version stamp that marks a copy as incomplete while a resync overwrites it. The random `id`
 * identifies this stage of the resync.
 */
export function incompleteStamp(id: string): Stamp {
  return { mountId: id, epoch: 0, counter: 0, atMs: 0, isIncomplete: true };
}

/**
 * Reports whether the data version `stamp` equals `baseline`, or is a later version that was written during
 * the same mount of the volume. False if either is absent.
 */
export function hasReached(stamp: Stamp | undefined, baseline: Stamp | undefined): boolean {
  return stamp !== undefined && stamp.mountId === baseline?.mountId && stamp.counter >= baseline.counter;
}

/** Reports whether both version stamps of a volume's data are defined and equal. */
export function isSameStamp(a: Stamp | undefined, b: Stamp | undefined): boolean {
  return hasReached(a, b) && hasReached(b, a);
}

/** Encodes a volume copy's version stamp as {@linkcode STAMP_BYTES} characters of ASCII. */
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
