/**
 * Private networks: how workloads find each other by name, on any node.
 * private_networks.ts gives their members virtual addresses, and keeps the firewall and the proxy's relays up to date.
 * name_server.ts answers the DNS queries of containers, already while the agent starts.
 */

import type { AgentConfig } from "../config.ts";
import type { NameServer } from "./name_server.ts";
import { PrivateNetworks, type PrivateNetworksOptions } from "./private_networks.ts";

/** Options of {@linkcode openDiscovery}. */
export interface DiscoveryOptions extends Pick<PrivateNetworksOptions, "networks" | "manager" | "log"> {
  config: AgentConfig;
  nameServer: Pick<NameServer, "resolveBy">;
}

/** Opens the private networks of workloads, and enables name resolution in them. */
export async function openDiscovery(
  { config: { dataDir, stateDir, dns }, networks, nameServer, manager, log }: DiscoveryOptions,
): Promise<PrivateNetworks> {
  const opened = await PrivateNetworks.open({ dataDir, stateDir, dns, networks, manager, log });
  nameServer.resolveBy(opened);
  return opened;
}
