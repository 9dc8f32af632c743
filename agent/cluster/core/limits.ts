/** Limits, intervals and timeouts of `ClusterCore`. */

/** Heartbeat interval, in milliseconds. Jitter shortens it by up to 10%. */
export const HEARTBEAT_MS = 5_000;
/**
 * Number of watchers per node. A watcher is another node that receives each of the node's heartbeats
 * directly, and notices if one is missing.
 */
export const WATCHERS = 3;
/**
 * Number of other nodes whose heartbeats a node monitors if all nodes that it usually monitors are silent. In
 * that case, it may itself be cut off from most of the cluster.
 */
export const MAX_WATCHED = 64;
/**
 * Number of gossip events (heartbeats and state changes) after which a node announces the digest of its records again, even if the
 * digest has not changed.
 */
export const HEARTBEATS_PER_DIGEST = 8;
/** Number of missed heartbeats after which a node becomes stale, unless it still responds to a fetch of its state. */
export const MISSED_HEARTBEATS = 3;
/**
 * Maximum time until a silent node is marked as stale, in milliseconds. Used to estimate when a node failed
 * if the local node was not monitoring it.
 */
export const MAX_UNNOTICED_MS = 30_000;
/**
 * How often a node probes each of its healthy components, and how long a probe must keep failing before the
 * node reports a fault condition. Both are in milliseconds.
 */
export const [CONDITION_PROBE_MS, CONDITION_FAILURE_MS] = [8_000, 15_000];
/**
 * Additional delay before the workloads of a node with an unresponsive agent are rescheduled, in
 * milliseconds. The node's machine may still be running them.
 */
export const STALE_AGENT_MS = 2_600;
/** How late a heartbeat may be before the node's machine is probed, in milliseconds. */
export const HEARTBEAT_LATE_MS = 500;
/**
 * How long a machine may leave connection attempts unanswered before its node is marked as stale, in
 * milliseconds.
 */
export const MACHINE_PROBE_MS = 2_000;
/**
 * How long a node that has missed another node's heartbeat probes that machine before it tells all nodes by
 * gossip, in milliseconds. All nodes then probe the machine for the rest of {@linkcode MACHINE_PROBE_MS}.
 */
export const DOUBT_AFTER_MS = 700;
/** Maximum number of machines that a node probes concurrently. Further probes wait. */
export const MAX_MACHINE_PROBES = 256;
/**
 * Maximum number of doubts (reports of missing heartbeats) that a node may gossip without receiving a direct
 * message. Further doubts are not sent. This keeps a node that cannot receive packets from casting doubt on
 * all others.
 */
export const MAX_DOUBTS = 32;
/**
 * Minimum interval between the heartbeats that a node sends to refute reports that it is silent, in
 * milliseconds.
 */
export const REFUTE_MS = 1_000;
/**
 * How long a node stops monitoring the heartbeats of another node whose direct messages do not arrive,
 * although its gossip does, in milliseconds. The other nodes that monitor it continue in the meantime.
 */
export const BROKEN_LINK_MS = 60_000;
/**
 * Interval between the connection attempts of a machine probe, in milliseconds. Shorter than TCP's first
 * retransmission, so that a few lost packets do not matter.
 */
export const MACHINE_RETRY_MS = 300;
/**
 * Interval between the probes of a proxy whose agent is down, in milliseconds. The interval is
 * `PROXY_PROBE_PER_NODE_MS` times the number of probing nodes, but at least `PROXY_PROBE_MS`.
 */
export const [PROXY_PROBE_MS, PROXY_PROBE_PER_NODE_MS] = [1_000, 10];
/**
 * Timeout for probing a proxy whose agent is down, if the cluster spans several sites, in milliseconds.
 * Otherwise, the timeout is {@linkcode MACHINE_PROBE_MS}.
 */
export const WAN_PROXY_PROBE_MS = 10_000;
/**
 * While a node's agent is down, its proxy process is probed to see whether it still serves. Probing stops
 * after this many consecutive failures. Each failure doubles the probe interval.
 */
