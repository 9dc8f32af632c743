import type { DnatTarget, VirtualAddresses } from "../../runtime/network/mod.ts";
import type { NetworkMember } from "../cluster/core/network_plan.ts";
import type { AddressBook } from "./address_book.ts";

/** A private network with members on this node. */
export interface LocalNetwork {
  name: string;
  /** IP addresses of the members' containers on this node. */
  containers: string[];
  /**
   * Members on all nodes, by name: the replicas of one service, or a single workload. If several services or workloads have the
   * same name, the name refers to the oldest one that accepts new connections.
   */
  members: Map<string, NetworkMember[]>;
}

/**
 * Returns the private networks with members on this node. `containerOf` returns the IP address of a workload's container on this node.
 */
export function localNetworks(
  members: readonly NetworkMember[],
  { selfId, containerOf }: { selfId: string; containerOf: (id: string) => string | undefined },
): LocalNetwork[] {
  const networks = new Map<string, LocalNetwork>();
  for (const { id, networks: names, nodeIds } of members) {
    const container = nodeIds.includes(selfId) ? containerOf(id) : undefined;
    if (container === undefined) continue;
    for (const name of names) {
      const network: LocalNetwork = networks.get(name) ?? { name, containers: [], members: new Map() };
      network.containers.push(container);
      networks.set(name, network);
    }
  }
  if (networks.size === 0) return [];
  const oldestFirst = members.toSorted((a, b) =>
    Number(b.isServing) - Number(a.isServing) || a.createdAtMs - b.createdAtMs || (a.id < b.id ? -1 : 1)
  );
  for (const member of oldestFirst) {
    for (const network of member.networks) {
      const named = networks.get(network)?.members;
      for (const name of named === undefined ? [] : member.names) {
        const holders = named!.get(name);
        if (holders === undefined) named!.set(name, [member]);
        else if (holders[0].owner === member.owner) holders.push(member);
      }
    }
  }
  return [...networks.values()];
}

/** Firewall rules and relays for connections to the virtual addresses of private networks. */
export interface NetworkRules {
  firewall: VirtualAddresses;
  /**
   * Members to which this node's proxy relays connections, by virtual address. If an address has several members, they are replicas
   * of a service.
   */
  relayed: Map<string, NetworkMember[]>;
}

/**
 * Returns the firewall rules and relays for private networks. Connections to a name go to the first of these destinations that
 * exists:
 * - the containers on this node that have the name and cannot sleep
 * - the proxy's relay on `relayPort`, if any member with the name runs
 *
 * Otherwise, the connections are rejected.
 */
export function networkRules(
  networks: readonly LocalNetwork[],
  { book, relayPort, selfId, containerOf }: {
    relayPort: number;
    book: Pick<AddressBook, "find">;
    selfId: string;
    containerOf: (id: string) => string | undefined;
  },
): NetworkRules {
  const relayed = new Map<string, NetworkMember[]>();
  const replicas: DnatTarget[] = [], draining: DnatTarget[] = [];
  const localContainers = (members: readonly NetworkMember[]) =>
    members.flatMap(({ id, nodeIds, canSleep }) =>
      nodeIds[0] === selfId && !canSleep ? containerOf(id) ?? [] : []
    );
  const rules = networks.map(({ name: network, containers, members }) => {
    const addresses: string[] = [];
    for (const [name, holders] of members) {
      const address = book.find(network, name);
      if (address === undefined) continue;
      addresses.push(address);
      const [serving, others] = [true, false].map((each) =>
        holders.filter(({ isServing }) => isServing === each)
      );
      const local = localContainers(serving);
      for (const container of local) replicas.push({ address, container });
      for (const container of localContainers(others)) draining.push({ address, container });
      const running = serving.filter(({ nodeIds }) => nodeIds.length > 0);
      if (local.length === 0 && running.length > 0) relayed.set(address, running);
    }
    return { containers, addresses };
  });
  const relay = { port: relayPort, addresses: [...relayed.keys()] };
  return { firewall: { networks: rules, replicas, draining, ...(relayed.size > 0 && { relay }) }, relayed };
}
