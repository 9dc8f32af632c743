/** Limits and defaults of offsite backups. */

import { DEFAULT_BACKUPS } from "../../spec/backup_plan.ts";

/** Default schedule and retention for a new offsite target. */
export const DEFAULT_OFFSITE = {
  everySeconds: 3_600,
  keep: DEFAULT_BACKUPS.keep,
  keepDaily: DEFAULT_BACKUPS.keepDaily,
} as const;
/**
 * Maximum size of a target's credentials, and of its SSH key, in bytes. A request beyond the limit gets
 * `invalid_argument`.
 */
export const MAX_CREDENTIAL_BYTES = 16_384;
/** Minimum length of a recovery key that the operator chooses, in characters. */
export const MIN_KEY_LENGTH = 16;
/**
 * Number of times that restic may retry one request to the target before the backup fails. Without this
 * limit, recent versions of restic retry for 15 minutes.
 */
export const MAX_TARGET_RETRIES = 6;
/** Timeout of restic commands that transfer little data, in milliseconds. */
export const QUERY_TIMEOUT_MS = 600_000;
/** Maximum size of the list of snapshots, and of a backup's description including all records, in bytes. */
export const MAX_QUERY_BYTES = 268_435_456;
/** Maximum length of the stored error message of a backup, in characters. */
export const MAX_PROBLEM_LENGTH = 1_000;
/**
 * Maximum number of this cluster's former owner ids of the offsite repository that are remembered. The
 * cluster may take the repository over from these ids. If there are more, the oldest is forgotten.
 */
export const MAX_FORMER_OWNERS = 16;
/**
 * Maximum number of applications and volumes that a node keeps reading or uploading in the background after
 * they have missed their deadline. Each needs the memory of a restic process. At the limit, a backup waits
 * for any further slow application or volume.
 */
export const MAX_LATE_TASKS = 4;
/**
 * Maximum time that a backup waits for one application, in milliseconds. The wait is half the backup
 * interval, up to this limit.
 */
export const MAX_DEADLINE_MS = 43_200_000;
/** Number of offsite backups that are kept of those that one scope has requested. Older ones expire. */
export const MAX_TENANT_BACKUPS = 3;
/**
 * Minimum time between the offsite backups that one scope requests, in milliseconds, because each covers all
 * applications. An earlier request gets `resource_exhausted`.
 */
export const TENANT_BACKUP_PAUSE_MS = 300_000;
