/** Limits in the kernel for the packets that the agent has to read. See docs/explanations/network.md. */

/** A token bucket of packets. */
interface PacketRate {
  perSecond: number;
  burst: number;
}

/**
 * Packets of a container to its node's name server, by UDP and TCP. Beyond them it gets no answers, until it has kept to the rate for a
 * second. The name server answers more slowly than this, so clients that wait for their answers stay below it.
 */
export const MAX_QUERY_PACKETS: PacketRate = { perSecond: 2_500, burst: 2_500 };
/** Packets of one address that wait for sleeping workloads. Further ones are dropped, and a TCP client sends them again. */
export const MAX_WAKE_PACKETS: PacketRate = { perSecond: 500, burst: 1_000 };

/** Returns the declaration of an nft set that has a token bucket for each value of the expression `key`, until that is full again. */
export function bucketSet(name: string, key: string, { perSecond, burst }: PacketRate): string {
  return `set ${name} { typeof ${key}; flags dynamic, timeout; timeout ${Math.ceil(burst / perSecond)}s; }`;
}

/** Returns an nft condition that counts a packet in a {@linkcode bucketSet}, and matches if it is one too many. */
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
