import type { VethLink } from "./cni.ts";

/**
 * Conntrack timeout of the containers' closed TCP connections, in seconds. With the kernel's two minutes, a workload that opens a
 * connection per request would fill the connection table.
 */
const CLOSED_S = 3;
/** Conntrack timeout of the containers' queries to the node's name server, in seconds. Resolvers give up sooner. */
const QUERY_S = 10;
/** How long the nft set `refused` lists a container that has reached its own connection limit, in seconds. */
const REFUSED_S = 60;

/** A container with its limit of open connections. */
export interface LimitedContainer extends Pick<VethLink, "hostInterface"> {
  /**
   * Maximum number of open connections over IPv4 and IPv6 together. If absent, there is no limit. A limit
   * costs CPU time, because the kernel compares new connections of the container with all its open ones.
   */
  connectionsLimit?: number;
}

/** Returns nft definitions with the chain `new_connections`, which drops the first packet of each connection beyond a container's limit. */
export function connectionLimitBlocks(containers: readonly LimitedContainer[]): string {
  const elements = containers.flatMap(connectionElements).join(", ");
  return `  ct timeout closed {
    protocol tcp;
    l3proto ip;
    policy = { time_wait : ${CLOSED_S}, close : ${CLOSED_S} };
  }
  ct timeout queries {
    protocol udp;
    l3proto ip;
    policy = { unreplied : ${QUERY_S}, replied : ${QUERY_S} };
  }
  set connections {
    typeof iifname
    ct count over 1
    ${elements === "" ? "" : `elements = { ${elements} }`}
  }
  set refused {
    typeof iifname
    flags dynamic, timeout
    timeout ${REFUSED_S}s
  }
  chain new_connections {
    iifname @connections update @refused { iifname } drop
    ct timeout set "closed"
  }
`;
}

/**
 * Returns a container's element of the nft set `connections`, as a list. The list is empty if the container
 * has no connection limit.
 */
export function connectionElements({ hostInterface, connectionsLimit }: LimitedContainer): string[] {
  return connectionsLimit === undefined ? [] : [`"${hostInterface}" ct count over ${connectionsLimit}`];
}

/**
 * Returns the interfaces of the containers that have recently reached their connection limit, from a listing
 * of the nft table.
 */
export function parseRefused(listing: string): string[] {
  return /\bset refused \{[^}]*/.exec(listing)?.[0].match(/(?<=")[\w.-]+(?=")/g) ?? [];
}

/** Returns the elements of the nft set `connections` in a listing of the table. */
export function parseConnectionElements(listing: string): Set<string> {
  return new Set(listing.match(/"[^"\s]+" ct count over \d+/g));
}
