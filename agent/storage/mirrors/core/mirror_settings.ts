/**
 * How many copies a volume should have, and how large it should be.
 *
 * @module
 */
import { formatSize } from "../../../../runtime/disk_level.ts";
import { capacityOf, growsByItself, wantsImage } from "../../volumes/core/mirroring.ts";
import type { Mirroring, Register } from "../../volumes/core/register.ts";

/** Size of a volume that was given none, while the free space of its nodes is unknown. */
export const ASSUMED_BYTES = 10 * 2 ** 30;
/** Share of a new file system that files can take. The rest is for its journal and its tables. */
const USABLE_SHARE = 0.85;
const MIB = 2 ** 20;

/** The configured number of copies and size of a volume. With a size of zero it grows by itself. */
export type MirrorSettings = Pick<Mirroring, "wanted" | "snapshots" | "requested" | "sizeBytes">;

/** The setting `min_copies` of a volume. */
export type Minimum = Required<Pick<Mirroring, "minCopies" | "requestedMin">>;

/** A volume of a group. */
export interface GroupVolume {
  name: string;
  /** Absent if nothing was ever set. */
  settings?: MirrorSettings & Partial<Minimum>;
  /** Whether no workload has mounted it yet. */
  isNew: boolean;
  /** Whether it belongs to another application, and is in the group only because some workload mounts volumes of both. */
  isForeign?: boolean;
  /** Size that the workload asks for; zero for none. */
  sizeBytes: number;
}

/**
 * Returns the settings that change when a workload starts with a group of volumes, by name. They fail over together, so all get the same
 * number of copies: `requested` if that is a new request, else what the group has, else the cluster's default for a new group. A request
 * is ignored if it would take copies from a foreign volume, which a token with a scope must not do. They also move and are
 * backed up together, so all get snapshots if one has them or `wantsSnapshots` is set.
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
 * Like {@linkcode changedSettings}, for `min_copies`. A volume gets `requested` if that is a new request for it; one that never had a
 * minimum gets that of its group. Foreign volumes neither count nor change: a higher minimum could stop another application.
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
 * Reports whether a volume was restored without mirror settings, as from a backup that is older than they are. Its workload
 * then asks for them again, and must start even if the copies are not possible yet.
 */
export function mayHaveLostSettings(register: Register | undefined): boolean {
  return register !== undefined && register.mirroring === undefined && register.generation > 0 &&
    register.restoredAtMs > 0;
}

/** Rounds a size up to whole MiB. */
export function wholeSize(bytes: number): number {
  return Math.ceil(bytes / MIB) * MIB;
}

/** Returns the size that a volume was given, bytes; zero for none. */
export function givenSize(mirroring: Mirroring): number {
  return growsByItself({ mirroring }) ? 0 : capacityOf(mirroring);
}

/** Returns the size of the smallest new volume into which this much data fits. */
export function leastSize(dataBytes: number): number {
  return wholeSize(dataBytes / USABLE_SHARE);
}

/** Returns the size of a volume that has lost its settings, or had no size. Its data can exceed what its workload asks for. */
export function recoveredSize(askedBytes: number, dataBytes: number): number {
  return sizeProblem(askedBytes, dataBytes) === undefined ? askedBytes : wholeSize(2 * dataBytes);
}

/** Returns why files do not fit into a new volume of this size; undefined if they do. */
export function sizeProblem(sizeBytes: number, dataBytes: number): string | undefined {
  if (dataBytes <= sizeBytes * USABLE_SHARE) return undefined;
  const least = leastSize(dataBytes) / MIB;
  return `its ${formatSize(dataBytes)} of data do not fit into ${
    formatSize(sizeBytes)
  }; give it a size of at least ${least}m`;
}
