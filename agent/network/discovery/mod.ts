/**
 * Private networks: how workloads find each other by name, on any node. private_networks.ts watches the
 * cluster, and builds a new snapshot (directory.ts) for each change. From the snapshot, the kernel gets rules
 * and the name server (`agent/proxy/names/`) gets the network members. node_resolvers.ts tells the name
 * server how the node resolves external names. domain_lookups.ts resolves them for workloads whose egress is
 * restricted to domains.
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
