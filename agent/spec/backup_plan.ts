import { equals } from "@bufbuild/protobuf";
import { type BackupPolicy, BackupPolicySchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ContainerMount } from "../../runtime/engine.ts";
import { workloadOfVolume } from "../../runtime/volumes/generated_names.ts";
import { inRange, invalid } from "./invalid.ts";
import { volumeNames } from "./mounts.ts";

/** Minimum interval between the backups of a workload, in seconds. */
export const MIN_BACKUP_SECONDS = 60;
/**
 * Maximum interval between the backups of a workload, in seconds. A request beyond the limit gets
 * `invalid_argument`.
 */
export const MAX_BACKUP_SECONDS = 2_592_000;
/** Maximum number of nodes that store the backups of a volume. A request beyond the limit gets `invalid_argument`. */
export const MAX_BACKUP_STORES = 3;
/** Maximum number of backups to retain per volume. A request beyond the limit gets `invalid_argument`. */
export const MAX_KEPT_BACKUPS = 1_000;
/**
 * Maximum number of a node's volumes in one backup. Each needs its own snapshot or run of restic while the
 * workloads are paused. A spawn or deployment beyond the limit gets `invalid_argument`, and a backup fails.
 */
export const MAX_BACKUP_VOLUMES = 32;

/** Periodic backups of a workload's volumes. */
export interface BackupPlan {
  everySeconds: number;
  /** Number of other nodes that store each backup. */
  stores: number;
  /** Number of newest backups to retain per volume. */
  keep: number;
  /** Number of days for which the last backup of each day is retained too. */
  keepDaily: number;
}

/** Default values of a backup plan. */
export const DEFAULT_BACKUPS: Readonly<BackupPlan> = {
  everySeconds: 900,
  stores: 1,
  keep: 24,
  keepDaily: 30,
};

/**
 * Validates the backup policy of a request and applies defaults. Returns undefined if the request has none. `mounts` is absent for a
 * service, whose image may declare volumes. Throws `invalid`.
 */
export function parseBackup(
  given: Omit<BackupPolicy, "$typeName" | "$unknown"> | undefined,
  mounts?: readonly ContainerMount[],
): BackupPlan | undefined {
  if (given === undefined) return undefined;
  // The volumes that the image declares are added to a request after it was accepted, and must not invalidate it.
  const volumes = mounts && volumeNames(mounts).filter((name) => workloadOfVolume(name) === undefined).length;
  if (volumes !== undefined && (volumes === 0 || volumes > MAX_BACKUP_VOLUMES)) {
    throw invalid("backup", `${volumes} volumes`, `1 to ${MAX_BACKUP_VOLUMES} volumes can be backed up`);
  }
  return {
    everySeconds: inRange(given.everySeconds || DEFAULT_BACKUPS.everySeconds, {
      field: "backup.every_seconds",
      min: MIN_BACKUP_SECONDS,
      max: MAX_BACKUP_SECONDS,
    }),
    stores: inRange(given.stores || DEFAULT_BACKUPS.stores, {
      field: "backup.stores",
      min: 1,
      max: MAX_BACKUP_STORES,
    }),
    keep: inRange(given.keep || DEFAULT_BACKUPS.keep, {
      field: "backup.keep",
      min: 1,
      max: MAX_KEPT_BACKUPS,
    }),
    keepDaily: inRange(given.keepDaily ?? DEFAULT_BACKUPS.keepDaily, {
      field: "backup.keep_daily",
      min: 0,
      max: MAX_KEPT_BACKUPS,
    }),
  };
}

/** Whether two backup policies are equal. Undefined means no policy. */
export function isSamePolicy(a: BackupPolicy | undefined, b: BackupPolicy | undefined): boolean {
  return a === undefined || b === undefined ? a === b : equals(BackupPolicySchema, a, b);
}