export const PROXY_MISSES = 8;
/**
 * Maximum number of nodes that are asked at once for a heartbeat, when a node checks which members it can
 * still reach (a roll call). The limit ensures that the replies fit into a socket's buffer.
 */
export const ROLL_CALL_BATCH = 256;
/**
 * Maximum cluster size, in nodes, up to which a check of which members are reachable (a roll call) also tries
 * to fetch the state of each node that does not reply to packets.
 */
export const MAX_ROLL_CALL_FETCHES = 16;
/**
 * Maximum number of nodes in the reply to a comparison of state versions. The next comparison includes other
 * nodes.
 */
export const MAX_COMPARED_NODES = 64;
/** Interval of state broadcasts for nodes that run the upstream Go implementation, in milliseconds. */
export const FRAGMENTS_MS = 5_000;

/**
 * Maximum total size of a Serf user event's name and payload, in bytes, as in the upstream Go implementation.
 */
export const MAX_EVENT_BYTES = 2_048;
/**
 * Maximum size of an event that is hidden from nodes that run the upstream Go implementation, in bytes. Such
 * an event is sent as a Serf query, and Serf limits a query to 1 KiB including its filter and sender.
 */
export const MAX_FILTERED_EVENT_BYTES = 800;
/** Overhead of Serf's encoding per event, in bytes. */
export const EVENT_OVERHEAD_BYTES = 64;
/** Target size of an event with a batch of state changes, in bytes. An event of this size fits into one gossip packet. */
export const DELTA_PACKET_BYTES = 1_150;
/**
 * Maximum number of events per state change. Larger changes are only announced by a heartbeat, and other nodes then fetch the
 * state.
 */
export const MAX_DELTAS = 8;
/**
 * Refill interval of the token bucket for gossip events, in milliseconds per token. The bucket's capacity is
 * {@linkcode MAX_DELTAS}.
 */
export const DELTA_REFILL_MS = 100;

/** Maximum number of workloads in a node's state. A state with more is refused. */
export const MAX_STATE_WORKLOADS = 4_096;
/**
 * Maximum size of a workload in a node's published state, in bytes, without its encrypted labels. If a
 * workload is larger, its spawn request is truncated.
 */
export const MAX_WORKLOAD_BYTES = 4_096;
/** Maximum size of a workload's encrypted labels in a published state, in bytes. The longest labels are omitted beyond it. */
export const MAX_SEALED_LABELS_BYTES = 4_096;
/**
 * Maximum length of a workload's status reason, and of the error message of its last backup, in characters.
 */
export const MAX_REASON_LENGTH = 512;
/**
 * Maximum size of a node's state, in bytes: the maximum for its workloads, plus 1 MiB for everything else. A
 * larger state is rejected.
 */
export const MAX_STATE_BYTES = MAX_STATE_WORKLOADS * (MAX_WORKLOAD_BYTES + MAX_SEALED_LABELS_BYTES) +
  1_048_576;
/** Maximum number of nodes whose state is stored. The states of further nodes are ignored. */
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
 * Minimum interval between quiet changes, in milliseconds. A quiet change is a state version that updates
 * only data that changes frequently: the node's load metrics (beacon data), its observations of other nodes,
 * or its workloads' usage reports (proofs).
 */
export const QUIET_CHANGE_MS = 60_000;
/**
 * Average time that each node beyond the third adds to {@linkcode QUIET_CHANGE_MS}, the interval at which a
 * node publishes low-priority state changes, in milliseconds. This keeps the total rate of such changes in
 * the cluster constant.
 */
export const QUIET_CHANGE_PER_NODE_MS = 60_000;
/**
 * Maximum number of proofs (signed reports of a workload's resource use) in one state change, in clusters
 * with more than {@linkcode MANY_NODES} nodes. The change then fits into a gossip event, so that the other
 * nodes need not all connect to fetch it. Further proofs are published later.
 */
export const MAX_QUIET_PROOFS = 4;
export const MANY_NODES = 50;

