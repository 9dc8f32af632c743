import { isIPv6 } from "node:net";
import { formatAddress } from "../../lib/ip_address.ts";
import type { RouterAnswer } from "./contract.ts";
import { type Link, NeighborSocket } from "./neighbor_socket.ts";

/** The kernel's routing tables, with the indexes of their columns, and the radix of their metrics. */
const IPV4_TABLE = { file: "/proc/net/route", name: 0, gateway: 2, metric: 6, mask: 7, radix: 10 };
const IPV6_TABLE = { file: "/proc/net/ipv6_route", name: 9, gateway: 4, metric: 5, mask: 1, radix: 16 };
/**
 * Number of packets to send for a probe after an unanswered probe, so that a lossy link does not look like a
 * dead router.
 */
const RETRY_COPIES = 3;

/**
 * Probes the router of one interface by asking for its MAC address. A router can ignore a ping, but not this
 * request.
 */
export class RouterProbe implements Disposable {
  #asked: { router: string; socket: NeighborSocket } | undefined;

  /** `source` is the machine's own address on the link. It selects the IP version. */
  constructor(private readonly link: Link, readonly source: string) {}

  /**
   * Sends a probe to this machine's router, and returns whether the router has answered the previous probe.
   * Throws if the machine cannot read its routes or open a socket.
   */
  probe(): RouterAnswer {
    const router = this.#findRouter();
    if (router !== this.#asked?.router) this[Symbol.dispose]();
    if (router === undefined) return "none";
    const { socket } = this.#asked ??= { router, socket: new NeighborSocket(router, this.link) };
    const mac = socket.answers().at(0);
    for (let sent = 0; sent < (mac ? 1 : RETRY_COPIES); sent++) socket.ask(mac, this.source);
    return mac ? "answered" : "silent";
  }

  [Symbol.dispose](): void {
    this.#asked?.socket[Symbol.dispose]();
    this.#asked = undefined;
  }

  /** Returns the gateway of the interface's default route with the lowest metric. */
  #findRouter(): string | undefined {
    const { file, name, gateway, metric, mask, radix } = isIPv6(this.source) ? IPV6_TABLE : IPV4_TABLE;
    const isZero = (hex: string) => /^0+$/.test(hex);
    const best = Deno.readTextFileSync(file).split("\n").filter((line) => line.includes(this.link.name))
      .map((line) => line.split(/\s+/))
      .filter((row) => row[name] === this.link.name && isZero(row[mask]) && !isZero(row[gateway]))
      .sort((a, b) => parseInt(a[metric], radix) - parseInt(b[metric], radix)).at(0);
    if (best === undefined) return undefined;
    const bytes = Uint8Array.fromHex(best[gateway]);
    // The kernel prints an IPv4 address as a little-endian number.
    return formatAddress(bytes.length === 4 ? bytes.reverse() : bytes);
  }
}
