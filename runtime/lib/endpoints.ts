import type net from "node:net";

/**
 * Returns a key that is unique among the open connections of one listening port. The TCP, TLS and HTTP/2 session sockets of a
 * connection have the same key.
 */
export function endpointsOf(
  socket: Pick<net.Socket, "localAddress" | "remoteAddress" | "remotePort">,
): string {
  return `${socket.localAddress} ${socket.remoteAddress} ${socket.remotePort}`;
}
