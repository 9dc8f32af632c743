/**
 * The steps of a register that make restored data current.
 *
 * @module
 */
import type { Stamp } from "../../../../runtime/mirror/stamp.ts";
import { rewind } from "./epochs.ts";
import { copiesOf, growsByItself, hasMinCopies, NO_LIMIT, PLAIN, stagedOf } from "./mirroring.ts";
import type { MirrorCopy, Mirroring, Register, Update } from "./register.ts";

/** Settings of a new volume that begins as a disk image. Like a directory, it has one copy and no fixed size. */
export const SINGLE_IMAGE: Mirroring = { ...PLAIN, snapshots: true, limitBytes: NO_LIMIT };

/** An unmounted disk image that is not yet a copy of a volume. */
export interface DiskImage {
  /** Room for its file system. */
  sizeBytes: number;
  stamp?: Stamp;
  /** Copies on other nodes that are equal to it. */
  mirrors: MirrorCopy[];
}

/** A holder's consent to a restore in place. Any later epoch voids it, as does each mount, move and failover. */
export interface Offer {
  /** The value after the holder has stopped the workloads, and unmounted the volume. */
  register: Register;
  /** Id of the holder's restored copy. */
  copyId: string;
  /** Time of the backup, and a time that no backup of the replaced data exceeds; milliseconds since 1970. */
  atMs: number;
  untilMs: number;
  /** Absent for a plain directory. */
  image?: DiskImage;
}

/**
 * Replaces all copies of a volume by the restored ones, so that no former mirror can take over. Refused if the offer is void, or has fewer
 * than `minCopies`.
 */
export function acceptOffer({ register: known, copyId, image, ...times }: Offer): Update {
  return (current) => {
    const isStaged = ({ id }: MirrorCopy) => stagedOf(current).some((each) => each.id === id);
    if (current.generation !== known.generation || current.epoch !== known.epoch) return undefined;
    const next = { ...current, ...rewind(current, times), copyId, epoch: current.epoch + 1 };
    if (image === undefined) return copiesOf(current).length === 0 ? next : undefined;
    const mirrored = withImage(next, { ...image, mirrors: image.mirrors.filter(isStaged) });
    return hasMinCopies(mirrored) ? mirrored : undefined;
  };
}

/** Returns a value whose holder's copy is this image. Its history begins there, as after a clean unmount, so the first mount compares nothing. */
export function withImage(value: Register, { sizeBytes, stamp, mirrors }: DiskImage): Register {
  const own = { id: value.copyId, nodeId: value.holder, nodeName: value.holderName };
  const before = value.mirroring ?? SINGLE_IMAGE;
  // An image from another volume has the epochs of that one in its stamp.
  const epoch = Math.max(value.epoch, (stamp?.epoch ?? 0) + 1);
  const mirroring = {
    ...before,
    sizeBytes: growsByItself(value) ? sizeBytes : Math.max(sizeBytes, before.sizeBytes),
    limitBytes: before.limitBytes || before.sizeBytes,
    copies: [own, ...mirrors].map((copy) => ({ ...copy, isInSync: true })),
    staged: [],
    isClean: true,
    lineage: { sinceEpoch: epoch, mountId: "", ends: stamp === undefined ? [] : [stamp] },
    comparedAtMs: stamp?.atMs ?? 0,
    differingBlocks: 0,
    isNearlyFull: false,
    isDamaged: false,
    hasError: false,
    errorCount: 0,
  };
  if (mirrors.length > 0) delete mirroring.awaitsFirstMirror;
  // The record must outlast the volume, so that a mirror that is away learns of the removal.
  return { ...value, epoch, mirroring, hasOldCopies: true };
}
