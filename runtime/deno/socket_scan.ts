import { libc } from "./c_library.ts";

/** Constants of Linux: address families, and the argument of `shutdown(2)` that closes both directions. */
const AF_INET = 2, AF_INET6 = 10, SHUT_RDWR = 2;
/**
 * A socket address of the family AF_UNSPEC. Calling `connect(2)` with this address resets a TCP connection.
 */
const UNSPECIFIED = new Uint8Array(16);
/** Size of `struct sockaddr_storage`, in bytes. */
const ADDRESS_BYTES = 128;

type Endpoints = Pick<Deno.Conn, "localAddr" | "remoteAddr">;

/**
 * Forcibly closes connections through their file descriptors: shuts down TLS connections, and resets plain ones. Deno has no API to
 * reset a connection, not even with SO_LINGER. Deno 2.9 also keeps the socket of a closed TLS connection until its pending
 * handshake or write completes.
 *
 * Deno does not expose file descriptors. To find them, the scan compares the endpoints of all descriptors of the process. This
 * takes some microseconds per descriptor, so the scan runs in steps to avoid blocking the event loop.
 *
 * Remove when `close()` of a TLS connection always closes its socket.
 */
export class SocketScan {
  /**
   * The C function is looked up during construction, so that a missing C library makes the constructor fail
   * rather than a later scan.
   */
  readonly #getpeername = libc.getpeername;
  readonly #address = new Uint8Array(ADDRESS_BYTES);
  readonly #view = new DataView(this.#address.buffer);
  readonly #length = new Uint8Array(Int32Array.BYTES_PER_ELEMENT);
  #wanted: ReadonlyMap<string, Endpoints> = new Map();
  #ports: ReadonlySet<number> = new Set();
  #next = 0;
  #end = 0;

  /**
   * Starts a scan for the connections in `wanted`, which are keyed by {@linkcode endpointsOf}. The caller must keep each connection
   * open until it is found, and then remove it from `wanted`. If it were closed earlier, a new socket could reuse its endpoints or
   * descriptor and be closed by mistake.
   */
  begin(wanted: ReadonlyMap<string, Endpoints>): void {
    this.#wanted = wanted;
    this.#ports = new Set([...wanted.values()].map(({ remoteAddr }) => (remoteAddr as Deno.NetAddr).port));
    this.#next = 0;
    this.#end = descriptorSlots();
  }

  /**
   * Continues the scan of this process's file descriptors for the connections that must be cut. Checks at
   * most `descriptors` of them. Shuts down or resets each matching connection, then calls `found`, which must
   * close it. Returns true once the scan is complete.
   */
  step(descriptors: number, found: (endpoints: string) => void): boolean {
    const { connect, getsockname, shutdown } = libc;
    const end = Math.min(this.#end, this.#next + descriptors);
    for (; this.#next < end && this.#wanted.size > 0; this.#next++) {
      const fd = this.#next;
      const peer = this.#name(this.#getpeername, fd);
      if (peer === undefined || !this.#ports.has(peer.port)) continue;
      const host = peer.host();
      const own = this.#name(getsockname, fd);
      if (own === undefined) continue;
      const endpoints = `${host} ${peer.port} ${own.host()} ${own.port}`;
      const conn = this.#wanted.get(endpoints);
      if (conn === undefined) continue;
      if ("handshake" in conn) shutdown(fd, SHUT_RDWR);
      else connect(fd, UNSPECIFIED, UNSPECIFIED.length);
      found(endpoints);
    }
    return this.#next >= this.#end || this.#wanted.size === 0;
  }

  /**
   * Returns the local address of a socket if `ask` is `getsockname`, or the remote address if it is `getpeername`. Returns
   * undefined if the descriptor is not a connection. The result's `host()` reads a shared buffer, so call it before the next
   * `#name`.
   */
  #name(
    ask: (fd: number, address: BufferSource, length: BufferSource) => number,
    fd: number,
  ): { port: number; host(): string } | undefined {
    new DataView(this.#length.buffer).setInt32(0, ADDRESS_BYTES, true);
    if (ask(fd, this.#address, this.#length) !== 0) return undefined;
    const family = this.#view.getUint16(0, true);
    const port = this.#view.getUint16(2);
    if (family === AF_INET) return { port, host: () => this.#address.subarray(4, 8).join(".") };
    if (family !== AF_INET6) return undefined;
    const group = (_: unknown, i: number) => this.#view.getUint16(8 + 2 * i).toString(16);
    return { port, host: () => canonical(Array.from({ length: 8 }, group).join(":")) };
  }
}

/** Returns the addresses and ports of both ends of a connection, which identify it among all open ones. */
export function endpointsOf({ remoteAddr, localAddr }: Endpoints): string {
  const remote = remoteAddr as Deno.NetAddr;
  const local = localAddr as Deno.NetAddr;
  return `${canonical(remote.hostname)} ${remote.port} ${canonical(local.hostname)} ${local.port}`;
}

/** Normalizes the notation of IPv6 addresses. */
function canonical(host: string): string {
  return host.includes(":") ? new URL(`http://[${host}]`).hostname : host;
}

/** Returns the size of this process's table of file descriptors, an upper bound for their numbers. */
function descriptorSlots(): number {
  return Number(/^FDSize:\s*(\d+)$/m.exec(Deno.readTextFileSync("/proc/self/status"))?.[1] ?? 0);
}
