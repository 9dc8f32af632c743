/** Limits, intervals and timeouts of `ClusterCore`. */

/** Heartbeat interval, milliseconds. Jitter shortens it by up to a tenth. */
export const HEARTBEAT_MS = 5_000;
/** Number of nodes that receive each heartbeat of a node, and notice if one is missing. */
export const WATCHERS = 3;
/** Number of nodes that a node watches if all those that it usually watches are silent. It may be cut off from most of the cluster. */
export const MAX_WATCHED = 64;
/**
 * Number of gossip events (heartbeats and state changes) after which a node announces the digest of its records again, even if the
 * digest has not changed.
 */
export const HEARTBEATS_PER_DIGEST = 8;
/** Number of missed heartbeats after which a node becomes stale, unless it still responds to a fetch of its state. */
export const MISSED_HEARTBEATS = 3;
/** Time within which a silent node becomes stale, milliseconds. It dates the failure of a node that this one had no reason to hear. */
export const MAX_UNNOTICED_MS = 30_000;
/** Interval at which a node probes a part of itself that works, and the time without a pass after which it reports a condition. */
export const [CONDITION_PROBE_MS, CONDITION_FAILURE_MS] = [8_000, 15_000];
/** Further time for which the workloads of such a node are not rescheduled, milliseconds. Its machine may still run them. */
export const STALE_AGENT_MS = 2_600;
/** Time by which a heartbeat may be late before the node's machine is probed, milliseconds. */
export const HEARTBEAT_LATE_MS = 500;
/** Time for which a machine may ignore attempts to connect to it before its node becomes stale, milliseconds. */
export const MACHINE_PROBE_MS = 2_000;
/** The part of that time after which a watcher gossips its doubt, so that all nodes probe the machine for the rest; milliseconds. */
export const DOUBT_AFTER_MS = 700;
/** Maximum number of machines that a node probes at a time. Further ones wait. */
export const MAX_MACHINE_PROBES = 256;
/**
 * Number of doubts that a node may gossip without receiving a direct message. It keeps a deaf node from doubting all others.
 * The node keeps further doubts to itself.
 */
export const MAX_DOUBTS = 32;
/** Minimum interval between the heartbeats with which a node refutes doubts, milliseconds. */
export const REFUTE_MS = 1_000;
/** Time for which a watcher leaves a node to the other watchers if only gossip gets through from it, milliseconds. */
export const BROKEN_LINK_MS = 60_000;
/** Interval between these attempts, milliseconds. Shorter than TCP's first retransmission, so that a few lost packets do not matter. */
export const MACHINE_RETRY_MS = 300;
/** Interval between the probes of a proxy whose agent is away, milliseconds: at least the first, and the second for each node that probes it. */
export const [PROXY_PROBE_MS, PROXY_PROBE_PER_NODE_MS] = [1_000, 10];
/** Timeout of such a probe between sites, milliseconds. Elsewhere it is {@linkcode MACHINE_PROBE_MS}. */
export const WAN_PROXY_PROBE_MS = 10_000;
/** Number of failed probes in a row after which such a proxy is given up. Each doubles the interval. */
export const PROXY_MISSES = 8;
/** Maximum number of nodes that are asked for a heartbeat in one round of a roll call. Their replies fit into a socket's buffer. */
export const ROLL_CALL_BATCH = 256;
/** Number of nodes up to which a roll call also fetches the states of those that do not reply to packets. */
export const MAX_ROLL_CALL_FETCHES = 16;
/** Maximum number of nodes in the reply to a comparison of versions. The next comparison covers others. */
export const MAX_COMPARED_NODES = 64;
/** Interval of state broadcasts for nodes that run the Go original, milliseconds. */
export const FRAGMENTS_MS = 5_000;

/** Maximum total size of a user event's name and payload, bytes, as in the Go original. */
export const MAX_EVENT_BYTES = 2_048;
/**
 * Maximum size of an event that is hidden from nodes that run the Go original, in bytes. Such an event is sent as a Serf query, and
 * Serf limits a query to 1 KiB including its filter and sender.
 */
export const MAX_FILTERED_EVENT_BYTES = 800;
/** Overhead of Serf's encoding per event, bytes. */
export const EVENT_OVERHEAD_BYTES = 64;
/** Target size of an event with a batch of state changes, in bytes. An event of this size fits into one gossip packet. */
export const DELTA_PACKET_BYTES = 1_150;
/**
 * Maximum number of events per state change. Larger changes are only announced by a heartbeat, and other nodes then fetch the
 * state.
 */
export const MAX_DELTAS = 8;
/** Refill interval of the token bucket for events, milliseconds per token. Its capacity is {@linkcode MAX_DELTAS}. */
export const DELTA_REFILL_MS = 100;

