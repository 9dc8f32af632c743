/**
 * Decides how many copies a volume should have, and how large it should be.
 *
 * @module
 */
import { formatSize } from "../../../../runtime/disk_level.ts";
import { capacityOf, growsByItself, wantsImage } from "../../volumes/core/mirroring.ts";
import type { Mirroring, Register } from "../../volumes/core/register.ts";

/**
 * Size in bytes that is assumed for a volume without a configured size, while the free space of its nodes is
 * unknown.
 */
export const ASSUMED_BYTES = 10 * 2 ** 30;
/** Fraction of a new file system that files can use. The rest is taken by the journal and metadata. */
const USABLE_SHARE = 0.85;
const MIB = 2 ** 20;

/**
 * The configured number of copies and size of a volume. With a size of zero, the volume grows automatically.
 */
export type MirrorSettings = Pick<
  Mirroring,
  "wanted" | "defaultsFor" | "snapshots" | "requested" | "sizeBytes"
>;

/**
 * The minimum number of copies of a volume (`min_copies`): the value in force, and the value that a workload
 * last requested.
 */
export type Minimum = Required<Pick<Mirroring, "minCopies" | "requestedMin">>;

/** One of a group of volumes that fail over together. */
export interface GroupVolume {
  name: string;
  /** The volume's current mirror settings. Absent if none were ever set. */
  settings?: MirrorSettings & Partial<Minimum>;
  /** Whether no workload has mounted the volume yet. */
  isNew: boolean;
  /**
   * Whether the volume belongs to another application. It then fails over with this application's volumes
   * only because some workload mounts volumes of both.
   */
  isForeign?: boolean;
  /** The size that the workload requests for the volume, in bytes. Zero if it requests none. */
  sizeBytes: number;
}

/**
 * Returns the mirror settings that must change when a workload starts with a group of volumes, by volume
 * name.
 *
 * The volumes fail over together, so all get the same number of copies. That number is `requested` if it
 * differs from the previous request. Otherwise it is the group's current number, or the cluster's default for
 * a new group.
 *
 * A request is ignored if it would reduce the copies of another application's volume, because a token that is
 * restricted to some applications must not affect others.
 *
 * The volumes also move and are backed up together, so all get snapshots if one has them or `wantsSnapshots`
 * is set.
 */
export function changedSettings(
  group: readonly GroupVolume[],
  { requested: asked, byDefault, wantsSnapshots }: {
    requested: number;
    byDefault: number;
    wantsSnapshots?: boolean;
  },
): Map<string, MirrorSettings> {
  const harmsOthers = group.some(({ isForeign, settings }) => isForeign && (settings?.wanted ?? 1) > asked);
  const requested = harmsOthers ? 0 : asked;
  const known = group.flatMap(({ settings }) => settings ?? []);
  const isNewRequest = requested > 0 && !known.some((each) => each.requested === requested);
  const otherwise = known.length === 0 && group.every(({ isNew }) => isNew) ? byDefault : 1;
  const wanted = isNewRequest ? requested : Math.max(otherwise, ...known.map((each) => each.wanted));
  const snapshots = wantsSnapshots || known.some((each) => each.snapshots);
  const changed = new Map<string, MirrorSettings>();
  for (const { name, settings, sizeBytes } of group) {
    if (settings === undefined && !wantsImage({ wanted, snapshots })) continue;
    const next = {
      wanted,
      ...snapshots && { snapshots },
      requested: requested || (settings?.requested ?? 0),
      sizeBytes: Math.max(wholeSize(sizeBytes), settings?.sizeBytes ?? 0),
    };
    const isSame = wanted === settings?.wanted && next.requested === settings.requested &&
      next.sizeBytes === settings.sizeBytes && snapshots === Boolean(settings.snapshots);
    if (!isSame) changed.set(name, next);
  }
  return changed;
}

/**
 * Returns the `min_copies` settings that must change when a workload starts, by volume name. A volume gets
 * `requested` if that differs from what was last requested for it. A volume that never had a minimum gets
 * that of the other volumes in `group`. Volumes of other applications are neither counted nor changed,
 * because a higher minimum could stop those applications.
 */
export function changedMinimums(group: readonly GroupVolume[], requested: number): Map<string, Minimum> {
  const own = group.filter(({ isForeign }) => !isForeign);
  const shared = Math.max(
    ...own.map(({ settings }) => Math.min(settings?.wanted ?? 1, settings?.minCopies ?? 0)),
  );
  const changed = new Map<string, Minimum>();
  for (const { name, settings } of own) {
    if (requested > 0 && requested !== settings?.requestedMin) {
      changed.set(name, { minCopies: requested, requestedMin: requested });
    } else if (shared > 1 && !settings?.minCopies) changed.set(name, { minCopies: shared, requestedMin: 0 });
  }
  return changed;
}

/**
 * Returns whether a volume was restored without its mirror settings, for example from a backup that predates
 * them. Its workload then requests the settings again, and must be allowed to start even if the mirrors
 * cannot be created yet.
 */
export function mayHaveLostSettings(register: Register | undefined): boolean {
  return register !== undefined && register.mirroring === undefined && register.generation > 0 &&
    register.restoredAtMs > 0;
}

/** Rounds a size up to whole MiB. */
export function wholeSize(bytes: number): number {
  return Math.ceil(bytes / MIB) * MIB;
}

/** Returns the configured size of a volume in bytes, or 0 if it grows automatically. */
export function givenSize(mirroring: Mirroring): number {
  return growsByItself({ mirroring }) ? 0 : capacityOf(mirroring);
}

/** Returns the size of the smallest new volume into which this much data fits. */
export function leastSize(dataBytes: number): number {
  return wholeSize(dataBytes / USABLE_SHARE);
}

/**
 * Returns the size for a volume that has lost its settings or had no size. This is the requested size if the
 * data fits, and otherwise twice the size of the data.
 */
export function recoveredSize(askedBytes: number, dataBytes: number): number {
  return sizeProblem(askedBytes, dataBytes) === undefined ? askedBytes : wholeSize(2 * dataBytes);
}

/** Returns an error text if the data does not fit into a new volume of this size, otherwise undefined. */
export function sizeProblem(sizeBytes: number, dataBytes: number): string | undefined {
  if (dataBytes <= sizeBytes * USABLE_SHARE) return undefined;
  const least = leastSize(dataBytes) / MIB;
  return `its ${formatSize(dataBytes)} of data do not fit into ${
    formatSize(sizeBytes)
  }; give it a size of at least ${least}m`;
}
