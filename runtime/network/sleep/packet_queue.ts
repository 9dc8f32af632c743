import { lastErrno, libc, libcAsync } from "../../deno/c_library.ts";
import { cannot } from "../../lib/errors.ts";
import { formatAddress } from "../../lib/ip_address.ts";
import { type NetlinkMessage, parseAttributes, parseMessages, viewOf } from "../netlink_socket.ts";

/** Constants of linux/netlink.h and linux/netfilter/nfnetlink_queue.h. */
const AF_NETLINK = 16,
  SOCK_RAW = 3,
  NONBLOCK = 0o4000,
  CLOEXEC = 0o2000000,
  NETLINK_NETFILTER = 12,
  POLLIN = 1;
const NLM_F_REQUEST = 1, NLMSG_ERROR = 2;
const MSG_PACKET = 0x300, MSG_VERDICT = 0x301, MSG_CONFIG = 0x302;
const CFG_CMD = 1, CFG_PARAMS = 2, CFG_QUEUE_MAXLEN = 3, CMD_BIND = 1, COPY_PACKET = 2;
const CFG_MASK = 4, CFG_FLAGS = 5, CFG_F_GSO = 4;
const PACKET_HDR = 1, VERDICT_HDR = 2, PAYLOAD = 10;
const HOOK_POSTROUTING = 4;
const VERDICTS = { drop: 0, accept: 1 };
const IPPROTO_TCP = 6, IPPROTO_UDP = 17;
/** Sizes of `struct nlmsghdr` and `struct nfgenmsg`, in bytes. */
const HEADER_BYTES = 16, FIXED_BYTES = 4;
/**
 * Number of bytes that are read from each packet. This is enough for the longest IPv4 header or the IPv6
 * header, and both ports.
 */
const COPIED_BYTES = 64;
/**
 * Length of the kernel queue that holds packets for sleeping workloads. It is far above our own limit per
 * workload, so that a single workload cannot fill the queue.
 */
const QUEUE_LENGTH = 65_536;
/** Number of packets that are read in one turn of the event loop. */
const READS_PER_TURN = 256;

export type Verdict = keyof typeof VERDICTS;

/** A TCP or UDP packet that waits in the kernel. */
export interface QueuedPacket {
  protocol: "tcp" | "udp";
  /** Source, as `address:port`. */
  client: string;
  /**
   * Destination address, as IPv4. For an IPv6 packet, this is the last four bytes of the address, which are
   * the container's IPv4 address.
   */
  address: string;
  isIpv6?: boolean;
  /** Whether the packet has passed address translation, and is about to enter a container. */
  isTranslated?: boolean;
  port: number;
  /** Accepts or drops the packet. Must be called exactly once. */
  decide(verdict: Verdict): void;
}

/**
 * Receives the packets that the iptables target NFQUEUE holds in this process's network namespace. Disposal
 * drops the held packets.
 */
