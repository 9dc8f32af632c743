/** Limits of backups. Each has a test that reaches it. */

/** Maximum size of a file in a repository, in bytes. restic writes files of about 16 MiB. */
export const MAX_REPOSITORY_FILE_BYTES = 1_073_741_824;
/**
 * Maximum number of concurrent periodic backups that a node coordinates. Further ones are delayed. Taking
 * part in other nodes' backups does not count.
 */
export const MAX_CONCURRENT_BACKUPS = 2;
/** Time without progress after which a restic process is killed, in milliseconds. */
export const RESTIC_IDLE_MS = 86_400_000;
/** Memory that is set aside for a new restic process, in bytes: its peak for 10 GiB in 200,000 files. */
export const RESTIC_PEAK_BYTES = 128 << 20;
/** Free memory with which one restic process may start beside long-running ones, in bytes. Enough for a small volume. */
export const RESTIC_SMALL_BYTES = 64 << 20;
/** Time after which a restic process is assumed to have allocated its memory, in milliseconds. */
export const RESTIC_GROWTH_MS = 30_000;
/** Maximum number of repositories whose session keys are remembered. Others need another key derivation. */
export const MAX_SESSION_KEYS = 1_024;
/**
 * How long the node with a repository may be unresponsive while a workload is paused for a backup, in
 * milliseconds. The backup then fails.
 */
export const MAX_PAUSED_SILENCE_MS = 3_000;
/**
 * How long workloads stay paused while waiting for other nodes to pause their workloads, in milliseconds. The
 * backup then fails.
 */
export const MAX_PAUSED_WAIT_MS = 5_000;
/**
 * How many times a backup pauses the workloads in order to flush a busy disk image and take its snapshot. If
 * the flush does not finish in the last attempt either, that snapshot is used anyway, with a warning.
 */
export const MAX_SNAPSHOT_ATTEMPTS = 3;
/**
 * How long a restore or a node removal waits for a running backup of its volumes, in milliseconds. The backup
 * is then canceled.
 */
export const MAX_BACKUP_WAIT_MS = 30_000;

/**
 * How far a backup's time may be ahead of the nodes' clocks, in milliseconds. If it is further ahead, the
 * next backup corrects it.
 */
export const MAX_AHEAD_MS = 3_600_000;
/** Grace period before an unreachable node that stores backups is replaced, if another node stores them too, in milliseconds. */
export const REPLACE_PLACE_MS = 3_600_000;
/** Minimum interval between two prunes of a repository (removal of unused data), in milliseconds. */
export const PRUNE_MS = 86_400_000;
/** Delay of the first backup after a workload's start, in milliseconds. */
export const FIRST_BACKUP_MS = 60_000;
/**
 * Base delay of the exponential backoff after a failed backup, in milliseconds. The maximum is the workload's
 * backup interval.
 */
export const BACKUP_RETRY_MS = 60_000;
