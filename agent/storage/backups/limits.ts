/** Limits of backups. Each has a test that reaches it. */

/** Maximum size of a file in a repository, bytes. Restic writes files of about 16 MiB. A larger one is refused. */
export const MAX_REPOSITORY_FILE_BYTES = 1_073_741_824;
/**
 * Maximum number of concurrent periodic backups on a node. Its parts of those that other nodes lead do not count. Beyond the
 * limit, backups are delayed.
 */
export const MAX_CONCURRENT_BACKUPS = 2;
/**
 * Maximum number of a node's volumes in one backup. Each needs its own snapshot or restic process while the workloads are
 * paused. With more, the backup fails.
 */
export const MAX_RESTORE_POINT_VOLUMES = 32;
/** Time without progress after which a restic process is killed, in milliseconds. */
export const RESTIC_IDLE_MS = 86_400_000;
/**
 * Time for which the node with a repository may be silent while a workload is paused for its backup, milliseconds. The backup
 * then fails.
 */
export const MAX_PAUSED_SILENCE_MS = 3_000;
/**
 * Time for which workloads stay paused after their backup, waiting for other nodes to pause theirs, milliseconds. The backup
 * then fails.
 */
export const MAX_PAUSED_WAIT_MS = 5_000;
/** Number of pauses in which a backup tries to flush a busy disk image. The last snapshot counts even without that, with a warning. */
export const MAX_SNAPSHOT_ATTEMPTS = 3;
/** Time for which a restore or the removal of a node waits for a backup of its volumes, milliseconds. The backup is then canceled. */
export const MAX_BACKUP_WAIT_MS = 30_000;

/** Lead over the nodes' clocks up to which the time of a backup is left alone, milliseconds. Beyond it, the next backup corrects it. */
export const MAX_AHEAD_MS = 3_600_000;
/** Grace period before an unreachable node that stores backups is replaced, in milliseconds. */
export const REPLACE_PLACE_MS = 3_600_000;
/** Minimum interval between prunings of a repository (removal of unused data), milliseconds. */
export const PRUNE_MS = 86_400_000;
/** Delay of the first backup after a workload's start, milliseconds. */
export const FIRST_BACKUP_MS = 60_000;
/**
 * Base delay of the exponential backoff after a failed backup, milliseconds. The maximum is the workload's backup interval.
 */
export const BACKUP_RETRY_MS = 60_000;
