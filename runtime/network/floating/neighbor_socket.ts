import { lastErrno, libc } from "../../deno/c_library.ts";
import { RuntimeError } from "../../lib/errors.ts";
import { parseAddress } from "../../lib/ip_address.ts";

/** Constants of packet(7), ipv6(7), icmp6(7) and netdevice(7). */
const [AF_INET6, AF_PACKET, SOCK_DGRAM, SOCK_RAW, SOCK_NONBLOCK, SOCK_CLOEXEC] = [
  10,
  17,
  2,
  3,
  0o4000,
  0o2000000,
];
const [SOL_SOCKET, SO_BINDTODEVICE] = [1, 25];
const [IPPROTO_IPV6, IPV6_MULTICAST_HOPS, IPV6_MULTICAST_LOOP] = [41, 18, 19];
const [IPPROTO_ICMPV6, ICMP6_FILTER] = [58, 1];
const [SIOCGIFFLAGS, IFF_RUNNING, IFF_NOARP] = [0x8913, 0x40, 0x80];
/** Size of `struct ifreq`, and offset of its flags, in bytes. */
const [IFREQ_BYTES, FLAGS_AT] = [40, 16];

/** The start of an ARP packet for IPv4 on Ethernet, up to its operation (RFC 826). */
const ARP_HEADER = [0, 1, 8, 0, 6, 4];
const ARP_REQUEST = [0, 1];
const ETH_P_ARP = [8, 6];
const BROADCAST = "ff:ff:ff:ff:ff:ff";
/** Types of messages and options, and a flag, of RFC 4861. */
const [SOLICITATION, ADVERTISEMENT, SOURCE_MAC, TARGET_MAC, OVERRIDE] = [135, 136, 1, 2, 0x20];
/** IPv6 hop limit of Neighbor Discovery packets. Receivers ignore packets with any other value. */
const HOP_LIMIT = 255;
/** Maximum number of packets that one call of {@linkcode NeighborSocket.answers} reads. */
const MAX_READS = 1_024;

/** A network interface. */
export interface Link {
  name: string;
  mac: string;
}

/**
 * Sends and receives ARP (RFC 5227) or Neighbor Discovery (RFC 4861) packets about one address on one
 * interface. Never blocks.
 */
export class NeighborSocket implements Disposable {
  readonly link: Link;
  readonly #address: number[];
  /** Name of the interface, as a `struct ifreq`. */
  readonly #name = new Uint8Array(IFREQ_BYTES);
  readonly #index: number;
  readonly #socket: number;

