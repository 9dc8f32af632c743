import { type BackupPlan, DEFAULT_BACKUPS, MAX_KEPT_BACKUPS } from "../spec/backup_plan.ts";

/** A volume that is to be backed up. */
export interface PlannedVolume {
  name: string;
  /** Id of its holder. */
  nodeId: string;
  /** Absent if it has no periodic backups. */
  plan?: BackupPlan;
}

/** Volumes that are backed up at one moment. */
export interface BackupScope {
  volumes: readonly PlannedVolume[];
  /** Whether they are all volumes of their application or workload. */
  isWhole: boolean;
}

/**
 * Returns the first orders of a backup, by the id of the holder. The largest `keep` applies to all volumes, so that they retain the same
 * moments. If none has periodic backups, all earlier backups are kept, on as many nodes as before.
 */
export function tasksOf({ volumes, isWhole }: BackupScope) {
  const plans = volumes.flatMap(({ plan }) => plan ?? []);
  const [first = { ...DEFAULT_BACKUPS, keep: MAX_KEPT_BACKUPS }] = plans;
  const keep = Math.max(first.keep, ...plans.map(({ keep }) => keep));
  const retrySeconds = Math.min(first.everySeconds, ...plans.map(({ everySeconds }) => everySeconds));
  const holders = Map.groupBy(volumes, ({ nodeId }) => nodeId);
  return new Map(Array.from(holders, ([nodeId, own]) => {
    const copies = Object.fromEntries(own.map(({ name, plan }) => [name, plan?.copies ?? 0]));
    const value = { copies, keep, retrySeconds, isWhole, hasOthers: holders.size > 1 };
    return [nodeId, { order: { case: "backup" as const, value } }];
  }));
}