/** Maximum number of workloads in a node's state. A state with more is refused. */
export const MAX_STATE_WORKLOADS = 4_096;
/** Maximum size of a workload in a node's published state, bytes. If a workload exceeds it, its spawn request is truncated. */
export const MAX_WORKLOAD_BYTES = 4_096;
/** Maximum length of a workload's status reason, and of the error of its last backup, characters. */
export const MAX_REASON_LENGTH = 512;
/** Maximum size of a node's state, bytes: its workloads, and 1 MiB for everything else. A larger one is refused. */
export const MAX_STATE_BYTES = MAX_STATE_WORKLOADS * MAX_WORKLOAD_BYTES + 1_048_576;
/** Maximum number of nodes whose state is stored. Further ones are ignored. */
export const MAX_STATES = 16_384;
/** Maximum number of entries in each table of interned (deduplicated) strings, lists and port maps. A full table is cleared. */
export const MAX_SHARED = 4_096;
/**
 * Number of recent state versions in a node's history. A peer that has one of them receives only the changes since then. A peer
 * with an older version receives the whole state.
 */
export const HISTORY_VERSIONS = 1_024;
/** Maximum number of cached responses to fetches of a node's current state. */
export const MAX_CACHED_UPDATES = 16;
/**
 * Minimum interval between state versions that change only beacon data, observations or proofs, in milliseconds. It limits the rate
 * of these frequent changes.
 */
export const QUIET_CHANGE_MS = 60_000;
/** Mean time by which each node beyond the third extends that interval, so that the cluster's total rate is constant; milliseconds. */
export const QUIET_CHANGE_PER_NODE_MS = 60_000;
/**
 * Maximum number of proofs in such a change if there are more than {@linkcode MANY_NODES}. It then fits into gossip, so that
 * they do not all connect to the node to fetch it. Further proofs follow later.
 */
export const MAX_QUIET_PROOFS = 4;
export const MANY_NODES = 50;

/** Maximum number of stored tombstones; beyond it the oldest are evicted. */
export const MAX_TOMBSTONES = 65_536;
/** Maximum number of tombstones that a node publishes; beyond it the oldest are evicted. */
export const MAX_STATED_TOMBSTONES = 4_096;
/** Lifetime of a tombstone, milliseconds. Longer than the 24 hours after which failed nodes are removed from the membership. */
export const TOMBSTONE_MS = 25 * 3_600_000;
/**
 * Maximum number of tombstones that outlive {@linkcode TOMBSTONE_MS}, because an unreachable node had their workload, and must end it
 * whenever it returns. Beyond it the oldest are evicted.
 */
export const MAX_MISSED_TOMBSTONES = MAX_TOMBSTONES / 4;

/** Maximum number of states fetched concurrently. Further ones wait. */
export const MAX_FETCHES = 16;
/** Timeout for fetching a node's state, milliseconds. */
export const FETCH_TIMEOUT_MS = 30_000;
/**
 * Response timeout for a node with missing heartbeats, in milliseconds. If the node has not responded to a fetch of its state by
 * then, it becomes stale.
 *
 * Shorter than {@linkcode FETCH_TIMEOUT_MS}, so that a machine without power is detected quickly. Connections to such a machine are
 * not refused, but time out.
 */
export const SILENT_FETCH_MS = 4_000;
/** Base delay of the exponential backoff after a failed fetch of a state, milliseconds. */
export const FETCH_RETRY_MS = 1_000;
/** Maximum delay between fetch retries, without jitter, milliseconds. */
export const FETCH_RETRY_MAX_MS = 60_000;
/**
 * Delay before a node fetches a state version that it has missed, in milliseconds. The gossip event with this version may still be
 * in flight.
 */
export const FETCH_DELAY_MS = 300;
/**
 * Maximum jitter of a fetch, in milliseconds per node of the cluster. Larger clusters need more jitter, because all nodes may fetch
 * the same state at once.
 */
export const FETCH_SPREAD_MS = 2;
/** Upper limit for the jitter of a fetch, regardless of the cluster size, in milliseconds. */
export const FETCH_SPREAD_MAX_MS = 3_000;
/** Number of consecutive failed fetches from a node after which its state is requested from another node. */
export const FETCH_FAILURES_BEFORE_RELAY = 3;
/**
 * Maximum jitter before a node fetches all states from a single peer, in milliseconds. This is the fallback if another node does
 * not respond to fetches of its own state.
 */
export const FETCH_ALL_MS = 60_000;
/** Retry delay after a failed fetch of all states, milliseconds. */
export const FETCH_ALL_RETRY_MS = 2_000;

/**
 * Delay before a duplicate instance of a workload ends, in milliseconds. The highest-ranked instance must be running throughout this time.
 * Also the delay before a workload loses its name to an older workload with the same name.
 */
export const DUPLICATE_HOLD_MS = 3_000;
/**
 * Retry delay of the effects `end-duplicate`, `end-stopped` and `lose-name`, milliseconds. Each is repeated until the instance or name
 * is gone.
 */
