import { isIP, isIPv4 } from "node:net";
import { EXPORT_PORTS } from "../../../runtime/mirror/requirements.ts";
import type { AgentConfig, HostPort } from "../../config.ts";
import { canonicalAddress, type HostPorts, isAnyAddress } from "../ports.ts";

/**
 * A range of ports reserved for the agent, whether or not it currently listens on them. The reservation
 * applies to `hostAddress` and to all loopback addresses.
 */
export interface AgentPorts extends HostPorts {
  /** What the ports are used for, as a phrase that completes "reserved for …". */
  purpose: string;
  /**
   * Whether only other nodes connect to these ports. The firewall then blocks workloads from reaching them.
   */
  isForNodes: boolean;
}

/** The settings that determine the agent's ports. */
export type PortSettings = Pick<AgentConfig, "grpcBindAddr" | "httpBindAddr"> & {
  cluster: { bind: HostPort };
};

/**
 * Returns all ports reserved for the agent. Admission, published ports, the HTTP proxy and the workload
 * firewall use this list. `hopPort` is the port for forwarded requests and the tunnel, once that is open; it
 * differs from the default if the default port was in use.
 */
export function agentPorts(settings: PortSettings, hopPort?: number): AgentPorts[] {
  const { grpcBindAddr, httpBindAddr, cluster: { bind } } = settings;
  const ofCluster = new Set(bind.port === 0 ? [] : [bind.port, bind.port + 1]);
  if (hopPort !== undefined) ofCluster.add(hopPort);
  return [
    ...[grpcBindAddr, httpBindAddr].map(apiPort),
    ...[...ofCluster].flatMap((hostPort) =>
      (["tcp", "udp"] as const).map((protocol) => (
        { protocol, hostPort, count: 1, purpose: "communication between nodes", isForNodes: true }
      ))
    ),
    ...rangesOf(EXPORT_PORTS).map((range): AgentPorts => (
      { protocol: "tcp", ...range, purpose: "the mirrors of volumes", isForNodes: true }
    )),
  ];
}

/**
 * Returns the address on which this node's volume mirrors listen, given the gossip address that the agent has
 * bound and the one that it announces.
 *
 * Normally this is the announced address. Other nodes' firewalls block their workloads from reaching the
 * mirror ports, but only at that address. Behind NAT, the machine does not have the announced address, so the
 * bound address is used.
 */
export function mirrorHost(
  { bound, announced }: { bound: string; announced: string },
  interfaces: readonly { address: string }[],
): string {
  if (interfaces.some(({ address }) => address === announced)) return announced;
  return bound === "::" && isIPv4(announced) ? "0.0.0.0" : bound;
}

/** Returns the numbers of the TCP ports among `ports`. */
export function tcpPortNumbers(ports: readonly HostPorts[]): number[] {
  return ports.filter(({ protocol }) => protocol === "tcp").flatMap(portNumbers);
}

/** Returns each port of a range. */
export function portNumbers({ hostPort, count }: Pick<HostPorts, "hostPort" | "count">): number[] {
  return Array.from({ length: count }, (_, index) => hostPort + index);
}

/** Merges ascending port numbers into ranges of consecutive ports. */
function rangesOf(ports: readonly number[]): Pick<HostPorts, "hostPort" | "count">[] {
  const runs = Map.groupBy(ports, (port, index) => port - index);
  return Array.from(runs.values(), (run) => ({ hostPort: run[0], count: run.length }));
}

function apiPort({ host, port }: HostPort): AgentPorts {
  const address = host === "localhost" ? "127.0.0.1" : canonicalAddress(host);
  // If the API listens on a host name other than localhost, reserve its port on all addresses, because that
  // name could resolve to any of them.
  const hostAddress = isIP(address) && !isAnyAddress(address) ? address : undefined;
  return { protocol: "tcp", hostAddress, hostPort: port, count: 1, purpose: "its API", isForNodes: false };
}
