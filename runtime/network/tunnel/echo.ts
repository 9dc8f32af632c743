import { cString, lastErrno, libc } from "../../deno/c_library.ts";
import { sleep } from "../../lib/async.ts";
import { cannot } from "../../lib/errors.ts";
import { ipv4Bytes } from "../../lib/ipv4.ts";
import { TUNNEL_INTERFACE } from "../interface_names.ts";
import type { Tunnel } from "./contract.ts";

/**
 * Pings are sent in several rounds, so that one lost packet does not decide the result. Time is counted in
 * polls, so that a stall of this process does not cause a timeout.
 */
const ROUNDS = 5, POLLS_PER_ROUND = 3, POLL_MS = 100;
/** Maximum number of packets that are read from the ICMP socket in one poll. */
const MAX_READS = 256;

const AF_INET = 2, SOCK_RAW = 3, SOCK_NONBLOCK = 0o4000, SOCK_CLOEXEC = 0o2000000, IPPROTO_ICMP = 1;
const SOL_SOCKET = 1, SO_BINDTODEVICE = 25, SOL_IP = 0, IP_MTU_DISCOVER = 10, IP_PMTUDISC_PROBE = 3;
const MSG_TRUNC = 0x20;
const IP_HEADER_BYTES = 20, ICMP_HEADER_BYTES = 8, ECHO_REQUEST = 8, ECHO_REPLY = 0, ID_AT = 4;

/**
 * Implements {@linkcode Tunnel.echo} with ICMP echo requests (RFC 792). Requests are not fragmented,
 * regardless of the route's MTU. Takes 1.5 s unless the largest request is answered. Throws `failed` if this
 * machine cannot send into the tunnel, and the signal's reason if it aborts.
 */
export async function echo(
  gateway: string,
  { sizes, signal }: Parameters<Tunnel["echo"]>[1],
): Promise<number> {
  using stack = new DisposableStack();
  const { socket, setsockopt, connect, send, recv, close } = libc;
  const must = (result: number) => {
    if (result >= 0) return result;
    throw cannot(`probe "${gateway}"`, "failed", `a raw socket fails with error ${lastErrno()}`);
  };
  const raw = stack.adopt(
    must(socket(AF_INET, SOCK_RAW | SOCK_NONBLOCK | SOCK_CLOEXEC, IPPROTO_ICMP)),
    close,
  );
  must(setsockopt(raw, SOL_SOCKET, SO_BINDTODEVICE, cString(TUNNEL_INTERFACE), TUNNEL_INTERFACE.length));
  must(setsockopt(raw, SOL_IP, IP_MTU_DISCOVER, Uint32Array.of(IP_PMTUDISC_PROBE), 4));
  const address = new Uint8Array(16);
  address.set([AF_INET, 0, 0, 0, ...ipv4Bytes(gateway)!]);
  must(connect(raw, address, address.length));

  const [id] = crypto.getRandomValues(new Uint16Array(1));
  const head = new Uint8Array(IP_HEADER_BYTES + ICMP_HEADER_BYTES);
  const reply = new DataView(head.buffer, IP_HEADER_BYTES);
  let largest = 0;
  for (let poll = 0; poll < ROUNDS * POLLS_PER_ROUND && largest < Math.max(...sizes); poll++) {
    for (const size of poll % POLLS_PER_ROUND === 0 ? sizes : []) {
      if (size > largest) send(raw, request(id, size), BigInt(size - IP_HEADER_BYTES), 0);
    }
    await sleep(POLL_MS, signal);
    for (let reads = 0; reads < MAX_READS; reads++) {
      const size = Number(recv(raw, head, BigInt(head.length), MSG_TRUNC));
      if (size < 0) break;
      const isOurs = reply.getUint8(0) === ECHO_REPLY && reply.getUint16(ID_AT) === id;
      if (isOurs && sizes.includes(size)) largest = Math.max(largest, size);
    }
  }
  return largest;
}

/** Returns an echo request, filled with zeros, for an IP packet of `size` bytes. */
function request(id: number, size: number): Uint8Array<ArrayBuffer> {
  const message = new Uint8Array(size - IP_HEADER_BYTES);
  const view = new DataView(message.buffer);
  view.setUint8(0, ECHO_REQUEST);
  view.setUint16(2, 0xffff - ((ECHO_REQUEST << 8) + id) % 0xffff);
  view.setUint16(ID_AT, id);
  return message;
}
