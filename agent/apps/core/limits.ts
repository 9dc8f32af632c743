/** Limits and delays of applications. Each limit has a test that reaches it. */

import { MAX_VALUE_BYTES } from "../../cluster/records/core/limits.ts";

/**
 * Maximum number of applications in the cluster. Each has up to a dozen records, plus one per config, secret
 * or directory.
 */
export const MAX_APPLICATIONS = 1_024;
/** Maximum number of services in an application. */
export const MAX_SERVICES = 128;
/** Maximum total length of the names and values in a service's `private_labels`, in characters. */
export const MAX_PRIVATE_LABELS_LENGTH = 65_536;
/** Maximum total number of replicas in an application. */
export const MAX_APP_REPLICAS = 1_024;
/**
 * Maximum number of configs, secrets and directories that an application can include from its Compose file.
 */
export const MAX_CONTENTS = 256;
/**
 * Maximum size of a file or directory archive that is sent with an application, in bytes. The agents store
 * each in a record, and records have a size limit. A larger secret or config is rejected. A larger read-only
 * bind mount is sent as an image.
 */
export const MAX_CONTENT_BYTES = MAX_VALUE_BYTES - 4_096;
/**
 * Maximum total size of the Compose files and env files that a revision stores, including their paths, in
 * bytes.
 */
export const MAX_PROJECT_BYTES = 500_000;
/**
 * Number of revisions that are kept per application. The oldest are deleted beyond this number, or earlier if
 * the storage quota for revisions is nearly full.
 */
export const MAX_REVISIONS = 10;
/**
 * Fraction of the quotas for revisions and file contents above which old revisions are deleted early. It is
 * lower than the fraction at which `check` warns.
 */
export const CLEANUP_START = 0.75;
/**
 * Old revisions are deleted early until the record store's usage falls to this fraction of its quotas. It is
 * lower than {@linkcode CLEANUP_START}, so that the next rollout does not trigger another cleanup at once.
 */
export const CLEANUP_END = 0.7;
/**
 * Age after which an unreferenced revision or file content can no longer belong to a change in progress, and
 * may be deleted, in milliseconds.
 */
export const ORPHAN_MS = 24 * 3_600_000;

/** Maximum time between the start of a replica and its first successful health check, milliseconds. */
export const READY_MS = 300_000;
/**
 * How long a rollout waits for the result of an optional health check after the check's start period, in
 * milliseconds. A failing check with the default settings has been reported by then.
 */
export const OPTIONAL_HEALTH_MS = 150_000;
/**
 * Uptime after which a replica without a health check is ready if it replaces nothing and has not crashed, in
 * milliseconds. It catches a program that fails at its start. A later crash is left to the restart policy.
 */
export const FIRST_UPTIME_MS = 500;
/**
 * Replaces {@linkcode FIRST_UPTIME_MS} in a rollback, in a migration from Docker, and for a replica that fails
 * its optional health check or whose start has not completed, in milliseconds. A migration needs longer,
 * because only a failed rollout returns the project to Docker.
 */
export const CAUTIOUS_UPTIME_MS = 1_500;
/**
 * Uptime after which `restart` counts a replica as ready, in milliseconds. It applies to a replica without a
 * health check, and to a healthy replica that must handle the requests of the next one.
 */
export const RESTART_UPTIME_MS = 1_500;
/**
 * How long a new service with a volume may take before other services can use it, in milliseconds. Databases
 * accept no connections while they initialize their data.
 */
export const INITIAL_DATA_MS = 120_000;
/**
 * Number of restarts after which a new replica counts as failed. With exponential backoff, these restarts
 * take two minutes.
 */
export const MAX_RESTARTS = 8;
/**
 * Number of restarts after which a new replica counts as failed if no other service is starting. Lower than
 * {@linkcode MAX_RESTARTS}, because the restarts cannot be caused by a dependency that is not ready yet.
 */
export const MAX_LONE_RESTARTS = 2;
/** Number of failed starts after which a new replica counts as failed. Each start tries all nodes. */
export const MAX_STARTS = 4;
/**
 * `MAX_STARTS_UNDER_WAY` is the maximum number of an application's new replicas that start concurrently, in
 * clusters with more than `FEW_NODES` nodes. Further starts wait. Each start calls several nodes and is
 * broadcast to all, so too many at once cause timeouts and retries.
 */
export const MAX_STARTS_UNDER_WAY = 6, FEW_NODES = 5;
/**
 * Time after which a start stops counting towards {@linkcode MAX_STARTS_UNDER_WAY}, in milliseconds. This
 * keeps a few slow nodes from holding up a rollout.
 */
export const SLOW_START_MS = 60_000;
/**
 * A start that downloads an image layer of at least this many bytes stops counting towards {@linkcode
 * MAX_STARTS_UNDER_WAY}, because it mostly waits for the network.
 */
export const LARGE_LAYER_BYTES = 4 << 20;
/**
 * Delay before old replicas are stopped after a successful rollout, in milliseconds. During this time, all nodes switch to the new
 * replicas.
 */
export const DRAIN_MS = 5_000;

/** How long new replicas wait for those of an earlier rollout to exit, in milliseconds. */
export const SUPERSEDED_MS = 30_000;
/** Grace period before a missing replica (one that no node reports) is started again, in milliseconds. */
export const MISSING_MS = 30_000;
/**
 * Time for which a rollout waits for a new replica on an unreachable node to return or be rescheduled, in milliseconds. Then the rollout
 * fails.
 */
export const UNREACHABLE_MS = 60_000;
/** Assumed maximum propagation delay of a record to all nodes, in milliseconds. */
export const ARRIVAL_MS = 10_000;
/** Grace period before the replicas of an application without a record are stopped, in milliseconds. */
export const UNRECORDED_MS = 60_000;
/** Base delay of the exponential backoff after a failed step, milliseconds. The maximum is {@linkcode MAX_RETRY_MS}. */
export const RETRY_MS = 1_000;
export const MAX_RETRY_MS = 300_000;
/**
 * If the node that stored a change does not begin its rollout, other nodes take over in a fixed order. This
 * is how long the first of them waits, in milliseconds. The second waits twice as long, the third three
 * times.
 */
export const TAKEOVER_MS = 10_000;
/**
 * How long a node in a minority partition keeps controlling an application after finishing its rollout, to
 * clean up or roll back, in milliseconds. It must stop before gossip forgets the unreachable nodes. Their
 * replicas would then look missing, and this node would start duplicates.
 */
export const MINORITY_CONTROL_MS = 3_600_000;
/** Interval at which each node checks which applications it controls, milliseconds. */
export const SWEEP_MS = 5_000;
/**
 * Grace period before a replica of an unknown revision is stopped, in milliseconds. During it, this node can still receive the
 * revision.
 */
export const UNKNOWN_MS = 600_000;
/**
 * How long a cordoned or unreachable node can be without its replica of a global service before the node is
 * dropped from that service, in milliseconds.
 */
export const DRAINED_MS = 1_000;
/**
 * How long a replica may run on a different node than the replica whose network namespace it joins, for
 * example during a move, in milliseconds.
 */
export const APART_MS = 60_000;
/**
 * Applications that are migrated from Docker together become reachable for clients at the same time. This is
 * how often one of them checks whether the application that it waits for (`opensWith`) is serving, in
 * milliseconds.
 */
export const OPENING_MS = 100;
/**
 * How long a failing rollout waits before it is marked as failed, in milliseconds. New replicas with
 * persistent data are not rolled back if they keep running during this time.
 */
export const UNDECIDED_MS = 60_000;
