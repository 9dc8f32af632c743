import type { NodeContext } from "../subsystem.ts";
import { AppBackups } from "./backups/mod.ts";
import { RestorePoints } from "./backups/restore_points.ts";
import type { ControllerParts } from "./open_controller.ts";
import type { AppParts, AppsOptions } from "./open_parts.ts";

/** The parts that back up and restore whole applications. */
export interface BackupParts {
  restorePoints: RestorePoints;
  appBackups: AppBackups;
}

export function openBackups(
  { nodeId }: NodeContext,
  { cluster: { core, recordSync }, workloads: { manager }, storage, parts }: AppsOptions & {
    parts: AppParts & ControllerParts;
  },
): BackupParts {
  const { volumes, registers, registers: { records: volumeRecords } } = storage;
  const { backups, inPlace, repositories, backupRecords } = storage.backups;
  const { store, appVolumes, inventory, appLocks, dataImages, watcher, replicaStops } = parts;
  const restorePoints = new RestorePoints({
    nodeId,
    store,
    appVolumes,
    inventory,
    dataImages,
    manager,
    volumeRecords,
    repositories,
    backupRecords,
    offsite: storage.backups.offsite,
  });
  const appBackups = new AppBackups({
    nodeId,
    recordSync,
    store,
    inventory,
    restorePoints,
    dataImages,
    locks: appLocks,
    core,
    watcher,
    replicaStops,
    backups,
    inPlace,
    recreate: storage.backups.recreate,
    backupRecords,
    registers,
    volumes,
    homes: volumeRecords.homes,
  });
  return { restorePoints, appBackups };
}
