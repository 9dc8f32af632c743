/** Keeps a restore from taking an older backup only because the node with a newer one is unreachable. */

import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { BackupPlace } from "./backup_records.ts";
import { newestTimeOf } from "./catalog.ts";
import type { StoredCatalog } from "./volume_repositories.ts";

/** A backup of a volume that is newer than all reachable ones. */
export interface UnreachableBackup {
  nodeName: string;
  /** Time of the backup, in milliseconds since the epoch. */
  atMs: number;
}

/**
 * Returns the newest backup on each node in `places` that has sent none of the `catalogs`, if that backup is
 * newer than all backups in the catalogs.
 */
export function unreachableBackups(
  places: readonly BackupPlace[],
  catalogs: readonly StoredCatalog[],
): UnreachableBackup[] {
  const reachableMs = newestTimeOf(catalogs.flatMap(({ catalog }) => [...catalog.backups, ...catalog.lost]));
  return places.filter(({ nodeId }) => !catalogs.some(({ place }) => place.nodeId === nodeId))
    .map(({ nodeName, newestAtMs = 0 }) => ({ nodeName, atMs: newestAtMs }))
    .filter(({ atMs }) => atMs > reachableMs);
}

/**
 * Returns why the backup of the time `chosenMs` must not stand in for the newest one up to `wantedMs`, with the
 * remedies. Returns undefined if none of the unreachable backups is a better match.
 */
export function newerBackupProblem(
  unreachable: readonly UnreachableBackup[],
  { chosenMs, wantedMs }: { chosenMs: number; wantedMs: number },
): string | undefined {
  const newer = unreachable.find(({ atMs }) => chosenMs < atMs && atMs <= wantedMs);
  if (newer === undefined) return undefined;
  return `a newer backup, of ${new Date(newer.atMs).toISOString()}, is on node "${newer.nodeName}", ` +
    `which cannot be reached; bring it back, or accept the older backup with ${commandLine`--at ${
      new Date(chosenMs).toISOString()
    }`}`;
}
