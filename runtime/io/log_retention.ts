/**
 * Decides which logs of removed containers a node keeps. Performs no I/O. Applications share the limits by
 * max-min fairness: an application that needs less than an equal share keeps everything, and the others
 * divide the rest equally. The services of an application divide its share in the same way. All standalone
 * workloads together count as one more application with one service.
 */

import { fairShares } from "../lib/fair_share.ts";
import { applicationOf } from "../contract/logs.ts";

/** How long the log of a removed replica is kept, in milliseconds. */
export const REPLICA_LOG_MS = 7 * 24 * 3_600_000;
/**
 * How long the log of a removed standalone workload is kept, in milliseconds. Equal to the lifetime of a
 * workload's tombstone.
 */
export const ENDED_LOG_MS = 24 * 3_600_000;
/** Maximum disk space for all retained logs together, in bytes. */
export const MAX_ENDED_LOG_BYTES = 256 << 20;
/** Maximum number of logs of removed containers that a node keeps. */
export const MAX_ENDED_LOGS = 4_096;
/**
 * Disk space in bytes that retained logs may use even on a full disk, because these logs may explain why the
 * disk is full.
 */
const MIN_ENDED_LOG_BYTES = 16 << 20;
/**
 * Maximum size of the logs of removed containers, as a fraction of the disk space that would be free without
 * them.
 */
const FREE_SHARE = 1 / 4;

/** Limits on the total size and number of the logs that are kept after their containers are removed. */
export interface RetentionLimits {
  maxBytes: number;
  maxLogs: number;
}

/** The facts about a removed container's log on which the retention policy decides. */
export interface RetainedLog {
  /** Name of the replica or workload that wrote the log; see `LogOwner.name`. */
  name: string;
  /** Time of the container's removal, milliseconds since the epoch. */
  removedMs: number;
  /** Disk space that the log occupies, in bytes. */
  bytes: number;
}

/** Returns the disk space for kept logs, given the space that would be free without them. Both are in bytes. */
export function logBudget(freeBytes: number): number {
  return Math.min(MAX_ENDED_LOG_BYTES, Math.max(MIN_ENDED_LOG_BYTES, Math.floor(freeBytes * FREE_SHARE)));
}

/**
 * Returns the logs that must shrink, each with the number of bytes that it may keep; zero means that the log
 * is deleted. Within a service, the oldest lines are dropped first.
 */
export function planRetention<Log extends RetainedLog>(
  logs: readonly Log[],
  { nowMs, maxBytes, maxLogs }: RetentionLimits & { nowMs: number },
): Map<Log, number> {
  const plan = new Map<Log, number>();
  const remaining = () => logs.filter((log) => !plan.has(log));
  for (const log of logs) {
    const maxAgeMs = applicationOf(log) === undefined ? ENDED_LOG_MS : REPLICA_LOG_MS;
    if (nowMs - log.removedMs > maxAgeMs) plan.set(log, 0);
  }
  for (const [log, share] of excess(remaining(), maxLogs, () => 1)) plan.set(log, share);
  for (const [log, share] of excess(remaining(), maxBytes, ({ bytes }) => bytes)) plan.set(log, share);
  return plan;
}

/**
 * Divides the quota `limit` for retained logs fairly among applications and their services. Yields each log
 * that does not fit into its service's share, together with the amount that is left for that log.
 */
function* excess<Log extends RetainedLog>(
  logs: readonly Log[],
  limit: number,
  sizeOf: (log: Log) => number,
): Generator<[Log, number]> {
  const total = (group: readonly Log[]) => group.reduce((sum, log) => sum + sizeOf(log), 0);
  if (total(logs) <= limit) return;
  const divide = (all: readonly Log[], amount: number, keyOf: (log: Log) => unknown) =>
    fairShares([...Map.groupBy(all, keyOf).values()], amount, total);
  for (const [application, amount] of divide(logs, limit, applicationOf)) {
    for (let [service, left] of divide(application, amount, serviceOf)) {
      for (const log of service.toReversed().sort((a, b) => b.removedMs - a.removedMs)) {
        if (sizeOf(log) > left) yield [log, left];
        left = Math.max(0, left - sizeOf(log));
      }
    }
  }
}

function serviceOf(log: RetainedLog): string | undefined {
  return applicationOf(log) && log.name.replace(/\.\d+$/, "");
}