  /** Opens a raw socket. Throws `failed`, for example without root. */
  constructor(address: string, link: Link) {
    const { socket, if_nametoindex } = libc;
    const flags = SOCK_NONBLOCK | SOCK_CLOEXEC;
    this.link = link;
    this.#address = [...parseAddress(address)!];
    new TextEncoder().encodeInto(link.name, this.#name);
    this.#index = if_nametoindex(this.#name);
    this.#socket = this.#isIpv4
      ? socket(AF_PACKET, SOCK_DGRAM | flags, 0)
      : socket(AF_INET6, SOCK_RAW | flags, IPPROTO_ICMPV6);
    if (this.#socket >= 0 && this.#bind()) return;
    const errno = lastErrno();
    this[Symbol.dispose]();
    throw new RuntimeError("failed", `a raw socket on ${link.name} fails with error ${errno}`);
  }

  /**
   * Returns the state of the interface. `replaced` means that the interface name now refers to a different
   * interface than the one this socket is bound to.
   */
  state(): "up" | "down" | "without-neighbors" | "replaced" {
    const { ioctl, if_nametoindex } = libc;
    const request = this.#name.slice();
    if (if_nametoindex(this.#name) !== this.#index) return "replaced";
    if (ioctl(this.#socket, BigInt(SIOCGIFFLAGS), request) < 0) return "down";
    if (request[FLAGS_AT] & IFF_NOARP) return "without-neighbors";
    return request[FLAGS_AT] & IFF_RUNNING ? "up" : "down";
  }

  /** Sends an ARP announcement, or an unsolicited neighbor advertisement. */
  announce(): void {
    if (this.#isIpv4) this.#sendArp(this.#address, BROADCAST);
    else this.#sendIcmp({ type: ADVERTISEMENT, flags: OVERRIDE, option: TARGET_MAC }, ipv6Bytes("ff02::1"));
  }

  /**
   * For IPv4, sends an ARP request from the address `source` to `mac`. For IPv6, sends a neighbor
   * solicitation to the address's solicited-node multicast group.
   */
  ask(mac = BROADCAST, source = "0.0.0.0"): void {
    if (this.#isIpv4) return this.#sendArp([...parseAddress(source)!], mac);
    const group = [...ipv6Bytes("ff02::1:ff00:0").slice(0, 13), ...this.#address.slice(13)];
    this.#sendIcmp({ type: SOLICITATION, flags: 0, option: SOURCE_MAC }, group);
  }

  /**
   * Returns the MAC addresses of the other machines that have used the floating address since the last call.
   */
  answers(): string[] {
    const macs = new Set<string>();
    const buffer = new Uint8Array(256);
    for (let reads = 0; reads < MAX_READS; reads++) {
      const length = Number(libc.recv(this.#socket, buffer, BigInt(buffer.length), 0));
      if (length < 0) break;
      const mac = this.#ownerIn(buffer.subarray(0, length));
      if (mac?.length === 6) macs.add(mac.toHex().match(/../g)!.join(":"));
    }
    macs.delete(this.link.mac);
    return [...macs];
  }

  [Symbol.dispose](): void {
    if (this.#socket >= 0) libc.close(this.#socket);
  }

  get #isIpv4(): boolean {
    return this.#address.length === 4;
  }

  #bind(): boolean {
    const { bind, setsockopt } = libc;
    if (this.#isIpv4) {
      const address = Uint8Array.from(this.#linkAddress(BROADCAST));
      return bind(this.#socket, address, address.length) === 0;
    }
    const blocked = new Uint32Array(8).fill(~0);
    blocked[ADVERTISEMENT >> 5] = ~(1 << (ADVERTISEMENT & 31));
    const options = [
      [SOL_SOCKET, SO_BINDTODEVICE, this.#name],
      [IPPROTO_IPV6, IPV6_MULTICAST_HOPS, Int32Array.of(HOP_LIMIT)],
      [IPPROTO_IPV6, IPV6_MULTICAST_LOOP, Int32Array.of(0)],
      [IPPROTO_ICMPV6, ICMP6_FILTER, blocked],
    ] as const;
    return options.every(([level, name, value]) =>
      setsockopt(this.#socket, level, name, value, value.byteLength) === 0
    );
  }

  /**
   * Returns the MAC address that a received packet gives as the owner of the floating address, or undefined
   * if it gives none.
   */
  #ownerIn(packet: Uint8Array): Uint8Array | undefined {
    const has = (at: number, bytes: number[]) => bytes.every((byte, index) => packet[at + index] === byte);
    if (this.#isIpv4) return has(0, ARP_HEADER) && has(14, this.#address) ? packet.slice(8, 14) : undefined;
    if (!has(0, [ADVERTISEMENT, 0]) || !has(8, this.#address)) return undefined;
    for (let at = 24; packet[at + 1] > 0; at += 8 * packet[at + 1]) {
      if (packet[at] === TARGET_MAC) return packet.slice(at + 2, at + 8);
    }
  }

  #sendArp(senderAddress: number[], to: string): void {
    const sender = [...macBytes(this.link.mac), ...senderAddress];
    const target = [0, 0, 0, 0, 0, 0, ...this.#address];
    this.#send([...ARP_HEADER, ...ARP_REQUEST, ...sender, ...target], this.#linkAddress(to));
  }

  /** Sends a Neighbor Discovery message. The kernel adds the checksum. */
  #sendIcmp({ type, flags, option }: { type: number; flags: number; option: number }, to: number[]): void {
    this.#send(
      [type, 0, 0, 0, flags, 0, 0, 0, ...this.#address, option, 1, ...macBytes(this.link.mac)],
      [AF_INET6, 0, 0, 0, 0, 0, 0, 0, ...to, ...this.#indexBytes],
    );
  }

  #send(packet: number[], to: number[]): void {
    const [bytes, address] = [Uint8Array.from(packet), Uint8Array.from(to)];
    libc.sendto(this.#socket, bytes, BigInt(bytes.length), 0, address, address.length);
  }

  /** Returns a `struct sockaddr_ll`. */
  #linkAddress(mac: string): number[] {
    return [AF_PACKET, 0, ...ETH_P_ARP, ...this.#indexBytes, 0, 0, 0, 6, ...macBytes(mac), 0, 0];
  }

  get #indexBytes(): Uint8Array {
    return new Uint8Array(Uint32Array.of(this.#index).buffer);
  }
}

function macBytes(mac: string): Uint8Array {
  return Uint8Array.fromHex(mac.replaceAll(":", ""));
}

function ipv6Bytes(address: string): number[] {
  return [...parseAddress(address)!];
}