export const END_AGAIN_MS = 10_000;
/**
 * Base delay before a node republishes a tombstone, in milliseconds. This is necessary if another live node still has an instance of the
 * stopped workload. The delay differs between nodes, so that usually only one of them republishes the tombstone.
 */
export const TOMBSTONE_CONFLICT_MS = 5_000;

/**
 * Takeover delay, in milliseconds: if the highest-ranked node does not reschedule a workload within this time, the next-ranked node
 * does.
 */
export const TAKEOVER_MS = 5_000;
/**
 * Longest time by which the progress of higher-ranked nodes extends that delay, milliseconds. The next candidate then joins in.
 */
export const MAX_STANDBY_MS = 60_000;
/** Number of highest-ranked nodes that may reschedule a workload. */
export const MAX_RESCHEDULERS = 3;
/** Maximum number of witnesses that are asked per round to confirm failures. */
export const MAX_WITNESSES = 6;
/** Retry delay if too few witnesses confirm a failure, in milliseconds. */
export const WITNESS_RETRY_MS = 1_000;
/** Interval at which mirrors are asked whether an unreachable node still writes to them, milliseconds. */
export const MIRROR_POLL_MS = 500;
/** Time for which an agent must stay up before its earlier absences are forgotten, milliseconds. */
export const STEADY_AGENT_MS = 30_000;
/** Number of starts of an agent that does not stay up from which it counts as crash-looping. */
export const CRASH_LOOP_STARTS = 3;
/** Polling interval while a rescheduling waits for a quorum or a dependency, milliseconds. */
export const QUORUM_LOOK_MS = 500;
/**
 * Delay between regaining a majority of the members and rescheduling workloads, in milliseconds. It gives the remaining members
 * time to return.
 */
export const QUORUM_REGAINED_MS = MISSED_HEARTBEATS * HEARTBEAT_MS;
/**
 * Delay between the detection of a node's failure and the rescheduling of its workloads, in milliseconds. It gives the other nodes
 * time to detect the failure as well.
 */
export const DEATH_SETTLE_MS = 500;
/** Longest time for which a replica that fails over waits for a dependency to start, milliseconds. */
export const DEPENDENCY_START_MS = 120_000;
/** Longest time for which it waits for a running dependency to become healthy or complete, milliseconds. `start_period` is added. */
export const DEPENDENCY_READY_MS = 300_000;
/** Maximum number of concurrent reschedulings per node. Further ones wait. */
export const MAX_RESCHEDULES = 4;
/** Timeout of a rescheduling, milliseconds. */
export const RESCHEDULE_TIMEOUT_MS = 15 * 60_000;
/**
 * Grace period for a rescheduled workload to appear in a node's state, in milliseconds. If it does not appear, it is rescheduled
 * again.
 */
export const RESCHEDULE_APPEAR_MS = 15_000;
/** Base delay of the exponential backoff after a failed rescheduling, milliseconds. */
export const RESCHEDULE_RETRY_MS = 2_000;
/** Maximum delay between attempts to reschedule a workload, without jitter, milliseconds. */
export const RESCHEDULE_RETRY_MAX_MS = 60_000;

/**
 * Interval at which the stored requests are compared with the workloads and the members, in milliseconds. Also the time after an
 * agent's start in which no node counts as absent without a majority, because gossip has yet to report the members.
 */
export const REQUEST_SWEEP_MS = 5_000;

/**
 * Maximum step of the cluster core's clock, in milliseconds. Without this limit, all other nodes would appear to have failed after
 * this machine was suspended.
 */
export const MAX_CLOCK_STEP_MS = 5_000;
/** Maximum number of placement constraints per spawn request. A request beyond the limit gets `invalid_argument`. */
export const MAX_CONSTRAINTS = 64;
/** Maximum length of a placement constraint, characters. A request beyond the limit gets `invalid_argument`. */
export const MAX_CONSTRAINT_LENGTH = 512;
/**
 * Maximum length of a regular expression in a placement constraint, characters. A request beyond the limit gets
 * `invalid_argument`.
 */
export const MAX_EXPRESSION_LENGTH = 256;
/** Number of nodes that a placement asks for offers at first. */
export const FIRST_ASKED = 5;
/** Maximum number of nodes that are asked for offers in one round of a placement. The rounds grow to that while all nodes refuse. */
export const MAX_ASKED = 32;
/** Maximum number of nodes listed in a placement error; the others are only counted. */
export const MAX_REASONS = 64;

/** Maximum number of locks per arbiter; beyond it the oldest is evicted. */
export const MAX_LOCKS = 4_096;
/**
 * Retention time of a released lock on its arbiter, in milliseconds. Applies if a node's state was changed under the lock: the
 * next holder must fetch this state, because gossip may not have delivered the change yet.
 */
export const RELEASED_LOCK_MS = 30_000;

/** Time after which a service that is still switching counts as down, so that new clients no longer wait for it; milliseconds. */
export const MAX_SWITCH_MS = 120_000;
