/** Limits, intervals and timeouts of the way in. */

/** Maximum number of floating addresses of a node. Further ones are refused, and ignored in a state. */
export const MAX_FLOATING_ADDRESSES = 8;
/** Maximum length of a problem in a node's state, characters. */
export const MAX_PROBLEM_LENGTH = 300;
/** Interval at which a node evaluates the elections, and repeats an unanswered probe, milliseconds. */
export const TICK_MS = 250;

/** Lifetime of a floating address, seconds. The kernel takes it from a holder whose agent has not renewed it for so long. */
export const LIFETIME_S = 5;
/** The same while no other node could take over. That is as long as a proxy serves in a cluster without its agent. */
export const LONE_LIFETIME_S = 600;
/** The same on a single node, whose proxy serves without limit. An address without any lifetime would pass for a configured one. */
export const ENDLESS_LIFETIME_S = 2 ** 31 - 1;
/** Time for which the others leave an address to a machine whose agent was stopped, as long as that answers for it, seconds. */
export const RESTART_S = 60;
/** Interval at which the holder renews an address, and every node looks for its interface, milliseconds. */
export const RENEW_MS = 1_000;
/** Time for which a node that has failed to add an address leaves it to others, milliseconds. */
export const ASSIGN_RETRY_MS = 10_000;
/** Time for which a node whose link has returned takes an address only if no other one can, milliseconds. */
export const STEADY_LINK_MS = 15_000;
/** Longest interval between announcements, milliseconds. After a change it doubles from {@linkcode TICK_MS}. */
export const ANNOUNCE_MS = 16_000;
/** Interval at which the successor probes an address that answers, milliseconds. */
export const PROBE_MS = 500;
/** Number of further packets of a probe that follows an unanswered one, so that a lossy link does not look like a dead holder. */
export const PROBE_COPIES = 4;
/** Number of unanswered probes after which an address counts as unused. */
export const UNUSED_PROBES = 3;
/** Number of further unanswered probes after which a successor that is not cut off itself takes the address of a live holder. */
export const CONFIRMING_PROBES = 2;
/**
 * Number of unanswered probes after which a node whose link passes only small frames takes an address, and further ones for each
 * node with a lower id. So healthy nodes go first, and the others one at a time.
 */
export const SMALL_FRAMES_PROBES = 20, PROBES_PER_RANK = 4;

/** Interval at which a node probes its router, and looks at its paths to the nodes with workloads, milliseconds. */
export const REACH_MS = 2_000;
/** Number of such rounds without an answer after which a router or node counts as unreached. One answer ends that. */
export const REACH_MISSES = 3;
/** Maximum number of unreached nodes in a node's state. Further ones do not count. */
export const MAX_UNREACHED = 8;
/**
 * Number of ticks for which a node must reach more than the holder before it takes the address. That is longer than it needs to find
 * that it has the same trouble, and than the holder needs to find that a common trouble has ended.
 */
export const ADVANTAGE_TICKS = 48;
/** Number of ticks for which a node must have a higher affinity than the holder before it takes over. */
export const PREEMPTION_TICKS = 30_000 / TICK_MS;
/** Number of ticks for which it waits after a service has switched, so that it learns the affinity of that service's node. */
export const AFTER_SWITCH_TICKS = 5_000 / TICK_MS;
/** Interval at which a node computes its affinities, milliseconds. */
export const AFFINITY_MS = 2_000;

/** Timeout of the operator's program, milliseconds. */
export const COMMAND_TIMEOUT_MS = 30_000;
/** Interval at which the holder repeats its call, milliseconds. */
export const UPDATE_MS = 60_000;
/** Delay before a failed call is repeated, milliseconds. It doubles up to {@linkcode UPDATE_MS}. */
export const COMMAND_RETRY_MS = 2_000;
/** Interval at which the other nodes check their program, milliseconds. */
export const CHECK_MS = 600_000;

/** Longest time by which a hand-over delays a drain or the agent's stop, milliseconds. systemd waits 30 s for the whole stop. */
export const HAND_OVER_MS = 10_000;
