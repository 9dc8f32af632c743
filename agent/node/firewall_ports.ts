import type { Allowlist } from "../../runtime/access/allowlist.ts";
import { formatAddress, parseAddress } from "../../runtime/lib/ip_address.ts";
import { type Log, onFailure } from "../../runtime/lib/log.ts";
import { repeat } from "../../runtime/lib/repeat.ts";
import type { HostNetwork } from "../../runtime/network/host_network.ts";
import type { ClusterMember } from "../cluster/core/contract.ts";
import { TAG } from "../cluster/core/tags.ts";
import { type AgentPorts, tcpPortNumbers } from "../spec/host/agent_ports.ts";

/** Maximum number of ports that the firewall blocks for containers. Further ports remain reachable. */
export const MAX_NODE_PORTS = 256;
/**
 * Lowest port that the firewall can block for containers. The firewall blocks the node-to-node ports that
 * members announce. Without this limit, a member could announce a web or DNS port, and so block it for all
 * containers.
 */
const FIRST_UNPRIVILEGED_PORT = 1_024;
const ALLOWLIST_POLL_MS = 2_000;

export interface FirewallPortsOptions {
  networks: Pick<HostNetwork, "setHostAccess">;
  agentPorts: readonly AgentPorts[];
  log: Log;
}

/**
 * Maintains the firewall rules for containers. Containers can reach the proxy of their own node, which serves
 * workload URLs. The ports for gossip and calls between nodes are blocked at all addresses. The ports for
 * volume mirroring are blocked only at node addresses, because internet services use some of the same ports.
 */
export class FirewallPorts {
  readonly #options: FirewallPortsOptions;
  /**
   * Ports of this node's proxy. Absent until the proxy has received this agent's routes. Until then, the
   * ports that the previous agent process opened stay open.
   */
  #proxyPorts?: readonly number[];
  /**
   * Ports and addresses of the cluster members. Absent until the members are known. Until then, the ports
   * that the previous agent process blocked stay blocked.
   */
  #members?: { ports: readonly number[]; addresses: readonly string[] };
  #allowedPorts: readonly number[] = [];

  constructor(options: FirewallPortsOptions) {
    this.#options = options;
  }

  /** Sets the ports of this node's proxy, which containers can reach. */
  proxyListens(ports: readonly number[]): void {
    this.#proxyPorts = ports;
    this.#update();
  }

  /**
   * Sets the cluster members, including this node, and blocks their node-to-node ports for containers.
   * `knownHosts` are the members' last known addresses, which gossip lacks for a while after startup.
   */
  membersAre(
    members: readonly Pick<ClusterMember, "address" | "tags">[],
    knownHosts: readonly string[] = [],
  ): void {
    const hosts = new Set([...members.map(({ address }) => address.host), ...knownHosts]);
    const addresses = [...hosts].map(parseAddress).filter((bytes) => bytes !== undefined).map(formatAddress);
    this.#members = { ports: nodePorts(members), addresses };
    this.#update();
  }

  /**
   * Lets containers reach the ports of this node that are on the allowlist, and polls the allowlist for
   * changes until disposal.
   */
  follow(allowlist: Pick<Allowlist, "ports">): Disposable {
    this.#allowedPorts = allowlist.ports();
    const onError = onFailure(this.#options.log).warn("cannot read which ports the node allows");
    return repeat(() => {
      const earlier = this.#allowedPorts;
      this.#allowedPorts = allowlist.ports();
      if (earlier.join() !== this.#allowedPorts.join()) this.#update();
    }, { everyMs: ALLOWLIST_POLL_MS, onError });
  }

  #update(): void {
    const { networks, agentPorts } = this.#options;
    const openPorts = this.#proxyPorts;
    const members = this.#members;
    // Do not block a port for traffic between nodes if it is also one of the proxy's ports. The proxy's ports
    // are the same on all nodes, and blocking one would keep containers from reaching workload URLs.
    const closedPorts = members?.ports.filter((port) => !openPorts?.includes(port)) ?? [];
    networks.setHostAccess({
      ...openPorts && { openPorts },
      nodePorts: tcpPortNumbers(agentPorts.filter(({ isForNodes }) => isForNodes)),
      ...members && {
        allowedPorts: this.#allowedPorts.filter((port) => !closedPorts.includes(port)),
        closedPorts,
        nodeAddresses: members.addresses,
      },
    }).catch((error) => {
      this.#options.log.warn(
        "cannot update which ports of this node containers may reach, retrying at the next periodic check",
        {
          error: String(error),
        },
      );
    });
  }
}

/**
 * Returns the sorted ports that the members use for node-to-node traffic: gossip, calls and forwarded proxy
 * requests.
 */
export function nodePorts(members: Iterable<Pick<ClusterMember, "address" | "tags">>): number[] {
  const ports = new Set<number>();
  for (const { address, tags } of members) {
    for (const port of [address.port, Number(tags[TAG.hopPort])]) {
      const isPort = Number.isInteger(port) && port >= FIRST_UNPRIVILEGED_PORT && port <= 65_535;
      if (isPort && ports.size < MAX_NODE_PORTS) ports.add(port);
    }
  }
  return [...ports].sort((a, b) => a - b);
}
