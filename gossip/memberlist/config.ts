/** Timing and size settings of memberlist. The profiles `lan`, `wan` and `local` have the defaults of hashicorp/memberlist. */
export interface MemberlistTiming {
  /** Timeout of a TCP stream, from dialing to the response, in milliseconds. */
  tcpTimeoutMs: number;
  /** Number of nodes that are asked to send an indirect ping to an unresponsive node. */
  indirectChecks: number;
  /**
   * Retransmission multiplier. In a cluster of n nodes, each broadcast is transmitted `retransmitMult` × ceil(log10(n + 1)) times.
   */
  retransmitMult: number;
  suspicionMult: number;
  suspicionMaxTimeoutMult: number;
  pushPullIntervalMs: number;
  probeTimeoutMs: number;
  probeIntervalMs: number;
  /**
   * Exclusive upper bound of this node's health score, by which the Lifeguard extension of SWIM stretches
   * timeouts when the node itself seems slow.
   */
  awarenessMaxMultiplier: number;
  gossipNodes: number;
  gossipIntervalMs: number;
  gossipToTheDeadMs: number;
}

/** Names of the timing profiles. `hypercore` has the values of the upstream Go project. */
export type Profile = "hypercore" | "lan" | "wan" | "local";

const LAN: MemberlistTiming = {
  tcpTimeoutMs: 10_000,
  indirectChecks: 3,
  retransmitMult: 4,
  suspicionMult: 4,
  suspicionMaxTimeoutMult: 6,
  pushPullIntervalMs: 30_000,
  probeTimeoutMs: 500,
  probeIntervalMs: 1_000,
  awarenessMaxMultiplier: 8,
  gossipNodes: 3,
  gossipIntervalMs: 200,
  gossipToTheDeadMs: 30_000,
};

export const PROFILES: Readonly<Record<Profile, MemberlistTiming>> = {
  lan: LAN,
  wan: {
    ...LAN,
    tcpTimeoutMs: 30_000,
    suspicionMult: 6,
    pushPullIntervalMs: 60_000,
    probeTimeoutMs: 3_000,
    probeIntervalMs: 5_000,
    gossipNodes: 4,
    gossipIntervalMs: 500,
    gossipToTheDeadMs: 60_000,
  },
  local: {
    ...LAN,
    tcpTimeoutMs: 1_000,
    indirectChecks: 1,
    retransmitMult: 2,
    suspicionMult: 3,
    pushPullIntervalMs: 15_000,
    probeTimeoutMs: 200,
    gossipNodes: 3,
    gossipIntervalMs: 100,
    gossipToTheDeadMs: 15_000,
  },
  hypercore: { ...LAN, suspicionMult: 6, probeIntervalMs: 5_000, gossipNodes: 2, gossipIntervalMs: 2_000 },
};

/**
 * Options for sending new broadcasts immediately instead of at the next gossip interval. A token bucket limits the
 * rate of these immediate rounds.
 */
export interface EagerOptions {
  /** Number of nodes to which a new broadcast is sent immediately. */
  fanout: number;
  /** Maximum number of immediate sends of new broadcasts in a burst: the capacity of the token bucket. */
  burst: number;
  /** Time to refill one token of the bucket, in milliseconds. */
  refillMs: number;
}

/** Default {@linkcode EagerOptions} of all profiles: 4 nodes per round, a burst of 16 rounds, then 50 rounds per second. */
export const DEFAULT_EAGER: EagerOptions = { fanout: 4, burst: 16, refillMs: 20 };

export interface MemberlistConfig extends MemberlistTiming {
  name: string;
  meta: Uint8Array;
  /** Six protocol version numbers: minimum, maximum and current version of memberlist, then of Serf. */
  vsn: Uint8Array;
  udpBufferBytes: number;
  /**
   * Options for sending new broadcasts immediately. Absent: they wait for the gossip interval, as in
   * hashicorp/memberlist.
   */
  eager?: EagerOptions;
  /**
   * Time for which a dead node's name stays bound to its address, in milliseconds. During this time, another address can use the
   * name only after verification (see `verifyMoves`). Undefined: the name stays bound until the node is removed from the member
   * list.
   */
  deadNodeReclaimMs?: number;
  /**
   * Whether to verify a node that announces a known name at a different address. Both addresses are pinged,
   * and the new address is accepted only if it responds and the old address does not.
   */
  verifyMoves: boolean;
  /** Whether to probe a suspected node once more, by packet and by stream, before it is declared dead. */
  lastCall: boolean;
}
