/**
 * Private networks: how workloads find each other by name, on any node.
 * private_networks.ts follows the cluster, and makes a new directory.ts for each change. The kernel gets its rules, and the name
 * server (`agent/proxy/names/`) its members. node_resolvers.ts tells that server how the node resolves other names.
 */

import type { AgentConfig } from "../../config.ts";
import { PrivateNetworks, type PrivateNetworksOptions } from "./private_networks.ts";

export interface DiscoveryOptions
  extends Pick<PrivateNetworksOptions, "networks" | "manager" | "proxy" | "log"> {
  config: AgentConfig;
}

/** Opens the private networks of workloads, and enables name resolution in them. */
export function openDiscovery(
  { config: { stateDir }, networks, proxy, manager, log }: DiscoveryOptions,
): Promise<PrivateNetworks> {
  return PrivateNetworks.open({ stateDir, networks, proxy, manager, log });
}
