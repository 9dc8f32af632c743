import type { VethLink } from "./cni.ts";

/**
 * Default maximum number of open connections of a container. Higher limits cost CPU time: once a container reaches its limit, the
 * kernel compares each new connection of the container with all its open ones.
 */
export const DEFAULT_CONNECTIONS = 4_096;
/** Maximum rate of a container's new connections, per second: a token bucket with a burst of {@linkcode CONNECTION_BURST}. */
const NEW_CONNECTIONS_PER_SECOND = 1_000;
const CONNECTION_BURST = 4_096;
/**
 * Conntrack timeout of the containers' TCP connections in the state TIME_WAIT, in seconds. It is much shorter than the kernel's
 * default of two minutes, because these connections fill the connection table but do not count towards the limit of open
 * connections.
 */
const CLOSED_S = 10;

/** A container with its limit of open connections. */
export interface LimitedContainer extends Pick<VethLink, "address"> {
  /** Maximum number of open connections; {@linkcode DEFAULT_CONNECTIONS} by default. */
  connectionsLimit?: number;
}

/**
 * Returns nft definitions that limit the connections of each container. Otherwise, a container could fill the host's connection
 * table (conntrack), and no program on the host could open new connections. The chain `new_connections` drops the first packet of
 * each connection that exceeds a limit.
 */
export function connectionLimitBlocks(containers: readonly LimitedContainer[]): string {
  const elements = containers.map(connectionElement).join(", ");
  const addresses = containers.map(({ address }) => address).join(", ");
  return `  ct timeout closed {
    protocol tcp;
    l3proto ip;
    policy = { time_wait : ${CLOSED_S} };
  }
  set connections {
    typeof ip saddr
    ct count over ${DEFAULT_CONNECTIONS}
    ${elements === "" ? "" : `elements = { ${elements} }`}
  }
  set connection_rates {
    typeof ip saddr
    limit rate over ${NEW_CONNECTIONS_PER_SECOND}/second burst ${CONNECTION_BURST} packets
    ${addresses === "" ? "" : `elements = { ${addresses} }`}
  }
  chain new_connections {
    ip saddr @connection_rates drop
    ip saddr @connections drop
    ct timeout set "closed"
  }
`;
}

/** Returns a container's element of the nft set `connections`. */
export function connectionElement(
  { address, connectionsLimit = DEFAULT_CONNECTIONS }: LimitedContainer,
): string {
  return `${address} ct count over ${connectionsLimit}`;
}

/** Returns the elements of the nft set `connections` in a listing of the table. */
export function parseConnectionElements(listing: string): Set<string> {
  return new Set(listing.match(/\d+\.\d+\.\d+\.\d+ ct count over \d+/g));
}
