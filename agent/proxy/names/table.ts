import type { AddressEntries } from "./address_book.ts";
import type { NetworkMember } from "./member.ts";

/** All that the name server knows. It is plain JSON. */
export interface NameTable {
  /** The containers that get answers. */
  clients: readonly NameClient[];
  /** The private networks whose rules are in the kernel. */
  directory: DirectoryState;
  /** Their virtual addresses that lead nowhere. */
  idle: readonly string[];
  /** Whether the next directory is about to follow. Queries for names that it may add or bring to life wait for it. */
  isUpdating: boolean;
  /** Subnets of the workloads of all nodes, IPv4 CIDR. */
  subnets: readonly string[];
  /** IP addresses of the name servers for clients that have none of their own. */
  servers: readonly string[];
  /** The node's own entries for these clients, by lower-case name. */
  hosts: readonly (readonly [name: string, addresses: readonly string[]])[];
  /** Networks of a check, whose every query is answered with their virtual address. */
  probes: readonly { address: string; virtualAddress: string }[];
}

/** A container of this node. */
export interface NameClient {
  /** Id of its workload. */
  id: string;
  address: string;
  /** Whether it belongs to a private network. */
  hasNetworks: boolean;
  /** IP addresses of its own name servers. */
  dns: readonly string[];
  /** Whether it resolves only the names of its networks. */
  isInternal?: boolean;
  /** Whether it resolves only public names. */
  isInternetOnly?: boolean;
}

/** The private networks of a node's containers at one moment. It is plain JSON. */
export interface DirectoryState {
  selfId: string;
  /** Members of this node's networks. Their addresses are valid or empty. */
  members: readonly NetworkMember[];
  /** Network of the virtual addresses, IPv4 CIDR; the default one if absent. */
  virtualNetwork?: string;
  /** Virtual addresses that clients may have kept, by their networks, sorted and joined with commas. */
  addresses: readonly (readonly [networks: string, entries: AddressEntries])[];
}
