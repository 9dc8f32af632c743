/**
 * Queries and retention rules for backup catalogs. Volumes that are backed up together get the same timestamp, which identifies a
 * restore point. Times are milliseconds since the epoch.
 *
 * @module
 */
import type { Backup, BackupCatalog } from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { dayOf, longLivedBackups, type RetentionPolicy } from "./retention.ts";

/** The latest time that a Date can represent, in milliseconds since the epoch. */
export const MAX_DATE_MS = 8_640_000_000_000_000;

/** Returns the newest backup of a catalog that was made at `atMs` or before; undefined if there is none. */
export function newestBackup(
  { backups }: Pick<BackupCatalog, "backups">,
  atMs: number = Infinity,
): Backup | undefined {
  return backups.filter((backup) => Number(backup.atMs) <= atMs).reduce<Backup | undefined>(
    (best, each) => best === undefined || each.atMs >= best.atMs ? each : best,
    undefined,
  );
}

/** Returns the time of the newest of these backups; zero if there are none. */
export function newestTimeOf(backups: readonly Pick<Backup, "atMs">[]): number {
  return Math.max(0, ...backups.map(({ atMs }) => Number(atMs)));
}

/**
 * Returns the index of the backup to restore for a time, or of the last backup for Infinity. Returns -1 if
 * all backups are newer. Of the backups that are old enough, picks the one closest in time rather than the
 * last in the list. A clock that was behind can have given a later backup an early time.
 */
export function indexAsOf(backups: readonly { atMs: number | bigint }[], atMs: number): number {
  if (atMs === Infinity) return backups.length - 1;
  const times = backups.map((each) => Number(each.atMs));
  return times.lastIndexOf(Math.max(...times.filter((each) => each <= atMs)));
}

/** Reports whether `backups` has every snapshot of `others`. */
export function includesAll(backups: readonly Backup[], others: readonly Backup[]): boolean {
  const known = new Set(backups.map(({ snapshot }) => snapshot));
  return others.every(({ snapshot }) => known.has(snapshot));
}

/** Returns the ids of the snapshots in a catalog that a policy does not retain. */
export function expiredBackups(
  { backups }: Pick<BackupCatalog, "backups">,
  policy: RetentionPolicy,
): string[] {
  const times = commonTimes([backups.map(({ atMs }) => Number(atMs))]);
  return expiredSnapshots(backups, { ...policy, times, volumes: [], isWhole: true });
}

/**
 * Returns whether the list of backups `other` has unexpired backups that are missing from `catalog`. This
 * happens if a node that stored backups was replaced while it was unreachable, so that its replacement could
 * not copy them.
 */
export function hasMoreBackups(
  other: Pick<BackupCatalog, "backups">,
  catalog: Pick<BackupCatalog, "backups">,
  policy: RetentionPolicy,
): boolean {
  const more = other.backups.filter(({ snapshot }) => {
    return !catalog.backups.some((each) => each.snapshot === snapshot);
  });
  const expired = expiredBackups({ backups: [...catalog.backups, ...more] }, policy);
  return more.some(({ snapshot }) => !expired.includes(snapshot));
}

/**
 * Given the backup lists of two repositories, returns whether overwriting `other` with `catalog` would delete
 * backups that should be kept. There are two such cases:
 * - The repositories were created separately, because all nodes with backups were replaced while unreachable.
 * - `other` has an intact copy of a backup that is damaged in `catalog`.
 */
export function wouldLoseBackups(
  other: Pick<BackupCatalog, "backups">,
  catalog: Pick<BackupCatalog, "backups" | "lost">,
  policy: RetentionPolicy,
): boolean {
  if (catalog.lost.some((backup) => includesAll(other.backups, [backup]))) return true;
  const known = new Set(catalog.backups.map(({ snapshot }) => snapshot));
  return !other.backups.some(({ snapshot }) => known.has(snapshot)) &&
    hasMoreBackups(other, catalog, policy);
}

