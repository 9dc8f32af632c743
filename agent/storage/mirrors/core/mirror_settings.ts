/**
 * Decides how many copies a volume should have, and how large it should be.
 *
 * @module
 */
import { formatSize } from "../../../../runtime/kernel/disk_level.ts";
import type { VolumeOptions } from "../../../spec/volume_options.ts";
import { capacityOf, growsByItself, wantsImage } from "../../volumes/core/mirroring.ts";
import type { Mirroring, Register, VolumeSettings } from "../../volumes/core/register.ts";
import {
  chosenCopiesOf,
  copiesFor,
  DEFAULT_MIN_COPIES,
  explicitMinimumOf,
  hasDefaultMinimum,
} from "../../volumes/core/spare.ts";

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
export interface MirrorSettings extends Omit<VolumeSettings, keyof Minimum | "limitBytes"> {
  /**
   * Whether the owner has just chosen `min_copies: 1`. That choice is stored together with the number of
   * copies, because the volume would otherwise be due a spare until its minimum is stored.
   */
  allowsOneCopy?: boolean;
}

/** A choice of `copies` and `min_copies`. Zero means that no number was given. */
export interface CopiesChoice {
  copies: number;
  minCopies: number;
}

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

/** What must change when a workload starts with a group of volumes, by volume name. */
export interface GroupChanges {
  changes: Map<string, MirrorSettings>;
  /** The explicit minimums. A minimum of zero returns a volume to the default. */
  minimums: Map<string, Minimum>;
}

/** What a starting workload asks of its group of volumes. */
export interface GroupRequest extends VolumeOptions {
  /** The cluster's setting for a new group whose workload requests no number of copies. */
  byDefault: CopiesChoice;
  /** Whether any workload that uses the group requests a minimum. */
  isMinimumRequested?: boolean;
}

/**
 * Returns the settings that must change when a workload starts with a group of volumes.
 *
 * The volumes fail over together, so all get the same number of copies. That number is the requested one if it
 * differs from the previous request. Otherwise it is the group's current number, or the cluster's default for
 * a new group. Without an explicit minimum, the volumes also get a spare; see volumes/core/spare.ts.
 *
 * A request is ignored if it would reduce the copies of another application's volume, because a token that is
 * restricted to some applications must not affect others.
 *
 * The volumes also move and are backed up together, so all get snapshots if one has them or the workload
 * asks for them.
 */
export function groupChanges(group: readonly GroupVolume[], request: GroupRequest): GroupChanges {
  const { byDefault } = request;
  const harmsOthers = group.some(({ isForeign, settings }) =>
    isForeign && chosenCopiesOf(settings) > request.copies
  );
  const requested = harmsOthers ? 0 : request.copies;
  const known = group.flatMap(({ settings }) => settings ?? []);
  const isNewRequest = requested > 0 && !known.some((each) => each.requested === requested);
  const takesDefault = requested === 0 && known.length === 0 && group.every(({ isNew }) => isNew);
  const otherwise = takesDefault ? byDefault.copies : 1;
  const copies = isNewRequest ? requested : Math.max(otherwise, ...known.map(chosenCopiesOf));
  const own = group.filter(({ isForeign }) => !isForeign);
  const minimums = changedMinimums(own, {
    ...request,
    isMirrored: copies > 1,
    otherwise: takesDefault ? byDefault.minCopies : 0,
  });
  const snapshots = request.snapshots || known.some((each) => each.snapshots);
  const lead = own.find(({ settings }) => hasDefaultMinimum(settings))?.settings;
  const changes = new Map<string, MirrorSettings>();
  for (const { name, settings, sizeBytes } of group) {
    if (settings === undefined && !wantsImage({ wanted: copies, snapshots })) continue;
    const minCopies = minimums.get(name)?.minCopies || explicitMinimumOf(settings);
    const next: MirrorSettings = {
      ...copiesLike(hasDefaultMinimum(settings) ? settings : lead, { copies, minCopies }),
      ...snapshots && { snapshots },
      requested: requested || (settings?.requested ?? 0),
      sizeBytes: Math.max(wholeSize(sizeBytes), settings?.sizeBytes ?? 0),
      ...minimums.get(name)?.minCopies === 1 && { allowsOneCopy: true },
    };
    const isSame = next.wanted === settings?.wanted && next.defaultsFor === settings.defaultsFor &&
      next.requested === settings.requested && next.sizeBytes === settings.sizeBytes &&
      snapshots === Boolean(settings.snapshots);
    if (!isSame) changes.set(name, next);
  }
  return { changes, minimums };
}

