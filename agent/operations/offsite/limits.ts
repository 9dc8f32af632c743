/** Limits and defaults of offsite backups. */

/** Settings of a new target. */
export const DEFAULT_OFFSITE = { everySeconds: 3_600, keep: 24, keepDaily: 30 } as const;
/** Maximum size of the credentials of a target, and of its SSH key, bytes. A request beyond the limit gets `invalid_argument`. */
export const MAX_CREDENTIAL_BYTES = 16_384;
/** Minimum length of a recovery key that the operator has chosen, characters. */
export const MIN_KEY_LENGTH = 16;
/**
 * Number of times that restic may repeat one request to the target. Recent versions would go on for 15 minutes. After these
 * retries, the backup fails.
 */
export const MAX_TARGET_RETRIES = 6;
/** Timeout of restic commands that transfer little data, milliseconds. */
export const QUERY_TIMEOUT_MS = 600_000;
/** Maximum size of the list of snapshots, and of the description of a backup with all records, bytes. */
export const MAX_QUERY_BYTES = 268_435_456;
/** Maximum length of the stored problem of a backup, characters. */
export const MAX_PROBLEM_LENGTH = 1_000;
/** Maximum number of its earlier ids whose marks a cluster may replace. Beyond it, the oldest is forgotten. */
export const MAX_FORMER_OWNERS = 16;
/**
 * Maximum number of applications and volumes that a node reads or uploads in the background, after they have missed their deadline. Each
 * needs the memory of a restic process. Beyond the limit, a backup waits for the next slow one.
 */
export const MAX_LATE_TASKS = 4;
/** Longest time for which a backup waits for one application, in milliseconds. Below that, it waits for half its interval. */
export const MAX_DEADLINE_MS = 43_200_000;