/** Returns the times that are in all lists, oldest first. */
export function commonTimes([first = [], ...others]: readonly (readonly number[])[]): number[] {
  const sets = others.map((times) => new Set(times));
  return [...new Set(first)].filter((atMs) => sets.every((set) => set.has(atMs))).sort((a, b) => a - b);
}

/** A volume of an application, with its backups on all nodes. */
export interface VolumeHistory {
  id: string;
  name: string;
  createdAtMs: number;
  /**
   * Whether every restore point must include a volume with this name to count as complete. Restore points
   * from before the volume's creation are exempt.
   */
  isRequired: boolean;
  backups: readonly {
    atMs: number;
    /** Ids of all volumes that were backed up together. */
    volumes: readonly string[];
    /**
     * Ids of the volumes that the application needed when the backup was made, if the backup records them. If
     * present, this list is used instead of each volume's `isRequired`.
     */
    required?: readonly string[];
    /** Name of the node that stores the backup. */
    node: string;
  }[];
}

/** A time to which an application can be restored. */
export interface RestorePoint {
  atMs: number;
  /** Ids of the volumes that have a backup with this time. */
  volumes: string[];
  /** Names of the nodes that store these backups. */
  nodes: string[];
  /** Whether the restore point is unusable, because one of its backups was damaged on disk. */
  isLost?: boolean;
}

/**
 * Returns the restore points of an application, oldest first. Omits backups that were interrupted, or that
 * include only some of the application's volumes.
 */
export function restorePointsOf(histories: readonly VolumeHistory[]): RestorePoint[] {
  const all = histories.flatMap(({ id, name, backups }) =>
    backups.map((backup) => ({ id, name, ...backup }))
  );
  return Array.from(Map.groupBy(all, ({ atMs }) => atMs)).flatMap(([atMs, backups]) => {
    const found = new Set(backups.map(({ id }) => id));
    const named = new Set(backups.flatMap(({ volumes }) => volumes));
    const isInterrupted = histories.some(({ id }) => named.has(id) && !found.has(id));
    const required = backups.find((backup) => backup.required !== undefined)?.required;
    const isWhole = required?.every((id) => named.has(id)) ??
      hasRequired(backups, { volumes: histories, atMs });
    const nodes = [...new Set(backups.map(({ node }) => node))].sort();
    return isWhole && !isInterrupted ? { atMs, volumes: [...found], nodes } : [];
  }).sort((a, b) => a.atMs - b.atMs);
}

/** An offsite backup, with the time of each volume's data. */
export interface OffsiteBackup {
  id: string;
  volumes: { id: string; name: string; atMs: number; hasImages: boolean }[];
}

/**
 * Selects the offsite backups to which an application can be restored, in the order in which they were made.
 *
 * `backups` must list only the application's volumes. `used` lists the volumes that the application mounts
 * now. A backup qualifies if it has all of those with the same time, not counting volumes that were created
 * later. Other volumes whose data has a different time are left out of the restore point.
 */
export function offsiteRestorePoints(
  used: readonly Pick<VolumeHistory, "name" | "createdAtMs">[],
  backups: readonly OffsiteBackup[],
): (OffsiteBackup & { atMs: number })[] {
  const points = new Map<number, OffsiteBackup & { atMs: number }>();
  const required = used.map((volume) => ({ ...volume, isRequired: true }));
  for (const { id, volumes } of backups) {
    const mounted = volumes.filter(({ name }) => used.some((each) => each.name === name));
    const times = new Set((mounted.length > 0 ? mounted : volumes).map(({ atMs }) => atMs));
    const [atMs] = times;
    if (times.size !== 1 || !hasRequired(volumes, { volumes: required, atMs })) continue;
    points.set(atMs, { id, atMs, volumes: volumes.filter((each) => each.atMs === atMs) });
  }
  return [...points.values()];
}

/**
 * Returns whether the backed-up volumes `found` include every required volume that existed at `atMs`. Volumes
 * are compared by name rather than by id, because a volume can be deleted and created again.
 */
