/** Limits, intervals and timeouts of the ingress. */

/**
 * Maximum number of floating addresses per node. Further addresses are rejected in the configuration, and
 * ignored in another node's published state.
 */
export const MAX_FLOATING_ADDRESSES = 8;
/** Maximum length of an ingress error message in a node's published state, in characters. */
export const MAX_PROBLEM_LENGTH = 300;
/** How often a node evaluates the ingress elections and repeats an unanswered probe, in milliseconds. */
export const TICK_MS = 250;

/**
 * Lifetime of a floating address, in seconds. The kernel removes the address if the owner's agent has not
 * renewed it within this time.
 */
export const LIFETIME_S = 5;
/**
 * How long a floating address stays assigned without renewal while no other node could take it over, in
 * seconds. It equals the time for which a proxy in a cluster keeps serving without an agent.
 */
export const LONE_LIFETIME_S = 600;
/**
 * Lifetime of a floating address in a single-node cluster, where the proxy keeps serving indefinitely, in
 * seconds. It is finite because an address without a lifetime would look like a statically configured
 * address.
 */
export const ENDLESS_LIFETIME_S = 2 ** 31 - 1;
/**
 * How long the other nodes let a machine keep a floating address after the machine's agent was stopped, in
 * seconds. This applies only while the machine still responds at the address.
 */
export const RESTART_S = 60;
/**
 * How often the owner renews a floating address, and every node looks up the interface for the address, in
 * milliseconds.
 */
export const RENEW_MS = 1_000;
/** How long a node stays out of the election after failing to assign a floating address, in milliseconds. */
export const ASSIGN_RETRY_MS = 10_000;
/**
 * For this many milliseconds after a node's link has recovered, the node takes a floating address only if no
 * other node can.
 */
export const STEADY_LINK_MS = 15_000;
/**
 * Maximum interval between announcements of a floating address on the LAN, in milliseconds. After a takeover,
 * the interval starts at {@linkcode TICK_MS} and doubles.
 */
export const ANNOUNCE_MS = 16_000;
/**
 * How often the node that is next in line for a floating address probes the address while it is responding,
 * in milliseconds.
 */
export const PROBE_MS = 500;
/**
 * Number of extra packets in a probe that follows an unanswered probe, so that a lossy link is not mistaken
 * for a dead address owner.
 */
export const PROBE_COPIES = 4;
/** Number of unanswered probes after which a floating address counts as unused. */
export const UNUSED_PROBES = 3;
/**
 * Before the next node in line takes over a floating IP address from an owner that gossip still considers
 * live, it confirms that it can reach a majority. This many further probes of the address must then go
 * unanswered.
 */
export const CONFIRMING_PROBES = 2;
/**
 * A node whose link drops large packets waits longer before it takes a floating address:
 * `SMALL_FRAMES_PROBES` unanswered probes, plus `PROBES_PER_RANK` for each node with a lower id. Healthy
 * nodes thus take the address first, and impaired nodes try one at a time.
 */
export const SMALL_FRAMES_PROBES = 20, PROBES_PER_RANK = 4;

/**
 * How often a node probes the router and checks the tunnel paths to the nodes with workloads, in
 * milliseconds.
 */
export const REACH_MS = 2_000;
/**
 * Number of consecutive unanswered connectivity checks after which a router or node counts as unreachable. A
 * single response resets the count.
 */
export const REACH_MISSES = 3;
/**
 * Maximum number of unreachable nodes that a node lists in the published election state. Further nodes are
 * ignored.
 */
export const MAX_UNREACHED = 8;
/**
 * Number of ticks for which a node must have better connectivity than the owner of a floating address before
 * it takes the address. The delay avoids needless moves when a problem affects both nodes, but one of them
 * notices its start or end later.
 */
export const ADVANTAGE_TICKS = 48;
/**
 * Number of ticks for which a node must have a higher affinity (benefit to clients, see `affinityOf`) than
 * the ingress owner before taking over.
 */
export const PREEMPTION_TICKS = 30_000 / TICK_MS;
/**
 * Number of ticks after a service has restarted or moved during which no node takes over the ingress from a
 * working owner. This gives the service's node time to publish its updated election score (see `affinityOf`).
 */
export const AFTER_SWITCH_TICKS = 5_000 / TICK_MS;
/**
 * How often a node recomputes its ingress affinities, the scores for how much clients gain by connecting to
 * it, in milliseconds.
 */
export const AFFINITY_MS = 2_000;

/** Timeout of the operator's `--entry-command` program, in milliseconds. */
export const COMMAND_TIMEOUT_MS = 30_000;
/**
 * How often the ingress owner repeats the `update` call of the `--entry-command` program, in milliseconds.
 */
export const UPDATE_MS = 60_000;
/**
 * Initial delay before a failed call of the `--entry-command` program is retried, in milliseconds. The delay
 * doubles up to {@linkcode UPDATE_MS}.
 */
export const COMMAND_RETRY_MS = 2_000;
/**
 * How often the nodes that do not own the ingress run the `check` call of the `--entry-command` program, in
 * milliseconds.
 */
export const CHECK_MS = 600_000;

/**
 * Maximum time by which an ingress handover delays a drain or the agent's shutdown, in milliseconds. systemd
 * allows 30 s for the whole shutdown.
 */
export const HAND_OVER_MS = 10_000;
