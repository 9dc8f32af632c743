import { plainAddress } from "../../runtime/lib/hosts.ts";
import { formatAddress, parseAddress } from "../../runtime/lib/ip_address.ts";

/**
 * Factor by which the connection count of a whole IPv6 /64 is multiplied before it is compared with the
 * counts of single addresses, to choose the connection to evict. It is below 1, because the nodes of one LAN
 * share a /64.
 */
const NETWORK_SHARE = 1 / 2;

/** Connections of one network: maps each client address to the functions that close its connections, the oldest first. */
type ConnectionsByAddress = Map<string, Set<() => void>>;

/**
 * Limits the number of unauthenticated connections to a port. At the limit, a new connection evicts the oldest connection of the
 * address with the most connections. A client that opens many idle connections therefore evicts its own, and other clients can
 * still connect, even from the same address.
 *
 * A single client can use all addresses of an IPv6 /64. The connections of each /64 are therefore also counted together, with half
 * weight.
 */
export class UnauthenticatedConnections {
  readonly #byNetwork = new Map<string, ConnectionsByAddress>();
  #size = 0;

  constructor(private readonly max: number) {}

  get size(): number {
    return this.#size;
  }

  /** Number of networks with connections. Each IPv4 address and each IPv6 /64 counts as one network. */
  get networks(): number {
    return this.#byNetwork.size;
  }

  /**
   * Adds a connection from the IP address `from`. Calls `close` if the connection is evicted. Returns an idempotent function that
   * stops counting the connection, without closing it. Call it when the client has authenticated or the connection has ended.
   */
  add(from: string, close: () => void): () => void {
    if (this.#size >= this.max) this.evict();
    const own = () => close();
    const { address, network } = networkOf(from);
    const ofNetwork = this.#byNetwork.getOrInsertComputed(network, () => new Map());
    ofNetwork.getOrInsertComputed(address, () => new Set()).add(own);
    this.#size++;
    return () => this.#remove({ address, network }, own);
  }

  /** Evicts one connection. Returns false if there is none. */
  evict(): boolean {
    let most: { address: string; network: string; closes: Set<() => void>; weight: number } | undefined;
    for (const [network, ofNetwork] of this.#byNetwork) {
      const { size, address, closes } = busiest(ofNetwork);
      const weight = Math.max(closes.size, size * NETWORK_SHARE);
      if (most === undefined || weight > most.weight) most = { address, network, closes, weight };
    }
    const [oldest] = most?.closes ?? [];
    if (most === undefined || oldest === undefined) return false;
    this.#remove(most, oldest);
    oldest();
    return true;
  }

  #remove({ address, network }: { address: string; network: string }, own: () => void): void {
    const ofNetwork = this.#byNetwork.get(network);
    const ofAddress = ofNetwork?.get(address);
    if (!ofNetwork || !ofAddress?.delete(own)) return;
    this.#size--;
    if (ofAddress.size === 0) ofNetwork.delete(address);
    if (ofNetwork.size === 0) this.#byNetwork.delete(network);
  }
}

/**
 * Returns the total number of connections from a client network, and the address in it that has the most
 * connections. `closes` contains the functions that close the connections from this address.
 */
function busiest(
  ofNetwork: ConnectionsByAddress,
): { size: number; address: string; closes: Set<() => void> } {
  let size = 0;
  let most: [string, Set<() => void>] = ["", new Set()];
  for (const entry of ofNetwork) {
    size += entry[1].size;
    if (entry[1].size > most[1].size) most = entry;
  }
  return { size, address: most[0], closes: most[1] };
}

/**
 * Length of the IPv6 prefix that identifies a client's network, in bytes. It is a /64, because a host may use any address in its
 * /64.
 */
const NETWORK_BYTES = 8;

/**
 * Normalizes a client's IP address for connection limits: converts IPv4-mapped addresses to IPv4, and removes zone ids such as
 * `%eth0`. `network` is the /64 of an IPv6 address, or the IPv4 address itself.
 */
export function networkOf(address: string): { address: string; network: string } {
  const host = plainAddress(address);
  const bytes = host.includes(":") ? parseAddress(host.replace(/%.*/s, "")) : undefined;
  if (bytes === undefined) return { address: host, network: host };
  const plain = formatAddress(bytes);
  if (!plain.includes(":")) return { address: plain, network: plain };
  return { address: plain, network: `${formatAddress(bytes.fill(0, NETWORK_BYTES))}/64` };
}
