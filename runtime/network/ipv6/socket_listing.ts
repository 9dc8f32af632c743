import { lastErrno, libc } from "../../deno/c_library.ts";
import { cannot } from "../../lib/errors.ts";
import { formatAddress } from "../../lib/ip_address.ts";
import { withinNamespace } from "../probe/enter_namespace.ts";
import { parseMessages, viewOf } from "../netlink_socket.ts";

/** Constants of linux/netlink.h, linux/sock_diag.h and linux/inet_diag.h. */
const AF_INET = 2, AF_INET6 = 10, AF_NETLINK = 16, NETLINK_SOCK_DIAG = 4, SOCK_DIAG_BY_FAMILY = 20;
const SOCK_RAW = 3, SOCK_NONBLOCK = 0o4000, SOCK_CLOEXEC = 0o2000000;
const NLM_F_REQUEST = 1, NLM_F_DUMP = 0x300, NLMSG_ERROR = 2, NLMSG_DONE = 3;
/**
 * The number of each IP protocol, and the state that its listening sockets have: TCP_LISTEN for TCP, and
 * TCP_CLOSE for UDP.
 */
const PROTOCOLS = { tcp: { number: 6, state: 10 }, udp: { number: 17, state: 7 } } as const;
/**
 * Size of `struct nlmsghdr` with `struct inet_diag_req_v2`, and offsets of the port and address in `struct
 * inet_diag_msg`, in bytes.
 */
const REQUEST_BYTES = 72, PORT_AT = 4, ADDRESS_AT = 8;

const BUFFER_BYTES = 32 << 10;
/**
 * Maximum number of reads for one socket listing, which is enough for about 40,000 sockets. The limit exists
 * because the listing blocks the main thread.
 */
const MAX_READS = 128;

/** A listening socket. An IPv4-mapped `host` is given as IPv4. */
export interface ServerSocket {
  protocol: keyof typeof PROTOCOLS;
  host: string;
  port: number;
}

/** Lists the sockets of other network namespaces as `ss -l` does, but without a process; see sock_diag(7). */
export class SocketListing {
  readonly #buffer = new Uint8Array(BUFFER_BYTES);

  /**
   * Returns the listening sockets of one protocol in a network namespace. Throws RuntimeError, also if there
   * are too many sockets.
   */
  servers(netnsPath: string, protocol: ServerSocket["protocol"]): ServerSocket[] {
    const { socket, close } = libc;
    const fd = withinNamespace(
      netnsPath,
      () => socket(AF_NETLINK, SOCK_RAW | SOCK_NONBLOCK | SOCK_CLOEXEC, NETLINK_SOCK_DIAG),
    );
    try {
      return [AF_INET, AF_INET6].flatMap((family) => [...this.#dump(fd, { family, protocol })]);
    } finally {
      if (fd >= 0) close(fd);
    }
  }

  /** Returns whether the IP address `hostname` is assigned in a network namespace. */
  hasAddress(netnsPath: string, hostname: string): boolean {
    try {
      withinNamespace(
        netnsPath,
        () => Deno.listenDatagram({ transport: "udp", hostname, port: 0 }),
      )
        .close();
      return true;
    } catch {
      return false;
    }
  }

  *#dump(fd: number, { family, protocol }: { family: number; protocol: ServerSocket["protocol"] }) {
    const { send, recv } = libc;
    const failed = (reason: string) => cannot(`list ${protocol} sockets`, "failed", reason);
    send(fd, dumpRequest(family, PROTOCOLS[protocol]), BigInt(REQUEST_BYTES), 0);
    for (let reads = 0; reads < MAX_READS; reads++) {
      // A non-blocking read suffices, because the kernel produces each part of its answer during the call.
      const length = Number(recv(fd, this.#buffer, BigInt(BUFFER_BYTES), 0));
      if (length < 0) throw failed(`system error (errno ${lastErrno()})`);
      for (const { type, body } of parseMessages(this.#buffer.subarray(0, length))) {
        if (type === NLMSG_DONE || type === NLMSG_ERROR) {
          const errno = -viewOf(body).getInt32(0, true);
          if (errno === 0) return;
          throw failed(`system error (errno ${errno})`);
        }
        const host = formatAddress(body.subarray(ADDRESS_AT, ADDRESS_AT + (family === AF_INET ? 4 : 16)));
        yield { protocol, host, port: viewOf(body).getUint16(PORT_AT) };
      }
    }
    throw failed("there are too many");
  }
}

function dumpRequest(
  family: number,
  { number, state }: { number: number; state: number },
): Uint8Array<ArrayBuffer> {
  const request = new Uint8Array(REQUEST_BYTES);
  const view = viewOf(request);
  view.setUint32(0, REQUEST_BYTES, true);
  view.setUint16(4, SOCK_DIAG_BY_FAMILY, true);
  view.setUint16(6, NLM_F_REQUEST | NLM_F_DUMP, true);
  request.set([family, number], 16);
  view.setUint32(20, 1 << state, true);
  return request;
}