/** Maximum number of stored workload tombstones. If there are more, the oldest are evicted. */
export const MAX_TOMBSTONES = 65_536;
/** Maximum number of workload tombstones that a node publishes. If there are more, the oldest are evicted. */
export const MAX_STATED_TOMBSTONES = 4_096;
/**
 * Lifetime of a workload's tombstone, in milliseconds. Longer than the 24 hours after which failed nodes are
 * removed from the membership.
 */
export const TOMBSTONE_MS = 25 * 3_600_000;
/**
 * Maximum number of tombstones that are kept beyond {@linkcode TOMBSTONE_MS}. A tombstone is kept longer if
 * an unreachable node had the workload, because that node must stop the workload whenever it comes back. If
 * there are more, the oldest are evicted.
 */
export const MAX_MISSED_TOMBSTONES = MAX_TOMBSTONES / 4;

/** Maximum number of node states that are fetched concurrently. Further fetches wait. */
export const MAX_FETCHES = 16;
/** Timeout for fetching a node's state, in milliseconds. */
export const FETCH_TIMEOUT_MS = 30_000;
/**
 * Response timeout for a node with missing heartbeats, in milliseconds. If the node has not responded to a fetch of its state by
 * then, it becomes stale.
 *
 * Shorter than {@linkcode FETCH_TIMEOUT_MS}, so that a machine without power is detected quickly. Connections to such a machine are
 * not refused, but time out.
 */
export const SILENT_FETCH_MS = 4_000;
/** Base delay of the exponential backoff after a failed fetch of a state, in milliseconds. */
export const FETCH_RETRY_MS = 1_000;
/** Maximum delay between fetch retries, without jitter, in milliseconds. */
export const FETCH_RETRY_MAX_MS = 60_000;
/**
 * Delay before a node fetches a state version that it has missed, in milliseconds. The gossip event with this version may still be
 * in flight.
 */
export const FETCH_DELAY_MS = 300;
/**
 * Maximum random delay before another node's state is fetched, in milliseconds per node of the cluster.
 * Larger clusters need a longer delay, because all nodes may fetch the same state at once.
 */
export const FETCH_SPREAD_MS = 2;
/**
 * Upper limit for the random delay before another node's state is fetched, regardless of the cluster size, in
 * milliseconds.
 */
export const FETCH_SPREAD_MAX_MS = 3_000;
/** Number of consecutive failed fetches from a node after which its state is requested from another node. */
export const FETCH_FAILURES_BEFORE_RELAY = 3;
/**
 * If a node does not respond to requests for its published state, this node asks another peer for the states
 * of all nodes. This is the maximum random delay before it does, in milliseconds.
 */
export const FETCH_ALL_MS = 60_000;
/** Retry delay after a failed fetch of all states, in milliseconds. */
export const FETCH_ALL_RETRY_MS = 2_000;

/**
 * Delay before a duplicate instance of a workload is stopped, in milliseconds. The highest-ranked instance
 * must be running throughout this time. Also the delay before a workload loses its name to an older workload
 * with the same name.
 */
export const DUPLICATE_HOLD_MS = 3_000;
/**
 * Delay before retrying to stop a duplicate or already stopped instance, or to make a workload give up its
 * name, in milliseconds. These effects (`end-duplicate`, `end-stopped`, `lose-name`) are repeated until the
 * instance or name is gone.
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
 * Maximum extension of {@linkcode TAKEOVER_MS} while higher-ranked nodes are making progress with
 * rescheduling, in milliseconds. After that, the next-ranked node starts rescheduling too.
 */
export const MAX_STANDBY_MS = 60_000;
/**
 * Number of nodes that may restart a failed node's workload elsewhere. All nodes are ranked for each
 * workload, and only this many at the top take part.
 */
export const MAX_RESCHEDULERS = 3;
/** Maximum number of witnesses that are asked per round to confirm failures. */
export const MAX_WITNESSES = 6;
/** Retry delay if too few witnesses confirm a failure, in milliseconds. */
export const WITNESS_RETRY_MS = 1_000;
/**
 * How often to ask a volume's mirrors whether they still receive writes from a primary node that is
 * unreachable, in milliseconds.
 */
