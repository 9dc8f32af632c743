/** Rate limits in the kernel for the packets that the agent has to read. See docs/explanations/network.md. */

/** A packet rate limit, as a token bucket. */
interface PacketRate {
  perSecond: number;
  burst: number;
}

/**
 * Rate limit for a container's UDP and TCP packets to the node's name server. A container that exceeds it
 * gets no answers until it has stayed below the rate for a second. The name server answers more slowly than
 * this, so clients that wait for their answers never reach the limit.
 */
export const MAX_QUERY_PACKETS: PacketRate = { perSecond: 2_500, burst: 2_500 };
/**
 * Rate limit, per address, for packets that are held while a sleeping workload wakes up. Excess packets are
 * dropped, and a TCP client retransmits them.
 */
export const MAX_WAKE_PACKETS: PacketRate = { perSecond: 500, burst: 1_000 };

/**
 * Returns the declaration of an nft set with a token bucket for each value of the expression `key`. A bucket
 * expires once it has refilled.
 */
export function bucketSet(name: string, key: string, { perSecond, burst }: PacketRate): string {
  return `set ${name} { typeof ${key}; flags dynamic, timeout; timeout ${Math.ceil(burst / perSecond)}s; }`;
}

/**
 * Returns an nft condition that counts a packet in a {@linkcode bucketSet}, and matches if the packet exceeds
 * the rate.
 */
export function isOverRate(name: string, key: string, { perSecond, burst }: PacketRate): string {
  return `update @${name} { ${key} limit rate over ${perSecond}/second burst ${burst} packets }`;
}

/** nft definitions with the chain `name_queries`, which enforces {@linkcode MAX_QUERY_PACKETS}. */
export const QUERY_LIMIT_BLOCKS = `  ${bucketSet("query_rates", "iif", MAX_QUERY_PACKETS)}
  set flooding { typeof iif; flags dynamic, timeout; timeout 1s; }
  chain name_queries {
    ${isOverRate("query_rates", "iif", MAX_QUERY_PACKETS)} update @flooding { iif }
    iif @flooding drop
  }
`;
