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
  /** Set if the container counts as a public client. `isInternal` and `isInternetOnly` are stricter, and override it. */
  containment?: Containment;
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