export const MIRROR_POLL_MS = 500;
/**
 * How long an agent must stay up before its earlier outages no longer count toward a crash loop, in
 * milliseconds.
 */
export const STEADY_AGENT_MS = 30_000;
/** Number of short-lived starts after which an agent counts as crash-looping. */
export const CRASH_LOOP_STARTS = 3;
/** Polling interval while a rescheduling waits for a quorum or a dependency, in milliseconds. */
export const QUORUM_POLL_MS = 500;
/**
 * Delay between regaining a majority of the members and rescheduling workloads, in milliseconds. The delay
 * gives the remaining members time to reconnect.
 */
export const QUORUM_REGAINED_MS = MISSED_HEARTBEATS * HEARTBEAT_MS;
/**
 * Delay between the detection of a node's failure and the rescheduling of its workloads, in milliseconds. It gives the other nodes
 * time to detect the failure as well.
 */
export const DEATH_SETTLE_MS = 500;
/** Maximum time that a replica waits during a failover for a dependency to start, in milliseconds. */
export const DEPENDENCY_START_MS = 120_000;
/**
 * Maximum time that a replica waits during a failover for a running dependency to become healthy or to
 * complete, in milliseconds. The dependency's `start_period` is added to this time.
 */
export const DEPENDENCY_READY_MS = 300_000;
/** Maximum number of workloads that a node reschedules concurrently. Further workloads wait. */
export const MAX_RESCHEDULES = 4;
/** Timeout for rescheduling a workload, in milliseconds. */
export const RESCHEDULE_TIMEOUT_MS = 15 * 60_000;
/**
 * Grace period for a rescheduled workload to appear in a node's state, in milliseconds. If it does not appear, it is rescheduled
 * again.
 */
export const RESCHEDULE_APPEAR_MS = 15_000;
/** Base delay of the exponential backoff after a failed rescheduling, in milliseconds. */
export const RESCHEDULE_RETRY_MS = 2_000;
/** Maximum delay between attempts to reschedule a workload, without jitter, in milliseconds. */
export const RESCHEDULE_RETRY_MAX_MS = 60_000;

/**
 * How often the stored spawn requests are reconciled with the workloads and the members, in milliseconds.
 *
 * It is also a grace period after the agent starts. During it, a node without a majority does not treat
 * unseen members as failed, because gossip has not reported the members yet.
 */
export const REQUEST_SWEEP_MS = 5_000;

/**
 * Maximum step of the cluster core's clock, in milliseconds. Without this limit, all other nodes would appear to have failed after
 * this machine was suspended.
 */
export const MAX_CLOCK_STEP_MS = 5_000;
/** Maximum number of placement constraints per spawn request. A request beyond the limit gets `invalid_argument`. */
export const MAX_CONSTRAINTS = 64;
/**
 * Maximum length of a placement constraint, in characters. A request beyond the limit gets
 * `invalid_argument`.
 */
export const MAX_CONSTRAINT_LENGTH = 512;
/**
 * Maximum length of a regular expression in a placement constraint, in characters. A request beyond the limit
 * gets `invalid_argument`.
 */
export const MAX_EXPRESSION_LENGTH = 256;
/** Number of nodes that are asked whether they can run a workload in the first round of its placement. */
export const FIRST_ASKED = 5;
/**
 * Maximum number of nodes that are asked at once whether they can run a workload. As long as all asked nodes
 * refuse, each further round asks more nodes, up to this number.
 */
export const MAX_ASKED = 32;
/** Maximum number of nodes listed in a placement error; the others are only counted. */
export const MAX_REASONS = 64;

/** Maximum number of locks per lock manager. If there are more, the oldest is evicted. */
export const MAX_LOCKS = 4_096;
/**
 * How long a lock manager remembers a released lock, in milliseconds. Applies if a node's state was changed
 * under the lock. The next lock holder must fetch that state, because gossip may not have delivered the
 * change yet.
 */
export const RELEASED_LOCK_MS = 30_000;

/**
 * Time after which a temporarily unavailable service counts as down, so that new clients no longer wait for
 * it, in milliseconds.
 */
export const MAX_SWITCH_MS = 120_000;
