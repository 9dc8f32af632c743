import { OriginalDestinations } from "../../../runtime/deno/original_destination.ts";
import { type ClientDatagrams, type Endpoint, UdpPort } from "./udp_ports.ts";

/** Port to which the kernel redirects UDP datagrams for virtual addresses. */
export class VirtualUdp {
  readonly #port: UdpPort;
  readonly #destinations = new OriginalDestinations();

  /**
   * `serve` is called with each new client and the virtual address and port that it sends to. Throws a RuntimeError if netlink is
   * not available, or another Error if the address cannot be bound.
   */
  constructor(address: Endpoint, serve: (client: ClientDatagrams, to: Endpoint) => void) {
    const destinationOf = (from: Endpoint) => {
      const to = this.#destinations.find(address, from);
      return to?.hostname === address.hostname ? undefined : to; // not redirected
    };
    try {
      this.#port = new UdpPort(address, (client, to) => serve(client, to!), destinationOf);
    } catch (error) {
      this.#destinations[Symbol.dispose]();
      throw error;
    }
  }

  async close(): Promise<void> {
    await this.#port.close();
    this.#destinations[Symbol.dispose]();
  }
}
