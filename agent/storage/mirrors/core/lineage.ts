/**
 * Detects stale and diverged copies of a volume. Each copy stores the version of its data (its stamp), and
 * the volume's replicated state stores the history of its mounts (the lineage). Comparing them shows which
 * copy was rolled back by a disk snapshot, and which has writes that the volume lacks. See
 * docs/explanations/storage.md.
 *
 * The counters of copies in sync can differ by one, because the primary may crash while it writes a stamp.
 *
 * @module
 */
import { type CopyAge, isSameStamp, type Stamp } from "../../../../runtime/mirror/stamp.ts";
import type { Lineage, Register } from "../../volumes/core/register.ts";

/**
 * Maximum number of past mounts that a volume's replicated state remembers. A copy that was last written
 * during an even earlier mount counts as diverged, and is never overwritten.
 */
export const MAX_LINEAGE_MOUNTS = 32;

/**
 * Adds an entry to the volume's history of mounts. `from` is the version (stamp) that the copies have at this
 * point. `mountId` identifies the mount that now starts from this version, and is empty if the entry records
 * a clean unmount.
 */
export function continueLineage(
  { epoch, mirroring }: Register,
  { from, mountId }: { from: Stamp | undefined; mountId: string },
): Lineage {
  const { sinceEpoch = from?.epoch ?? epoch, ends = [] } = mirroring?.lineage ?? {};
  const kept = from === undefined ? [] : [...ends.filter((end) => end.epoch < from.epoch), from];
  return { sinceEpoch, mountId, ends: kept.slice(-MAX_LINEAGE_MOUNTS) };
}

/**
 * Returns whether a copy may have acknowledged writes that the volume lacks. Such a copy must be neither
 * overwritten nor deleted.
 */
export function hasDiverged(stamp: Stamp | undefined, { mirroring }: Register): boolean {
  const lineage = mirroring?.lineage;
  if (lineage === undefined || stamp === undefined || stamp.counter === 0) return false;
  if (stamp.epoch < lineage.sinceEpoch || stamp.mountId === lineage.mountId) return false;
  const end = lineage.ends.findLast(({ epoch }) => epoch <= stamp.epoch);
  const steps = stamp.counter - (end?.counter ?? 0);
  // Decide whether this copy has writes that the volume's history lacks. `end` is the data version at which a
  // mount ended according to that history, and `steps` is how many versions this copy is ahead of `end`. A
  // copy from that same mount has diverged if it is more than one version ahead. A copy from a mount that the
  // history does not list has diverged unless it is exactly one version ahead, because a mount's first
  // version precedes all of its writes.
  return stamp.mountId === end?.mountId ? steps > 1 : steps !== 1;
}

/**
 * Returns whether the volume's replicated state `value` proves that a copy with the version `stamp` lacks
 * acknowledged writes. That is possible even if the state lists the copy as in sync.
 */
export function isOutdated(stamp: Stamp | undefined, value: Register): boolean {
  if (stamp?.isIncomplete || hasDiverged(stamp, value)) return true;
  const end = value.mirroring?.lineage?.ends.at(-1);
  if (end === undefined || end.counter === 0) return false;
  return stamp === undefined || stamp.epoch < end.epoch || stamp.counter < end.counter;
}

/**
 * Returns whether a copy's version (`stamp`) is further behind the version `other` than is possible for two
 * in-sync copies.
 */
export function isFarBehind(stamp: Stamp | undefined, other: Stamp | undefined): boolean {
  return counterOf(other) - counterOf(stamp) > 1;
}

/**
 * Returns whether the volume was unmounted cleanly, and a copy still has the version (`stamp`) that was
 * recorded at that unmount.
 */
export function matchesCleanUnmount(stamp: Stamp | undefined, { mirroring }: Register): boolean {
  const { isClean = false, lineage } = mirroring ?? {};
  return isClean && lineage?.mountId === "" && isSameStamp(stamp, lineage.ends.at(-1));
}

/** Returns whether a volume's copy that is recorded as in sync certainly has all acknowledged writes. */
export function hasAllWrites({ stamp, isUninterrupted }: CopyAge, value: Register): boolean {
  return matchesCleanUnmount(stamp, value) || (isUninterrupted && !isOutdated(stamp, value));
}

/**
 * Returns the newest of the copies that are listed as in sync, or undefined if all are incomplete. On a tie,
 * the first one wins.
 */
export function newestCopy<T extends CopyAge>(copies: readonly T[], value: Register): T | undefined {
  const complete = copies.filter(({ stamp }) => !stamp?.isIncomplete);
  const recent = complete.filter(({ stamp }) => !isOutdated(stamp, value));
  const [highest] = (recent.length > 0 ? recent : complete)
    .filter(({ stamp }) => !hasDiverged(stamp, value))
    .sort((a, b) => counterOf(b.stamp) - counterOf(a.stamp));
  // Prefer a copy that provably has all writes. Comparing version stamps is not enough: a stamp is updated
  // only from time to time, so two copies with the same stamp can differ in the writes made since.
  return recent.find((copy) => hasAllWrites(copy, value) && !isFarBehind(copy.stamp, highest.stamp)) ??
    highest ?? complete.at(0);
}

function counterOf(stamp: Stamp | undefined): number {
  return stamp?.counter ?? 0;
}