function hasRequired(
  found: readonly { name: string }[],
  { volumes, atMs }: { volumes: readonly Omit<VolumeHistory, "id" | "backups">[]; atMs: number },
): boolean {
  return volumes.every(({ name, createdAtMs, isRequired }) =>
    !isRequired || createdAtMs > atMs || found.some((each) => each.name === name)
  );
}

/** The retention policy that applies after a backup of several volumes. */
export interface Retention extends RetentionPolicy {
  /** Ids of the volumes that were backed up together. */
  volumes: readonly string[];
  /** Whether `volumes` contains all volumes of the application or workload. */
  isWhole: boolean;
  /** Times at which all these volumes have a backup, oldest first. */
  times: readonly number[];
}

type RetainedBackup = Pick<Backup, "snapshot" | "atMs" | "volumes" | "isManual">;

/**
 * Returns the snapshots of a volume that have expired, because they are older than the newest `keep` restore
 * points, and are neither daily nor manual backups to keep. All volumes in a backup expire the same restore
 * points. A restore point that also includes other volumes is kept until a backup includes those volumes too.
 */
export function expiredSnapshots(backups: readonly RetainedBackup[], retention: Retention): string[] {
  const oldestMs = retention.times.at(-Math.max(1, retention.keep)) ?? 0;
  const longLived = longLivedSnapshots(backups, retention);
  return backups
    .filter((backup) =>
      backup.atMs < oldestMs && isManaged(backup, retention) && !longLived.has(backup.snapshot)
    )
    .map(({ snapshot }) => snapshot);
}

/**
 * Returns the snapshots of a volume's daily and manual backups to keep.
 *
 * A day's backup is the last of its restore points in `times`. A day has none of those if a volume was added
 * later, or if its backups are damaged. Then each set of volumes that was backed up together keeps its last
 * backup of that day, so that the volumes of a set make the same choice.
 */
function longLivedSnapshots(backups: readonly RetainedBackup[], retention: Retention): Set<string> {
  const times = new Set(retention.times);
  const coveredDays = new Set(retention.times.map(dayOf));
  // A backup without a time is a damaged one that was dated in the future.
  const newestFirst = backups.map((each) => ({ ...each, atMs: Number(each.atMs) }))
    .filter(({ atMs }) => atMs > 0).sort((a, b) => b.atMs - a.atMs);
  const candidates = newestFirst.filter(({ atMs }) => times.has(atMs) || !coveredDays.has(dayOf(atMs)));
  const { daily } = longLivedBackups(candidates, retention);
  const uncoveredDays = new Set(daily.map(({ atMs }) => dayOf(atMs))).difference(coveredDays);
  const setOf = ({ volumes }: Pick<Backup, "volumes">) => volumes.toSorted().join();
  const ofSets = Map.groupBy(
    newestFirst.filter(({ atMs }) => uncoveredDays.has(dayOf(atMs))),
    (each) => `${dayOf(each.atMs)} ${setOf(each)}`,
  ).values().map(([last]) => last);
  // Count the manual backups of each set separately, so that those of one volume displace no restore point of
  // its application.
  const manual = [...new Set(newestFirst.filter(({ isManual }) => isManual).map(setOf))].flatMap((set) => {
    const own = newestFirst.map((each) => ({ ...each, isManual: each.isManual && setOf(each) === set }));
    return longLivedBackups(own, retention).manual;
  });
  return new Set([...daily, ...ofSets, ...manual].map(({ snapshot }) => snapshot));
}

/**
 * Returns whether a new backup may cause the earlier `backup` to expire or change. It may only if the new
 * backup includes all volumes of the earlier one that still exist. `volumes` are those of the new backup.
 */
export function isManaged(
  backup: Pick<Backup, "volumes">,
  { volumes, isWhole }: Pick<Retention, "volumes" | "isWhole">,
): boolean {
  return isWhole || backup.volumes.every((id) => volumes.includes(id));
}
