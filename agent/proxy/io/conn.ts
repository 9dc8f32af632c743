import { plainAddress } from "../../../runtime/lib/hosts.ts";

/** A byte stream: a TCP or TLS connection, or one stream of a multiplexed session. */
export type Conn = Pick<Deno.Conn, "read" | "write" | "closeWrite" | "close">;

/** A TCP or TLS connection. */
export type NetConn = Conn & Pick<Deno.Conn, "localAddr" | "remoteAddr">;

/**
 * A connection without the read methods, because it must be read through a `Source`. A direct read would skip
 * the bytes that the source has already buffered.
 */
export type WriteHalf<C extends Conn = Conn> = Omit<C, "read" | "readable">;

/** Reports whether a connection uses TLS. */
export function isSecure(conn: WriteHalf): boolean {
  return "handshake" in conn;
}

/** Returns the IP address of one end of a connection. An IPv4-mapped address is converted to plain IPv4. */
export function addressOf(end: Deno.Addr): string {
  return plainAddress((end as Deno.NetAddr).hostname);
}

/** Closes a resource; has no effect if it is already closed. */
export function closeQuietly(resource: { close(): void }): void {
  try {
    resource.close();
  } catch (error) {
    if (!(error instanceof Deno.errors.BadResource)) throw error;
  }
}
