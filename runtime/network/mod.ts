/**
 * Container networking: network namespaces, CNI plugins, and isolation of containers from the host and from each other. In this
 * folder, the node's containers are called containers.
 */
export type { ContainerNetwork, Network, NetworkAttachOptions, NetworkGarbage } from "./contract.ts";
export { ContainerNetworks, type ContainerNetworksOptions } from "./network.ts";
export type { EgressRule, NetworkRules, PortRange } from "./rules.ts";
export { parseSubnet, type Subnet } from "./subnet.ts";
export type { DnatTarget, VirtualAddresses } from "./virtual_addresses.ts";
