import type { AddressEntries } from "./address_book.ts";
import type { NetworkMember } from "./member.ts";

/** All the data that the name server needs. The object is plain JSON. */
export interface NameTable {
  /** The containers whose queries the name server answers. */
  clients: readonly NameClient[];
  /**
   * The private networks of this node's containers, as far as their firewall rules are already in the kernel.
   */
  directory: DirectoryState;
  /** The virtual addresses of the private networks (`directory`) that currently route to no container. */
  idle: readonly string[];
  /**
   * Whether the private networks in `directory` are about to be updated. DNS queries for names that the
   * update may add or activate wait until it has arrived.
   */
  isUpdating: boolean;
  /** Subnets of the workloads of all nodes, IPv4 CIDR. */
  subnets: readonly string[];
  /** IP addresses of the upstream name servers, for containers that do not configure their own. */
  servers: readonly string[];
  /**
   * Entries of the node's `hosts` file, by lower-case name. They apply to containers that use the default
   * name servers.
   */
  hosts: readonly (readonly [name: string, addresses: readonly string[]])[];
  /**
   * The test networks of a running connectivity check. Every DNS query from a test network's `address` is
   * answered with its `virtualAddress`.
   */
  probes: readonly { address: string; virtualAddress: string }[];
}

/** A container of this node, as a client of the name server. */
export interface NameClient {
  /** Id of the container's workload. */
  id: string;
  address: string;
  /** Whether the container belongs to a private network. */
  hasNetworks: boolean;
  /** IP addresses of the name servers that are configured for this container. */
  dns: readonly string[];
  /** Whether the container can resolve only names in its private networks. */
  isInternal?: boolean;
  /** Whether the container can resolve only public names, besides those in its private networks. */
  isInternetOnly?: boolean;
  /** If set, the only domains that resolve besides the private networks. The agent looks their names up. */
  domains?: readonly string[];
}

/**
 * Returns the IPv4 addresses of a name, once the firewall has opened them to the container with the address `client`.
 * Throws if the lookup fails.
 */
export type LookUp = (client: string, name: string) => Promise<readonly string[]>;

/** A snapshot of the private networks of a node's containers. The object is plain JSON. */
export interface DirectoryState {
  selfId: string;
  /**
   * The workloads in the private networks that this node's containers belong to. The address of each instance
   * has been validated, and is empty if it was invalid.
   */
  members: readonly NetworkMember[];
  /** Network of the virtual addresses, as an IPv4 CIDR. If absent, the default network applies. */
  virtualNetwork?: string;
  /**
   * The virtual addresses that clients may have cached, per zone. Each key is the sorted, comma-separated
   * names of the zone's networks.
   */
  addresses: readonly (readonly [networks: string, entries: AddressEntries])[];
}
