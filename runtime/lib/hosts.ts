import { isIpv4 } from "./ipv4.ts";

/** Formats an address as `host:port`, with brackets around an IPv6 host. */
export function formatHostPort({ host, port }: { host: string; port: number }): string {
  return `${urlHost(host)}:${port}`;
}

/** Reports whether a host is `localhost`, or a loopback address in canonical form. */
export function isLoopback(host: string): boolean {
  return host === "localhost" || host === "::1" || (host.startsWith("127.") && isIpv4(host));
}

/**
 * Converts an IPv4-mapped address (`::ffff:a.b.c.d`), as an IPv6 socket reports its IPv4 clients, to plain
 * IPv4. Returns other addresses unchanged.
 */
export function plainAddress(address: string): string {
  return address.replace(/^::ffff:(?=\d+\.)/i, "");
}

/** Returns the host of a URL without its port, and an IPv6 address without its brackets. */
export function bareHost({ hostname }: URL): string {
  return hostname.replace(/^\[(.*)\]$/, "$1");
}

/**
 * Reports whether `text` is a host name (RFC 1123). Rejects text of only digits and dots, because it looks like an IPv4 address.
 */
export function isHostName(text: string): boolean {
  if (text.length > 253 || /^[0-9.]+$/.test(text)) return false;
  return text.split(".").every((label) => /^[a-zA-Z0-9]([a-zA-Z0-9-]{0,61}[a-zA-Z0-9])?$/.test(label));
}

/**
 * Port on which a node's DNS server listens; see runtime/network/egress/name_server.ts. The port is
 * unassigned by IANA, and only privileged processes can bind it.
 */
export const NAME_SERVER_PORT = 60;

/** Returns a host as it is written in a URL: an IPv6 address in brackets. */
export function urlHost(host: string): string {
  return host.includes(":") ? `[${host}]` : host;
}
