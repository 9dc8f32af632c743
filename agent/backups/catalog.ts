import type { Backup, BackupCatalog } from "../../proto/gen/hypercore/v1/backup_pb.ts";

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

/** Returns the ids of the snapshots to remove after a new backup of a volume. Only the newest backups are retained, up to `keep`. */
export function expiredBackups({ backups }: Pick<BackupCatalog, "backups">, keep: number): string[] {
  const newestFirst = backups.toSorted((a, b) => Number(b.atMs - a.atMs));
  return newestFirst.slice(Math.max(1, keep)).map(({ snapshot }) => snapshot);
}

/**
 * Reports whether the catalog `other` has backups that are still to be retained and are missing in `catalog`. This happens if a
 * node with backups was replaced while it was unreachable: its successor could not copy them.
 */
export function hasMoreBackups(
  other: Pick<BackupCatalog, "backups">,
  catalog: Pick<BackupCatalog, "backups">,
  keep: number,
): boolean {
  const more = other.backups.filter(({ snapshot }) => {
    return !catalog.backups.some((each) => each.snapshot === snapshot);
  });
  const expired = expiredBackups({ backups: [...catalog.backups, ...more] }, keep);
  return more.some(({ snapshot }) => !expired.includes(snapshot));
}

/**
 * Reports whether the repositories of two catalogs were created separately, and a mirror of `catalog` would delete backups in `other`
 * that are still to be retained. This happens if all nodes with backups were replaced while they were unreachable.
 */
export function wouldLoseBackups(
  other: Pick<BackupCatalog, "backups">,
  catalog: Pick<BackupCatalog, "backups">,
  keep: number,
): boolean {
  const known = new Set(catalog.backups.map(({ snapshot }) => snapshot));
  return !other.backups.some(({ snapshot }) => known.has(snapshot)) &&
    hasMoreBackups(other, catalog, keep);
}
