import { setTimeout as delay } from "node:timers/promises";
import { openCLibrary } from "../../deno/c_library.ts";
import { parseAddress } from "../../lib/ip_address.ts";

const AF_INET = 2, AF_INET6 = 10, SOCK_STREAM = 1, SOCK_NONBLOCK = 0o4000, SOCK_CLOEXEC = 0o2000000;
const SOL_SOCKET = 1, SO_LINGER = 13, IPPROTO_TCP = 6, TCP_QUICKACK = 12, POLLOUT = 4;
/** Interval and number of the checks for a response. A container responds at once, a virtual machine later. */
const POLL_MS = 5, POLLS = 100;

const SYMBOLS = {
  socket: { parameters: ["i32", "i32", "i32"], result: "i32" },
  setsockopt: { parameters: ["i32", "i32", "i32", "buffer", "u32"], result: "i32" },
  connect: { parameters: ["i32", "buffer", "u32"], result: "i32" },
  poll: { parameters: ["buffer", "usize", "i32"], result: "i32" },
  close: { parameters: ["i32"], result: "i32" },
} as const;

/**
 * Returns those of the TCP ports on which a server listens at an IP address. The server gets no connection, because the last
 * acknowledgment of the handshake is delayed, and a reset is sent in its place.
 */
export async function listeningPorts(address: string, ports: readonly number[]): Promise<number[]> {
  using stack = new DisposableStack();
  const { socket, setsockopt, connect, poll, close } =
    stack.adopt(openCLibrary(SYMBOLS), (library) => library.close()).symbols;
  const bytes = parseAddress(address)!, family = bytes.length === 4 ? AF_INET : AF_INET6;
  const probe = async (port: number) => {
    const descriptor = socket(family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    setsockopt(descriptor, IPPROTO_TCP, TCP_QUICKACK, Int32Array.of(0), 4);
    setsockopt(descriptor, SOL_SOCKET, SO_LINGER, Int32Array.of(1, 0), 8);
    const target = new Uint8Array(28);
    // `struct sockaddr_in6` has the flow label before the address.
    target.set([family, 0, port >> 8, port & 0xff, ...family === AF_INET ? [] : [0, 0, 0, 0], ...bytes]);
    connect(descriptor, target, target.length);
    const polled = Int32Array.of(descriptor, POLLOUT);
    for (let polls = 0; poll(polled, 1n, 0) === 0 && polls < POLLS; polls++) await delay(POLL_MS);
    close(descriptor);
    const returnedEvents = polled[1] >> 16;
    return returnedEvents === POLLOUT ? [port] : [];
  };
  return (await Promise.all(ports.map(probe))).flat();
}
