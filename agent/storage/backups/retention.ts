/**
 * The retention policy of backups, both on nodes and offsite. Days are UTC days, and only the days that have a
 * backup count. So neither an outage nor a clock that jumps ahead makes daily backups expire.
 *
 * @module
 */
import { type BackupPlan, DEFAULT_BACKUPS } from "../../spec/backup_plan.ts";

const DAY_MS = 86_400_000;
/** Minimum time for which periodic backups cannot displace a manual backup, in milliseconds. */
export const MANUAL_RETENTION_MS = DEFAULT_BACKUPS.keepDaily * DAY_MS;

export type RetentionPolicy = Pick<BackupPlan, "keep" | "keepDaily">;

/** What retention needs to know of a backup. */
export interface Dated {
  atMs: number;
  /** Whether a client requested the backup, rather than a schedule. */
  isManual: boolean;
}

/** Returns the backups to keep: the newest `keep`, and those of {@linkcode longLivedBackups}. */
export function retainedBackups<B extends Dated>(newestFirst: readonly B[], policy: RetentionPolicy): B[] {
  const { daily, manual } = longLivedBackups(newestFirst, policy);
  return [...new Set([...newestFirst.slice(0, Math.max(1, policy.keep)), ...daily, ...manual])];
}

/**
 * Returns the backups that outlive the newest `keep`.
 *
 * - `daily` has the last backup of each of the newest `keepDaily` days.
 * - `manual` has the newest `keep` manual backups, as long as they are from one of these days, or at most
 *   {@linkcode MANUAL_RETENTION_MS} older than the newest backup.
 */
export function longLivedBackups<B extends Dated>(
  newestFirst: readonly B[],
  { keep, keepDaily }: RetentionPolicy,
): { daily: B[]; manual: B[] } {
  const days = [...Map.groupBy(newestFirst, ({ atMs }) => dayOf(atMs)).values()];
  const daily = days.slice(0, keepDaily).map(([last]) => last);
  const keptDays = new Set(daily.map(({ atMs }) => dayOf(atMs)));
  const manual = newestFirst.filter(({ atMs, isManual }) =>
    isManual && (keptDays.has(dayOf(atMs)) || newestFirst[0].atMs - atMs <= MANUAL_RETENTION_MS)
  );
  return { daily, manual: manual.slice(0, keep) };
}

/** Returns the number of the day of a time, counted from the epoch. */
export function dayOf(atMs: number): number {
  return Math.floor(atMs / DAY_MS);
}
