/**
 * Private networks: how workloads find each other by name, on any node.
 * private_networks.ts follows the cluster, and makes a new directory.ts for each change: the kernel's rules, and a zone.ts of names for
 * each set of networks. address_book.ts gives virtual addresses to the slots of replicas; receivers.ts chooses where they lead.
 * name_server.ts answers the DNS queries of containers, already while the agent starts.
 */

import type { AgentConfig } from "../../config.ts";
import type { NameServer } from "./name_server.ts";
import { PrivateNetworks, type PrivateNetworksOptions } from "./private_networks.ts";

export interface DiscoveryOptions extends Pick<PrivateNetworksOptions, "networks" | "manager" | "log"> {
  config: AgentConfig;
  nameServer: Pick<NameServer, "resolveBy">;
}

/** Opens the private networks of workloads, and enables name resolution in them. */
export async function openDiscovery(
  { config: { stateDir, dns }, networks, nameServer, manager, log }: DiscoveryOptions,
): Promise<PrivateNetworks> {
  const opened = await PrivateNetworks.open({ stateDir, dns, networks, manager, log });
  nameServer.resolveBy(opened);
  return opened;
}
