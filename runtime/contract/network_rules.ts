import { contains } from "../lib/cidr.ts";

export const ALL_IPV4 = "0.0.0.0/0";
const DNS_PORT = 53;

/** A range of ports, inclusive. */
export interface PortRange {
  from: number;
  to: number;
}

/** A destination to which a container may open connections. */
export interface EgressRule {
  /** IPv4 or IPv6 network in canonical form. */
  cidr: string;
  /** Only in {@linkcode NetworkRules.egressDomains}; see ../lib/domains.ts. The rule then covers its addresses within `cidr`. */
  domain?: string;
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
   * Further IPv4 destinations, by domain. Applies only if `egress` is set. If present, even if empty, the container
   * reaches the node's name server, which resolves no other names of the outside for it.
   */
  egressDomains?: readonly EgressRule[];
  /** What the claim of a sandbox has asked for. The fields above include its `egress` and `egressDomains`. */
  claimed?: ClaimRules;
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
  /** Set if the container counts as a public client. `isInternal` and `isInternetOnly` are stricter, and override it. */
  containment?: Containment;
}

/** The restriction by a sandbox's claim. It always closes IPv6. */
export interface ClaimRules extends Pick<NetworkRules, "egress" | "egressDomains"> {
  /** Networks in canonical form that are closed, whatever other rules allow. The node's name server is exempt. */
  denial?: { networks: readonly string[]; exceptions: readonly string[] };
}

/** What a contained container reaches besides the internet; see runtime/network/egress/containment.ts. */
export interface Containment {
  /** IPv4 and IPv6 networks in canonical form, which it reaches like any other container. */
  openRanges: readonly string[];
}

/** Reports whether the rules may keep a container from the node's LAN, and so from name servers there. */
export function isKeptFromLan(rules: NetworkRules | undefined): boolean {
  return rules?.isInternetOnly === true || rules?.containment !== undefined;
}

/** Returns the only domains that the name server resolves for a container; undefined if its rules name no domains. */
export function resolvableDomains(rules: NetworkRules | undefined): string[] | undefined {
  const isShutIn = rules?.isInternal && !rules.isInternetOnly;
  return rules?.egressDomains?.flatMap(({ domain }) => isShutIn ? [] : domain ?? []);
}

/** Reports whether the networks in a container's rules let it send DNS queries to an IPv4 address or network. */
export function allowsQueries(rules: NetworkRules | undefined, server: string): boolean {
  return rules?.egress?.some(({ cidr, protocol, ports }) =>
    contains(cidr, server) &&
    (protocol === "any" || protocol === "udp" && (ports === undefined || includesPort(ports, DNS_PORT)))
  ) ?? true;
}

/**
 * Maximum number of egress rules per container, and of ingress port ranges. A request to start a workload
 * with more is refused.
 */
export const MAX_NETWORK_RULES = 256;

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
