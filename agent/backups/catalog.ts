import type { Backup, BackupCatalog } from "../../proto/gen/hypercore/v1/backup_pb.ts";

/**
 * Minimum retention period for the backups of a former volume, in milliseconds. Expired backups are deleted only when a new volume
 * with the same name is backed up.
 */
export const FORMER_VOLUME_MS = 30 * 86_400_000;

/** Latest time that a Date can have, milliseconds since the epoch. */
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

/** Options of {@linkcode expiredBackups}. */
export interface Retention {
  /** Creation time of the current volume, milliseconds since the epoch. */
  volumeCreatedAtMs: number;
  keep: number;
  nowMs: number;
}

/**
 * Returns the ids of the snapshots to remove after a new backup of a volume. Only the newest backups are retained, up to `keep`.
 *
 * Backups of former volumes with the same name are counted separately, so that those of a new volume do not evict them at once. After
 * {@linkcode FORMER_VOLUME_MS}, they are retained only if they are among the newest `keep` of all backups. A move or a restore also
 * creates a new volume, whose earlier backups must not expire with time.
 */
export function expiredBackups(
  { backups }: Pick<BackupCatalog, "backups">,
  { volumeCreatedAtMs, keep, nowMs }: Retention,
): string[] {
  const newestFirst = backups.toSorted((a, b) => Number(b.atMs - a.atMs));
  const isOwn = (backup: Backup) => Number(backup.volumeCreatedAtMs) === volumeCreatedAtMs;
  const own = newestFirst.filter(isOwn).slice(Math.max(1, keep));
  const former = newestFirst.filter((backup) => !isOwn(backup));
  const newest = newestFirst.slice(0, keep);
  const old = former.filter((backup, i) => {
    return i >= keep || (nowMs - Number(backup.atMs) > FORMER_VOLUME_MS && !newest.includes(backup));
  });
  return [...own, ...old].map(({ snapshot }) => snapshot);
}

/**
 * Reports whether the catalog `other` has backups that are still to be retained and are missing in `catalog`. This happens if a
 * node with backups was replaced while it was unreachable: its successor could not copy them.
 */
export function hasMoreBackups(
  other: Pick<BackupCatalog, "backups">,
  catalog: Pick<BackupCatalog, "backups">,
  retention: Retention,
): boolean {
  const more = other.backups.filter(({ snapshot }) => {
    return !catalog.backups.some((each) => each.snapshot === snapshot);
  });
  const expired = expiredBackups({ backups: [...catalog.backups, ...more] }, retention);
  return more.some(({ snapshot }) => !expired.includes(snapshot));
}

/**
 * Reports whether the repositories of two catalogs were created separately, and a mirror of `catalog` would delete backups in `other`
 * that are still to be retained. This happens if all nodes with backups were replaced while they were unreachable.
 */
export function wouldLoseBackups(
  other: Pick<BackupCatalog, "backups">,
  catalog: Pick<BackupCatalog, "backups">,
  retention: Retention,
): boolean {
  const known = new Set(catalog.backups.map(({ snapshot }) => snapshot));
  return !other.backups.some(({ snapshot }) => known.has(snapshot)) &&
    hasMoreBackups(other, catalog, retention);
}
