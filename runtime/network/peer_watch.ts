import { cString, lastErrno, libc, libcAsync } from "../deno/c_library.ts";

const [AF_PACKET, SOCK_DGRAM, SOCK_NONBLOCK, SOCK_CLOEXEC] = [17, 2, 0o4000, 0o2000000];
const [SOL_SOCKET, SO_ATTACH_FILTER, SOL_PACKET, PACKET_STATISTICS] = [1, 26, 263, 6];
const [EAGAIN, ENETDOWN] = [11, 100];
/** `ETH_P_ALL` in network byte order. Only a socket for all protocols sees outgoing packets. */
const ALL_PROTOCOLS = 0x0300;
/** Number of bytes that are kept of each packet, which suffices for the source address of IPv4 and IPv6. */
const KEPT_BYTES = 24;

/**
 * Classic BPF program that accepts the TCP segments with SYN and ACK that an interface sends. Each row has an
 * opcode, the rows to skip if a comparison holds and if it does not, and an operand; see
 * Documentation/networking/filter.rst of Linux.
 */
const FILTER: readonly (readonly [number, number, number, number])[] = [
  [0x20, 0, 0, 0xffff_f004], // load the packet's direction
  [0x15, 0, 14, 4], // outgoing?
  [0x20, 0, 0, 0xffff_f000], // load the protocol
  [0x15, 0, 5, 0x0800], // IPv4?
  [0x30, 0, 0, 9],
  [0x15, 0, 10, 6], // TCP?
  [0xb1, 0, 0, 0], // load the length of the IP header
  [0x50, 0, 0, 13], // load the flags of TCP
  [0x05, 0, 0, 4], // skip the rows for IPv6
  [0x15, 0, 6, 0x86dd], // IPv6?
  [0x30, 0, 0, 6],
  [0x15, 0, 4, 6], // TCP?
  [0x30, 0, 0, 53], // load the flags of TCP
  [0x54, 0, 0, 0x12],
  [0x15, 0, 1, 0x12], // SYN and ACK?
  [0x06, 0, 0, KEPT_BYTES], // accept
  [0x06, 0, 0, 0], // ignore
];

/**
 * Records which addresses accept TCP connections from a container, with a packet(7) socket on the node's end of
 * its veth pair. The container cannot reach that socket, and the kernel holds the packets until they are read,
 * even after the interface is gone. So the watch needs no process, no firewall rule and no polling.
 */
export class PeerWatch implements Disposable {
  readonly #peers = new Set<string>();
  /** The socket. Negative once a connection may have been missed. */
  #fd: number = libc.socket(AF_PACKET, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);

  constructor() {
    const rows = new Uint32Array(FILTER.flatMap(([code, yes, no, k]) => [code | yes << 16 | no << 24, k]));
    const program = BigUint64Array.of(
      BigInt(FILTER.length),
      Deno.UnsafePointer.value(Deno.UnsafePointer.of(rows)),
    );
    if (libc.setsockopt(this.#fd, SOL_SOCKET, SO_ATTACH_FILTER, program, program.byteLength) < 0) {
      this.#stop();
    }
  }

  /** Watches this interface from now on. Call it before each start, because a container can get a new network. */
  follow(hostInterface: string): void {
    const index = libc.if_nametoindex(cString(hostInterface));
    const address = Uint32Array.of(AF_PACKET | ALL_PROTOCOLS << 16, index, 0, 0, 0);
    if (index === 0 || libc.bind(this.#fd, address, address.byteLength) < 0) this.#stop();
  }

  /**
   * Returns the addresses so far, as the container has dialed them. Returns undefined if some may be missing, as
   * after more connections than the socket's buffer holds.
   */
  peers(): string[] | undefined {
    const packet = new Uint8Array(KEPT_BYTES);
    while (this.#fd >= 0) {
      if (libc.recv(this.#fd, packet, BigInt(KEPT_BYTES), 0) >= 0) this.#peers.add(sourceOf(packet));
      else if (lastErrno() === EAGAIN) break;
      else if (lastErrno() !== ENETDOWN) this.#stop(); // ENETDOWN reports once that the interface is gone
    }
    const counts = new Uint32Array(2);
    const result = libc.getsockopt(this.#fd, SOL_PACKET, PACKET_STATISTICS, counts, Uint32Array.of(8));
    const [, dropped] = counts;
    if (result < 0 || dropped > 0) this.#stop();
    return this.#fd < 0 ? undefined : [...this.#peers];
  }

  [Symbol.dispose](): void {
    this.#stop();
  }

  #stop(): void {
    // Closing a packet socket waits for a grace period of the kernel, so another thread does it.
    if (this.#fd >= 0) void libcAsync.close(this.#fd);
    this.#fd = -1;
  }
}

function sourceOf(packet: Uint8Array): string {
  if (packet[0] >> 4 === 4) return packet.subarray(12, 16).join(".");
  return packet.subarray(8, 24).toHex().match(/.{4}/g)!.join(":");
}