/**
 * Returns the copies for a choice. If `model` has the defaults for the same choice, the result has a spare only
 * if `model` has one. So a group for whose spare no node has room can still start, and can get more volumes.
 */
function copiesLike(
  model: GroupVolume["settings"],
  choice: CopiesChoice,
): Pick<Mirroring, "wanted" | "defaultsFor"> {
  if (model === undefined || choice.minCopies > 0 || chosenCopiesOf(model) !== choice.copies) {
    return copiesFor(choice);
  }
  return { wanted: model.wanted, defaultsFor: model.defaultsFor };
}

/**
 * Returns the `min_copies` settings that must change when a workload starts, by volume name. `own` omits the
 * volumes of other applications, because a higher minimum could stop those applications.
 *
 * All volumes get the requested minimum if that differs from what was last requested. A volume without a
 * minimum takes the group's, or else `otherwise`. Once no workload requests `min_copies: 1` any more, the
 * volumes return to the default.
 */
function changedMinimums(
  own: readonly GroupVolume[],
  { copies, minCopies: requested, isMinimumRequested, isMirrored, otherwise }: GroupRequest & {
    isMirrored: boolean;
    otherwise: number;
  },
): Map<string, Minimum> {
  // A volume whose mirrors are being turned on does not get back the minimum that it once had.
  const current = own.map(({ name, settings }) => ({
    name,
    settings: isMirrored && settings?.wanted === 1 ? undefined : settings,
  }));
  const isWithdrawn = ({ settings }: typeof current[number]) =>
    copies > 1 && requested === 0 && !isMinimumRequested && settings?.requestedMin === 1 &&
    explicitMinimumOf(settings) === 1;
  const shared = Math.max(
    otherwise,
    ...current.filter((each) => !isWithdrawn(each)).map(({ settings }) => explicitMinimumOf(settings)),
  );
  const isRepeated = current.some(({ settings }) =>
    settings?.wanted !== 1 && settings?.requestedMin === requested
  );
  const changed = new Map<string, Minimum>();
  for (const { name, settings } of current) {
    // If the group has had this request before, `volume set` may have overridden it since.
    const followsGroup = isRepeated && settings === undefined;
    if (isWithdrawn({ name, settings })) changed.set(name, { minCopies: 0, requestedMin: 0 });
    else if (requested > 0 && requested !== settings?.requestedMin && !followsGroup) {
      changed.set(name, { minCopies: requested, requestedMin: requested });
    } else if (isMirrored && shared > 0 && !settings?.minCopies && !settings?.defaultsFor) {
      changed.set(name, { minCopies: shared, requestedMin: requested });
    }
  }
  return changed;
}

/**
 * Returns the copies that `volume set` gives a volume. A number of copies alone brings the defaults, unless a
 * workload requests a minimum (`requestedMin`), or the owner has set one that is at least as safe.
 */
export function copiesAfterSet(
  before: GroupVolume["settings"],
  { copies, minCopies, requestedMin }: CopiesChoice & { requestedMin: number },
): Pick<MirrorSettings, "wanted" | "defaultsFor" | "allowsOneCopy"> {
  if (copies === 0 && minCopies === 0) {
    return { wanted: before?.wanted ?? 1, defaultsFor: before?.defaultsFor };
  }
  const explicit = explicitMinimumOf(before);
  const kept = requestedMin > 0 || explicit >= DEFAULT_MIN_COPIES ? explicit : 0;
  return {
    defaultsFor: undefined,
    ...copiesFor({ copies: copies || chosenCopiesOf(before), minCopies: minCopies || kept }),
    allowsOneCopy: minCopies === 1,
  };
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
