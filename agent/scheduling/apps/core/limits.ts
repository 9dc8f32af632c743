/** Limits and delays of applications. Each limit has a test that reaches it. */

/**
 * Maximum number of applications in the cluster. Each has up to a dozen records, plus one per config, secret or folder. Further
 * ones are refused.
 */
export const MAX_APPLICATIONS = 1_024;
/** Maximum number of services of an application. Further ones are refused. */
export const MAX_SERVICES = 128;
/** Maximum number of replicas of an application, over all services. Further ones are refused. */
export const MAX_APP_REPLICAS = 1_024;
/**
 * Maximum number of configs, secrets and folders that an application includes from its Compose file. Further ones are refused.
 */
export const MAX_CONTENTS = 256;
/** Maximum size of the Compose files and env files that a revision keeps, with their paths, bytes. More are refused. */
export const MAX_PROJECT_BYTES = 500_000;
/** Number of revisions that are kept per application. Beyond it, or if their quota is nearly full, the oldest are removed. */
export const MAX_REVISIONS = 10;
/** Share of the quotas for revisions and contents beyond which old revisions are removed early. Below that at which `check` warns. */
export const EVICTION_START = 0.75;
/** Share down to which they are then removed, so that not each rollout has to search for some. */
export const EVICTION_END = 0.7;
/** Age from which a revision or content that no application refers to cannot belong to a change in progress, milliseconds. */
export const ORPHAN_MS = 24 * 3_600_000;

/** Maximum time between the start of a replica and its first successful health check, milliseconds. */
export const READY_MS = 300_000;
/**
 * Time after its start period for which a rollout waits for the result of an optional health check, milliseconds. A check with the
 * default settings has failed by then.
 */
export const OPTIONAL_HEALTH_MS = 150_000;
/** Uptime after which a replica without a health check is ready if it replaces nothing and has not crashed, milliseconds. */
export const FIRST_UPTIME_MS = 1_500;
/**
 * Time that a new service with a volume may need until others can use it, in milliseconds. Databases accept no connections while
 * they create their data.
 */
export const INITIAL_DATA_MS = 120_000;
/** Number of restarts after which a new replica counts as failed. With the growing delays between them, they take two minutes. */
export const MAX_RESTARTS = 8;
/**
 * Number of restarts after which a new replica counts as failed if no other service is starting. Lower than
 * {@linkcode MAX_RESTARTS}, because the restarts cannot be caused by a dependency that is not ready yet.
 */
export const MAX_LONE_RESTARTS = 2;
/** Number of failed starts after which a new replica counts as failed. Each start tries all nodes. */
export const MAX_STARTS = 4;
/**
 * Maximum number of an application's new replicas that start at the same time in a cluster of more than {@linkcode FEW_NODES}. Further
 * ones wait. Each start calls several nodes and is news for all, and with too many at once these calls time out and are repeated.
 */
export const MAX_STARTS_UNDER_WAY = 6, FEW_NODES = 5;
/** Time after which a start no longer counts for that, so that a few slow nodes hold up no rollout; milliseconds. */
export const SLOW_START_MS = 60_000;
/** Size of a layer from whose download on a start no longer counts for that, because it mainly waits for the network; bytes. */
export const LARGE_LAYER_BYTES = 4 << 20;
/**
 * Delay before old replicas are stopped after a successful rollout, in milliseconds. During this time, all nodes switch to the new
 * replicas.
 */
export const DRAIN_MS = 5_000;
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
 * Delay before the first-ranked node takes over a rollout that has not begun, in milliseconds. The second-ranked node waits twice
 * as long, the third-ranked one three times.
 */
export const TAKEOVER_MS = 10_000;
/**
 * Time after the end of its own rollout in which a minority still cleans up or rolls back, milliseconds. Once gossip has forgotten the
 * other nodes, it would take their replicas for missing.
 */
export const MINORITY_CONTROL_MS = 3_600_000;
/** Interval at which each node checks which applications it controls, milliseconds. */
export const SWEEP_MS = 5_000;
/**
 * Grace period before a replica of an unknown revision is stopped, in milliseconds. During it, this node can still receive the
 * revision.
 */
export const UNKNOWN_MS = 600_000;
/** Time after which a cordoned or unreachable node without its global replica counts as having left the service, milliseconds. */
export const DRAINED_MS = 1_000;
/** Time for which a replica may be on another node than the one whose network it joins, as during a move, milliseconds. */
export const APART_MS = 60_000;
/** Interval at which a withheld application looks at the one with which it opens, milliseconds. */
export const OPENING_MS = 100;
/** Time for which the failure of a rollout waits to see whether new replicas with data keep running, milliseconds. */
export const UNDECIDED_MS = 60_000;
