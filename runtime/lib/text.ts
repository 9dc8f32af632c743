import type net from "node:net";

/**
 * Formats a number of seconds without rounding, in the syntax of command-line options: `90s`, `15m`, `36h`.
 */
export function intervalText(seconds: number): string {
  if (seconds % 3600 === 0) return `${seconds / 3600}h`;
  return seconds % 60 === 0 ? `${seconds / 60}m` : `${seconds}s`;
}

/** Returns the FNV-1a hash of a text's UTF-16 code units, 32 bits. */
export function fnv1a(text: string): number {
  let value = 0x811c9dc5;
  for (let at = 0; at < text.length; at++) value = Math.imul(value ^ text.charCodeAt(at), 0x01000193);
  return value >>> 0;
}

/**
 * Returns a key that is unique among the open connections of one listening port. The TCP, TLS and HTTP/2 session sockets of a
 * connection have the same key.
 */
export function endpointsOf(
  socket: Pick<net.Socket, "localAddress" | "remoteAddress" | "remotePort">,
): string {
  return `${socket.localAddress} ${socket.remoteAddress} ${socket.remotePort}`;
}

/** Returns the start of an untrusted text for a message, with `?` for each control character. */
export function excerpt(text: string, maxLength: number): string {
  return text.slice(0, maxLength).replace(/\p{Cc}/gu, "?");
}

/** Compares strings by UTF-16 code units, so that the order is the same on all nodes regardless of locale. */
export function compareTexts(a: string, b: string): number {
  return a < b ? -1 : a > b ? 1 : 0;
}
