import { shareUdpPort } from "../../../runtime/deno/no_delay.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { type ClientDatagrams, type Endpoint, UdpPort } from "./udp_ports.ts";

/** Wildcard addresses that a port can listen on, and the address families that they include. */
const WILDCARDS: Record<string, readonly string[]> = { "0.0.0.0": ["IPv4"], "::": ["IPv4", "IPv6"] };

/**
 * A published UDP port. Its responses come from the address to which the client sent, because clients drop others.
 *
 * Deno cannot set the source address of a datagram (IP_PKTINFO of ip(7)). On a wildcard address, the port therefore has an
 * additional socket for each address of the node, which the kernel prefers to the wildcard socket. When the node gets a new
 * address, the first datagram to it arrives at the wildcard socket, which opens the new socket. Only the response to this datagram
 * may come from another address.
 */
export class PublishedUdp {
  /** Sockets of the node's addresses; empty unless the port listens on a wildcard address. */
  readonly #byAddress = new Map<string, UdpPort>();
  readonly #main: UdpPort;
  /** Address families that have a socket for each address. */
  #families: readonly string[];

  /** Binds the port. Throws an Error if that fails. `serve` is called with each new client. */
  constructor(private readonly address: Endpoint, private readonly serve: (client: ClientDatagrams) => void) {
    this.#families = WILDCARDS[address.hostname] ?? [];
    this.#main = new UdpPort(address, (client) => {
      this.#bindAddresses(); // the client may have sent to a new address
      serve(client);
    });
    this.#bindAddresses();
  }

  async close(): Promise<void> {
    await Promise.all([this.#main, ...this.#byAddress.values()].map((port) => port.close()));
  }

  /** Opens sockets for new addresses of the node, and closes those of removed addresses. */
  #bindAddresses(): void {
    if (this.#families.length === 0) return;
    // The kernel itself selects the right source for link-local addresses, which have a scope.
    const present = new Set(
      Deno.networkInterfaces().filter(({ family, scopeid }) => this.#families.includes(family) && !scopeid)
        .map(({ address }) => address),
    );
    for (const [hostname, port] of this.#byAddress) {
      if (present.has(hostname)) continue;
      this.#byAddress.delete(hostname);
      void port.close();
    }
    const added = [...present].filter((hostname) => !this.#byAddress.has(hostname));
    if (added.length === 0) return;
    try {
      shareUdpPort(this.address.port, true);
      for (const hostname of added) this.#bind(hostname);
      shareUdpPort(this.address.port, false);
    } catch (error) {
      this.#families = []; // further attempts would fail as well
      console.error(`proxy: UDP responses may come from another address of this node: ${reasonOf(error)}`);
    }
  }

  #bind(hostname: string): void {
    try {
      const port = new UdpPort({ ...this.address, hostname, reuseAddress: true }, this.serve);
      this.#byAddress.set(hostname, port);
    } catch {
      // The address was just removed, or is not usable yet. The wildcard socket receives its datagrams.
    }
  }
}
