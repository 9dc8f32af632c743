import { reasonOf } from "../lib/errors.ts";
import { libc } from "./c_library.ts";

/** Constants of `setsockopt(2)` on Linux. */
const SOL_SOCKET = 1, SO_REUSEADDR = 2, SO_TYPE = 3, SO_KEEPALIVE = 9, SO_ACCEPTCONN = 30;
const SOCK_DGRAM = 2;
const IPPROTO_TCP = 6, TCP_NODELAY = 1, TCP_KEEPIDLE = 4, TCP_KEEPINTVL = 5, TCP_KEEPCNT = 6;
/** A socket option: its level, name and value, which is an `int` or the bytes of a structure. */
export type SocketOption = readonly [level: number, name: number, value: number | Uint8Array<ArrayBuffer>];

/**
 * Options of all listeners. They disable Nagle's algorithm and enable TCP keep-alive (tcp(7)), which detects lost
 * clients after two minutes. Event streams and WebSockets need keep-alive, because they may be idle indefinitely.
 */
const OPTIONS: readonly SocketOption[] = [
  [IPPROTO_TCP, TCP_NODELAY, 1],
  [SOL_SOCKET, SO_KEEPALIVE, 1],
  [IPPROTO_TCP, TCP_KEEPIDLE, 60],
  [IPPROTO_TCP, TCP_KEEPINTVL, 15],
  [IPPROTO_TCP, TCP_KEEPCNT, 4],
];
const AF_INET = 2, AF_INET6 = 10;
const INT_BYTES = 4;
/** Size of `struct sockaddr_storage`, in bytes. */
const ADDRESS_BYTES = 128;

/** The local port and address to which a socket is bound. */
interface Bound {
  port: number;
  hostname?: string;
}

/**
 * Sets socket options for all connections that this process accepts on a port. By default, disables Nagle's
 * algorithm, which delays the end of a response by up to 40 ms, and enables keep-alive. Throws an Error if
 * that fails.
 *
 * Deno 2.9 cannot set these options for TLS listeners or connections. This function sets them on the
 * listener's socket, from which accepted connections inherit them on Linux. Remove when `Deno.listenTls` has
 * these options.
 *
 * With `protocol` "udp", sets the options of this process's UDP sockets on the port instead. If `hostname` is
 * given, which must be an IPv4 address, only the sockets that are bound to that address are changed.
 */
export function setOptionsOnListeners(
  at: number | Bound,
  options = OPTIONS,
  protocol: "tcp" | "udp" = "tcp",
): void {
  const bound = typeof at === "number" ? { port: at } : at;
  const { port } = bound;
  let found = 0;
  for (const { name } of Deno.readDirSync("/proc/self/fd")) {
    const fd = Number(name);
    if (!isListener(fd, bound, protocol)) continue;
    found++;
    for (const [level, option, value] of options) {
      const bytes = typeof value === "number" ? bytesOf(value) : value;
      if (libc.setsockopt(fd, level, option, bytes, bytes.length) === 0) continue;
      if (!isListener(fd, bound, protocol)) break; // not an error if another thread has just closed the listener
      throw new Error(`Cannot set the options of port "${port}": setsockopt ${level} ${option} failed`);
    }
  }
  if (found === 0) throw new Error(`Cannot find the listeners of port "${port}": this process has none`);
}

/**
 * Creates a TLS listener with the default options of {@linkcode setOptionsOnListeners}, and additionally those in `options`. If
 * they cannot be set, writes a warning to standard error and uses the listener without them.
 */
export function listenTls(
  address: Deno.ListenTlsOptions & Deno.TlsCertifiedKeyPem,
  options: readonly SocketOption[] = [],
): Deno.TlsListener {
  const listener = Deno.listenTls(address);
  trySetOptions(listener.addr.port, { options, consequence: "TLS responses may be delayed by up to 40 ms" });
  return listener;
}

/**
 * Creates a TCP listener without TLS, with the default options of {@linkcode setOptionsOnListeners}, and additionally those in
 * `options`. If they cannot be set, writes a warning to standard error and uses the listener without them.
 */
export function listenPlain(
  address: Deno.TcpListenOptions,
  options: readonly SocketOption[] = [],
): Deno.TcpListener {
  const listener = Deno.listen({ ...address, transport: "tcp" });
  trySetOptions(listener.addr.port, {
    options,
    consequence: "dead idle connections will not be detected",
  });
  return listener;
}

/**
 * Sets whether more sockets can bind to a UDP port that this process has open. The new sockets must set
 * `reuseAddress`. Turn sharing off again right after the bind: while it is on, other users can bind the port
 * too and receive its datagrams.
 */
export function shareUdpPort(port: number | Bound, isShared: boolean): void {
  setOptionsOnListeners(port, [[SOL_SOCKET, SO_REUSEADDR, isShared ? 1 : 0]], "udp");
}

function trySetOptions(
  port: number,
  { options, consequence }: { options: readonly SocketOption[]; consequence: string },
): void {
  // Set the default socket options and the caller's additional options in separate calls. A call stops at the
  // first option that fails, and an unsupported additional option must not keep the defaults from being set.
  for (const [each, text] of [[OPTIONS, consequence], [options, "cannot set a socket option"]] as const) {
    if (each.length === 0) continue;
    try {
      setOptionsOnListeners(port, each);
    } catch (error) {
      console.error(`proxy: ${text}: ${reasonOf(error)}`);
    }
  }
}

/**
 * Reports whether a descriptor is a TCP socket that listens on a port, or a UDP socket on it. `/proc/net/tcp` has the same
 * information, but takes tens of milliseconds to read.
 */
function isListener(
  fd: number,
  { port, hostname }: Bound,
  protocol: "tcp" | "udp",
): boolean {
  const address = new Uint8Array(ADDRESS_BYTES);
  if (libc.getsockname(fd, address, bytesOf(ADDRESS_BYTES)) !== 0) return false; // not a socket
  const view = new DataView(address.buffer);
  // sa_family is in host byte order (little-endian on all supported machines); the port is in network byte
  // order.
  if (![AF_INET, AF_INET6].includes(view.getUint16(0, true)) || view.getUint16(2) !== port) return false;
  if (hostname !== undefined && address.subarray(4, 8).join(".") !== hostname) return false;
  const [option, expected] = protocol === "tcp" ? [SO_ACCEPTCONN, 1] : [SO_TYPE, SOCK_DGRAM];
  const value = bytesOf(0);
  return libc.getsockopt(fd, SOL_SOCKET, option, value, bytesOf(INT_BYTES)) === 0 && value[0] === expected;
}

/** Encodes a C `int`. */
function bytesOf(value: number): Uint8Array<ArrayBuffer> {
  return new Uint8Array(new Int32Array([value]).buffer);
}

/** A certificate chain and its private key, both in PEM. */
export interface KeyPair {
  cert: string;
  key: string;
}
