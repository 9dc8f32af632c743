import ipaddr from "ipaddr.js";
import type { HostPort } from "../../agent/config.ts";
import { isHostName } from "../../runtime/lib/hosts.ts";
import { formatAddress, parseAddress } from "../../runtime/lib/ip_address.ts";
import { isIpv4 } from "../../runtime/lib/ipv4.ts";

/** The ipaddr.js address ranges that do not identify a single machine. */
const NO_MACHINE: readonly string[] = ["unspecified", "multicast", "broadcast"];

/** Parses a port, 1 to 65535. Throws an Error with the reason. */
export function parsePort(text: string): number {
  const port = /^[0-9]{1,5}$/.test(text) ? Number(text) : NaN;
  if (!(port >= 1 && port <= 65_535)) throw new Error(`"${text}" is not a port (1 to 65535)`);
  return port;
}

/**
 * Parses `host:port`, `[v6]:port` or `:port` (all addresses, host `0.0.0.0`). Throws an Error with the reason.
 *
 * @example
 * ```ts
 * import { parseHostPort } from "./host_port.ts";
 * const { host, port } = parseHostPort("[::1]:8000");
 * if (host !== "::1" || port !== 8000) throw new Error("unexpected");
 * ```
 */
export function parseHostPort(text: string): HostPort {
  const match = /^(?:\[([^\]]*)\]|([^:[\]]*)):([^:]*)$/.exec(text);
  if (match === null) throw new Error(`"${text}" is not host:port (put an IPv6 address in brackets)`);
  const port = parsePort(match[3]);
  if (match[1] !== undefined) {
    if (!isIpv6(match[1])) throw new Error(`"${match[1]}" is not an IPv6 address`);
    return { host: match[1], port };
  }
  const host = match[2] === "" ? "0.0.0.0" : match[2];
  if (!isIpv4(host) && !isHostName(host)) throw new Error(`"${host}" is not a host name or address`);
  return { host, port };
}

/** Value of `--advertise-addr`. The port defaults to the port of `--cluster-bind-addr`. */
export interface AdvertiseAddress {
  host: string;
  port?: number;
}

/** Parses an IP address, alone or with a port as for {@linkcode parseHostPort}. Throws an Error with the reason. */
export function parseAdvertiseAddress(text: string): AdvertiseAddress {
  const hasPort = !isIpv6(text) && /:[^\]]*$/.test(text);
  const given = hasPort ? parseHostPort(text) : { host: text.replace(/^\[(.*)\]$/, "$1") };
  const bytes = isIpv4(given.host) || isIpv6(given.host) ? parseAddress(given.host) : undefined;
  if (bytes === undefined || NO_MACHINE.includes(ipaddr.fromByteArray([...bytes]).range())) {
    throw new Error(`"${text}" is not the IP address of a machine`);
  }
  if (bytes.length === 16 && ipaddr.fromByteArray([...bytes]).range() === "linkLocal") {
    throw new Error(`"${text}" is a link-local address; use one that other nodes can route to`);
  }
  return { ...given, host: formatAddress(bytes) };
}

/** Reports whether `text` is an IPv6 address (RFC 4291) without zone. */
export function isIpv6(text: string): boolean {
  return /^[0-9a-fA-F:.]{2,45}$/.test(text) && text.includes(":") && URL.canParse(`http://[${text}]/`);
}

/** Parses `PORT` or `FIRST-LAST`. */
export function parsePortRange(text: string): { first: number; count: number } {
  const [first, last = first, ...more] = text.split("-").map((part) => parsePort(part));
  if (first > last || more.length > 0) throw new Error(`"${text}" is not FIRST-LAST`);
  return { first, count: last - first + 1 };
}
