/**
 * Updates of a volume's register (its replicated state) that make restored data the volume's current data.
 *
 * @module
 */
import type { Stamp } from "../../../../runtime/mirror/stamp.ts";
import { rewind } from "./epochs.ts";
import {
  copiesOf,
  growsByItself,
  hasMinCopies,
  minCopiesOf,
  NO_LIMIT,
  PLAIN,
  stagedOf,
} from "./mirroring.ts";
import type { MirrorCopy, Mirroring, Register, Update } from "./register.ts";
import { hasDefaultMinimum } from "./spare.ts";

/** Settings of a new volume that begins as a disk image. Like a directory, it has one copy and no fixed size. */
export const SINGLE_IMAGE: Mirroring = { ...PLAIN, snapshots: true, limitBytes: NO_LIMIT };

/** An unmounted disk image that is not yet a copy of a volume. */
export interface DiskImage {
  /** Size of the image's file system, in bytes. */
  sizeBytes: number;
  stamp?: Stamp;
  /** The copies of the volume on other nodes that have the same content as this disk image. */
  mirrors: MirrorCopy[];
}

/**
 * The consent of a volume's primary node to switch the volume to restored data, given in the prepare phase of
 * an in-place restore. Any later mount, move or failover starts a new epoch of the volume, which voids the
 * consent.
 */
export interface Offer {
  /** The volume's replicated state after the primary has stopped the workloads and unmounted the volume. */
  register: Register;
  /** Id of the restored copy of the volume on its primary node. */
  copyId: string;
  /**
   * `atMs` is the time of the backup that is restored. `untilMs` is a time no earlier than any backup of the
   * data that the restore replaces. Both are in milliseconds since 1970.
   */
  atMs: number;
  untilMs: number;
  /** The restored disk image. Absent for a plain directory. */
  image?: DiskImage;
}

/**
 * Commits an in-place restore: replaces all copies of a volume with the restored ones, so that no former
 * mirror can take over. Rejected if the volume's epoch has changed since its primary prepared the restore, or
 * if there are fewer than `minCopies` restored copies, unless {@linkcode lowersMinimum} applies.
 */
export function acceptOffer({ register: known, copyId, image, ...times }: Offer): Update {
  return (current) => {
    const isStaged = ({ id }: MirrorCopy) => stagedOf(current).some((each) => each.id === id);
    if (current.generation !== known.generation || current.epoch !== known.epoch) return undefined;
    const next = { ...current, ...rewind(current, times), copyId, epoch: current.epoch + 1 };
    if (image === undefined) return copiesOf(current).length === 0 ? next : undefined;
    const mirrored = withImage(next, { ...image, mirrors: image.mirrors.filter(isStaged) });
    if (lowersMinimum({ register: current, image })) mirrored.mirroring.minCopies = 1;
    return hasMinCopies(mirrored) ? mirrored : undefined;
  };
}

/** Returns whether a restore lowers a default minimum, because no other node had room for the restored data. */
export function lowersMinimum({ register, image }: Pick<Offer, "register" | "image">): boolean {
  return hasDefaultMinimum(register.mirroring) && minCopiesOf(register) > 1 && image?.mirrors.length === 0;
}

/**
 * Returns the volume's replicated state with a restored disk image as the primary's copy. The state is marked
 * as cleanly unmounted, so that the first mount need not compare the copies.
 */
export function withImage(
  value: Register,
  { sizeBytes, stamp, mirrors }: DiskImage,
): Register & { mirroring: Mirroring } {
  const own = { id: value.copyId, nodeId: value.holder, nodeName: value.holderName };
  const before = value.mirroring ?? SINGLE_IMAGE;
  // A disk image that was restored from another volume's backup has that volume's epoch in its version stamp.
  // Choose a higher epoch, so that new writes count as newer.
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
  // Set `hasOldCopies`, so that the volume's record is kept after the volume is removed. A mirror that is
  // down at that time can then still learn of the removal.
  return { ...value, epoch, mirroring, hasOldCopies: true };
}
