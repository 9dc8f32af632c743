import { formatAddress, parseAddress } from "../lib/ip_address.ts";
import { ipv4Number, ipv4Text, networkBase } from "../lib/ipv4.ts";
import { ipv6Network, isNat64 } from "../network/ipv6/addresses.ts";

/** A range of ports, inclusive. */
export interface PortRange {
  from: number;
  to: number;
}

/** A destination to which a container may open connections. */
export interface EgressRule {
  /** IPv4 or IPv6 network in canonical form. */
  cidr: string;
  protocol: "tcp" | "udp" | "icmp" | "any";
  /** Permitted TCP and UDP ports. If absent, all ports are permitted. */
  ports?: readonly PortRange[];
}

/** Restrictions of a container's connections, in addition to the isolation that applies to all containers. */
export interface NetworkRules {
  /**
   * IPv4 destinations to which the container may connect. If the list is empty, it may connect to none. If
   * the field is absent, it may connect to all destinations, also over IPv6.
   */
  egress?: readonly EgressRule[];
  /**
   * IPv6 destinations to which the container may connect. Applies only if `egress` is set. If absent in that
   * case, the container may connect to no IPv6 destination.
   */
  egressIpv6?: readonly EgressRule[];
  /**
   * Ports at which the container can be reached. If absent, all ports are reachable. If the list is empty,
   * none is.
   */
  ingressPorts?: readonly PortRange[];
  /** Whether the container may connect only to the members of its private networks, and to the node's name server. */
  isInternal?: boolean;
  /**
   * Whether the container may connect only to the node's name server, and to public addresses that belong to
   * no node or workload. Overrides `isInternal`.
   */
  isInternetOnly?: boolean;
}

/**
 * Maximum number of egress rules per container, and of ingress port ranges. A request to start a workload
 * with more is refused.
 */
export const MAX_NETWORK_RULES = 256;

/** An IPv4 network in numeric form. */
export interface Cidr {
  /** Network address as a 32-bit unsigned integer. */
  base: number;
  /** Prefix length in bits, 0 to 32. */
  prefix: number;
}

/**
 * Parses `a.b.c.d/n` or a single address; returns the reason if it is invalid.
 *
 * @example
 * ```ts
 * import { formatCidr, parseCidr } from "./network_rules.ts";
 * console.assert(formatCidr(parseCidr("10.1.2.3") as { base: number; prefix: number }) === "10.1.2.3/32");
 * ```
 */
export function parseCidr(text: string): Cidr | { reason: string } {
  const match = /^(\d{1,3}(?:\.\d{1,3}){3})(?:\/(\d{1,2}))?$/.exec(text);
  if (match === null) return { reason: "it is not an IPv4 network such as 10.0.0.0/8" };
  const address = ipv4Number(match[1]);
  const prefix = Number(match[2] ?? 32);
  if (Number.isNaN(address)) return { reason: "a part of the address is over 255" };
  if (prefix > 32) return { reason: "its prefix is over /32" };
  const base = networkBase(address, prefix);
  if (base !== address) return { reason: `it has host bits; did you mean ${formatCidr({ base, prefix })}?` };
  return { base, prefix };
}

/** Formats a network in canonical form. */
export function formatCidr({ base, prefix }: Cidr): string {
  return `${ipv4Text(base)}/${prefix}`;
}

/** Returns the intersection of two networks. This is the smaller network if the larger one contains it; otherwise undefined. */
export function intersectCidr(a: Cidr, b: Cidr): Cidr | undefined {
  const [wide, narrow] = a.prefix <= b.prefix ? [a, b] : [b, a];
  return networkBase(narrow.base, wide.prefix) === wide.base ? narrow : undefined;
}

/** Returns the canonical form of an IPv6 network or address, such as `2001:db8::/32`; or the reason why it is invalid. */
export function canonicalIpv6Cidr(text: string): string | { reason: string } {
  const [, address = "", prefix = "128"] = /^([^/]+)(?:\/(\d{1,3}))?$/.exec(text) ?? [];
  const bytes = parseAddress(address);
  if (bytes?.length !== 16) return { reason: "it is not an IPv6 network such as 2001:db8::/32" };
  if (Number(prefix) > 128) return { reason: "its prefix is over /128" };
  const cidr = ipv6Network(address, Number(prefix));
  if (!cidr.includes(":") || isNat64(cidr)) {
    return { reason: "it stands for IPv4 addresses; write these instead" };
  }
  return cidr.startsWith(`${formatAddress(bytes)}/`)
    ? cidr
    : { reason: `it has host bits; did you mean ${cidr}?` };
}

/**
 * Returns the intersection of two IPv6 networks in canonical CIDR form, or undefined if they do not overlap.
 */
export function intersectIpv6Cidr(a: string, b: string): string | undefined {
  const prefixOf = (cidr: string) => Number(cidr.split("/")[1]);
  const [wide, narrow] = prefixOf(a) <= prefixOf(b) ? [a, b] : [b, a];
  return ipv6Network(narrow.split("/")[0], prefixOf(wide)) === wide ? narrow : undefined;
}

/** Returns the intersection of two lists of port ranges, merged and sorted. */
export function intersectPorts(a: readonly PortRange[], b: readonly PortRange[]): PortRange[] {
  const both = a.flatMap((x) =>
    b.map((y) => ({ from: Math.max(x.from, y.from), to: Math.min(x.to, y.to) }))
      .filter((range) => range.from <= range.to)
  );
  return mergePorts(both);
}

/** Merges overlapping and adjacent port ranges; the result is sorted. */
export function mergePorts(ranges: readonly PortRange[]): PortRange[] {
  const merged: PortRange[] = [];
  for (const range of [...ranges].sort((a, b) => a.from - b.from)) {
    const last = merged.at(-1);
    if (last !== undefined && range.from <= last.to + 1) last.to = Math.max(last.to, range.to);
    else merged.push({ ...range });
  }
  return merged;
}

/** Reports whether a port is in one of the ranges. */
export function includesPort(ranges: readonly PortRange[], port: number): boolean {
  return ranges.some((range) => port >= range.from && port <= range.to);
}

/** Formats port ranges, such as `443, 8000-8100`. */
export function formatPorts(ranges: readonly PortRange[]): string {
  return ranges.map(({ from, to }) => from === to ? `${from}` : `${from}-${to}`).join(", ");
}
