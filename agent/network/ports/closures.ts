/** Translates the cluster's closed ports (access/) into this node's rules. Does no I/O. */

import type { GuardedPort } from "../../../runtime/network/port_rules/closed_ports.ts";
import { transitAddress } from "../../../runtime/network/port_rules/published_ports.ts";
import type { Publisher } from "../../cluster/core/routing/route_set.ts";
import { type HostPorts, hostPortsText, overlap, type PublishedMapping } from "../../spec/ports.ts";

/** The host ports that are closed to public addresses. They matter only while a workload uses them. */
export interface Closures {
  ports: readonly (HostPorts & {
    isIpv6Only: boolean;
    /** Whether the HTTP proxy serves the port for the owner alone. */
    isOwnHttp: boolean;
    /** Whether this node's own firewall closes the port, so that the agent adds no rule for visitors. */
    isLeftToFirewall: boolean;
  })[];
  /** Subnets of the nodes with an earlier release, which forward public clients to all ports. */
  outdatedSubnets: readonly string[];
}

export function closureAt({ ports }: Closures, wanted: HostPorts): Closures["ports"][number] | undefined {
  return ports.find((each) => hostPortsText(each) === hostPortsText(wanted));
}

/** Returns the ports of local containers at which the public clients of outdated nodes are dropped. */
export function guardedPorts(closures: Closures, publishers: readonly Publisher[]): GuardedPort[] {
  const sources = closures.outdatedSubnets.map(transitAddress);
  if (sources.length === 0) return [];
  const isClosed = (port: PublishedMapping) => closureAt(closures, port)?.isIpv6Only === false;
  const inside = ({ protocol, containerPort, count }: PublishedMapping) => ({
    protocol,
    hostPort: containerPort,
    count,
  });
  return publishers.flatMap(({ address, published }) => {
    const { closed = [], open = [] } = Object.groupBy(
      published,
      (port) => isClosed(port) ? "closed" : "open",
    );
    // A forwarded packet has the container's port, and so does not tell which host port the client used.
    return closed.filter((port) => !open.some((other) => overlap(inside(port), inside(other))))
      .map(({ protocol, containerPort, count }) => ({ protocol, containerPort, count, address, sources }));
  });
}
