/** Translates the cluster's closed ports (access/) into this node's rules. Does no I/O. */

import { type HostPorts, hostPortsText } from "../../spec/ports.ts";

/** Host ports that are closed to public addresses. They matter only while a workload uses them. */
export interface ClosedHostPorts extends HostPorts {
  isIpv6Only: boolean;
  /** Whether the HTTP proxy serves the port for the owner alone. */
  isOwnHttp: boolean;
  /** Whether this node's own firewall closes the port, so that the agent adds no rule for visitors. */
  isLeftToFirewall: boolean;
}

export function closureAt(
  closures: readonly ClosedHostPorts[],
  wanted: HostPorts,
): ClosedHostPorts | undefined {
  return closures.find((each) => hostPortsText(each) === hostPortsText(wanted));
}