export class PacketQueue implements AsyncDisposable {
  readonly #socket = libc.socket(
    AF_NETLINK,
    SOCK_RAW | NONBLOCK | CLOEXEC,
    NETLINK_NETFILTER,
  );
  /** An eventfd that interrupts the wait for packets. */
  readonly #event = libc.eventfd(0, CLOEXEC);
  readonly #buffer = new Uint8Array(8_192);
  readonly #reading: Promise<void>;
  #isClosed = false;

  /**
   * Binds the netfilter queue with this number. Throws `precondition` if the kernel does not support queues,
   * or if another program has bound this queue.
   */
  constructor(private readonly number: number, private readonly onPacket: (packet: QueuedPacket) => void) {
    const isSent = this.#event >= 0 && this.#send(MSG_CONFIG, [
      ...attribute(CFG_CMD, [CMD_BIND, 0, 0, 0]),
      ...attribute(CFG_PARAMS, [...uint32(COPIED_BYTES), COPY_PACKET]),
      ...attribute(CFG_QUEUE_MAXLEN, uint32(QUEUE_LENGTH)),
      // Tell the kernel to queue a batch of datagrams (generic segmentation offload) as one packet instead of
      // splitting it, because the firewall has counted the batch as one packet.
      ...[CFG_MASK, CFG_FLAGS].flatMap((type) => attribute(type, uint32(CFG_F_GSO))),
    ]);
    // Read once to check whether the kernel has rejected the configuration. Any error is already queued when
    // `send` returns.
    const first = isSent ? this.#receive() : [];
    if (!isSent || first[0]?.type === NLMSG_ERROR) {
      const errno = isSent ? -viewOf(first[0].body).getInt32(0, true) : lastErrno();
      this.#close();
      const reason =
        `error ${errno}; it needs the kernel module nfnetlink_queue, and no other program may use it`;
      throw cannot(`open netfilter queue "${number}"`, "precondition", reason);
    }
    this.#deliver(first);
    this.#reading = this.#read();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isClosed = true;
    libc.eventfd_write(this.#event, 1n);
    await this.#reading;
    this.#close();
  }

  async #read(): Promise<void> {
    const descriptors = Int32Array.of(this.#socket, POLLIN, this.#event, POLLIN);
    while (!this.#isClosed) {
      await libcAsync.poll(descriptors, 2n, -1);
      for (let reads = 0; reads < READS_PER_TURN && !this.#isClosed; reads++) {
        const messages = this.#receive();
        if (messages.length === 0) break;
        this.#deliver(messages);
      }
    }
  }

  #receive(): NetlinkMessage[] {
    const length = libc.recv(this.#socket, this.#buffer, BigInt(this.#buffer.length), 0);
    return parseMessages(this.#buffer.subarray(0, Math.max(0, Number(length))));
  }

  #deliver(messages: readonly NetlinkMessage[]): void {
    for (const { type, body } of messages) {
      if (type !== MSG_PACKET) continue; // skip error messages, which the kernel sends if it gets a verdict for a packet that it has already dropped
      const attributes = parseAttributes(body.subarray(FIXED_BYTES));
      const header = attributes.get(PACKET_HDR)!;
      const id = header.slice(0, 4);
      const hook = header[6];
      const decide = (verdict: Verdict) =>
        void this.#send(MSG_VERDICT, attribute(VERDICT_HDR, [...uint32(VERDICTS[verdict]), ...id]));
      const ends = parseEnds(attributes.get(PAYLOAD));
      if (ends === undefined) decide("drop");
      else this.onPacket({ ...ends, isTranslated: hook === HOOK_POSTROUTING, decide });
    }
  }

  #send(type: number, attributes: readonly number[]): boolean {
    if (this.#isClosed) return false;
    const message = new Uint8Array(HEADER_BYTES + FIXED_BYTES + attributes.length);
    const view = viewOf(message);
    view.setUint32(0, message.length, true);
    view.setUint16(4, type, true);
    view.setUint16(6, NLM_F_REQUEST, true);
    view.setUint16(HEADER_BYTES + 2, this.number);
    message.set(attributes, HEADER_BYTES + FIXED_BYTES);
    return libc.send(this.#socket, message, BigInt(message.length), 0) >= 0;
  }

  #close(): void {
    for (const descriptor of [this.#socket, this.#event]) libc.close(descriptor);
  }
}

/**
 * Parses the addresses and ports of a packet. Returns undefined if the packet ends before the ports, or has
 * IPv6 extension headers.
 */
function parseEnds(packet: Uint8Array = new Uint8Array()): Omit<QueuedPacket, "decide"> | undefined {
  const isIpv6 = packet[0] >> 4 === 6;
  const view = viewOf(packet);
  const portsAt = isIpv6 ? 40 : (packet[0] & 0xf) * 4;
  const protocol = packet[isIpv6 ? 6 : 9];
  if (packet.length < portsAt + 4 || protocol !== IPPROTO_TCP && protocol !== IPPROTO_UDP) return undefined;
  const [source, destination] = isIpv6
    ? [packet.subarray(8, 24), packet.subarray(36, 40)]
    : [packet.subarray(12, 16), packet.subarray(16, 20)];
  return {
    protocol: protocol === IPPROTO_TCP ? "tcp" : "udp",
    client: `${formatAddress(source)}:${view.getUint16(portsAt)}`,
    address: formatAddress(destination),
    ...isIpv6 && { isIpv6 },
    port: view.getUint16(portsAt + 2),
  };
}

/** Encodes a short netlink attribute: length, type, value, and padding to four bytes. */
function attribute(type: number, value: readonly number[]): number[] {
  return [4 + value.length, 0, type, 0, ...value, ...new Uint8Array(-value.length & 3)];
}

function uint32(value: number): number[] {
  return [24, 16, 8, 0].map((shift) => value >>> shift & 0xff);
}
