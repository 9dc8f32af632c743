import { isInNetwork } from "../../../runtime/lib/cidr.ts";
import { DEFAULT_VIRTUAL_NETWORK } from "../../../runtime/network/subnet.ts";
import type { DnatTarget, PrivateNetworkRules } from "../../../runtime/network/virtual_addresses.ts";
import type { NetworkMember } from "../../cluster/core/routing/network_plan.ts";
import type { AddressEntries } from "../../proxy/names/address_book.ts";
import { localClients, zoneKey } from "../../proxy/names/member_names.ts";
import type { DirectoryState } from "../../proxy/names/table.ts";
import { type Client, Zone } from "../../proxy/names/zone.ts";

/**
 * An immutable snapshot of the private networks that this node's containers belong to, with the virtual
 * addresses and the kernel rules.
 */
export class Directory {
  /**
   * The serializable state from which this snapshot of the private networks can be restored, including the
   * assigned virtual addresses.
   */
  readonly state: DirectoryState;
  readonly #networks = new Map<string, NetworkMember[]>();
  readonly #clients = new Map<string, Client & { zone: Zone }>();
  /** The DNS zones. Each key is the sorted, comma-separated names of the networks in the zone. */
  readonly #zones = new Map<string, Zone>();

  /**
   * Builds the DNS zones of the private networks. To save work, reuses each zone of `previous` whose members
   * have not changed. If `previous` is given, `addresses` must be the virtual addresses that it assigned.
   */
  constructor(
    { selfId, members, virtualNetwork, addresses }: DirectoryState = {
      selfId: "",
      members: [],
      addresses: [],
    },
    previous?: Directory,
  ) {
    const clients = localClients({ selfId, members });
    for (const network of clients.flatMap(({ member }) => member.networks)) this.#networks.set(network, []);
    for (const member of members) {
      for (const network of member.networks) this.#networks.get(network)?.push(member);
    }
    const earlier = new Map(addresses);
    const assigned = new Map<string, AddressEntries>();
    for (const [key, group] of Map.groupBy(clients, ({ member }) => zoneKey(member))) {
      const visible = new Set(group[0].member.networks.flatMap((network) => this.#networks.get(network)!));
      const old = previous && previous.#zones.get(key);
      const zone = old?.consistsOf(visible)
        ? old
        : new Zone(visible, { earlier: earlier.get(key), network: virtualNetwork });
      this.#zones.set(key, zone);
      assigned.set(key, zone.book.entries);
      for (const client of group) {
        if (client.address !== "") this.#clients.set(client.address, { ...client, zone });
      }
    }
    this.state = { selfId, members, virtualNetwork, addresses: [...assigned] };
  }

  /**
   * Returns the id of the local workload whose container has the given IP address, or undefined if there is
   * none.
   */
  idAt(container: string): string | undefined {
    return this.#clients.get(container)?.member.id;
  }

  /**
   * Returns the services, as "APP/SERVICE", for which a virtual address stands in this node's zones. Returns "/"
   * for a virtual address without an owner, and any other address unchanged.
   */
  ownersOf(address: string): string[] {
    if (!isInNetwork(address, this.state.virtualNetwork ?? DEFAULT_VIRTUAL_NETWORK)) return [address];
    const owners = [...this.#zones.values()].flatMap(({ book }) => book.slotAt(address)?.owner ?? []);
    return owners.length > 0 ? owners : ["/"];
  }

  /**
   * Returns the DNS zone of the local workloads that belong to exactly these private networks; undefined if
   * there are no such workloads.
   */
  zoneOf(networks: readonly string[]): Zone | undefined {
    return this.#zones.get(zoneKey({ networks }));
  }

  /**
   * Returns the firewall rules that implement the private networks on this node. They are sorted, so that the
   * same networks always give the same rules.
   */
  rules(): PrivateNetworkRules {
    const networks = [...this.#networks.keys()].sort().map((name) => {
      const copies = this.#networks.get(name)!.flatMap(({ copies }) => copies);
      return { members: [...new Set(copies.flatMap(({ address }) => address || []))].sort() };
    });
    const views = this.#views();
    const idle = new Set(this.state.addresses.flatMap(([, entries]) => entries.map(([address]) => address)));
    for (const { address } of views.flatMap(({ targets }) => targets)) idle.delete(address);
    return {
      networks: networks.filter(({ members }) => members.some((address) => this.#clients.has(address))),
      views,
      idle: [...idle].sort(),
    };
  }

  /**
   * Groups the DNAT targets, which map a virtual address to a container, by the set of local containers that
   * may connect to them. Each target is listed once, so a network that many applications share is not
   * repeated for every application.
   */
  #views(): PrivateNetworkRules["views"] {
    const groups = Map.groupBy(
      [...this.#clients.keys()].sort().map((address) => this.#clients.get(address)!),
      ({ member }) => `${zoneKey(member)} ${member.application} ${member.revision} ${member.role}`,
    ).values().toArray();
    const shared = new Map<string, { target: DnatTarget; indexes: number[] }>();
    for (const [index, [{ zone, member }]] of groups.entries()) {
      for (const target of zone.targets(member)) {
        const key = `${target.address} ${target.container}`;
        shared.getOrInsert(key, { target, indexes: [] }).indexes.push(index);
      }
    }
    const sorted = [...shared.keys()].sort().map((key) => shared.get(key)!);
    return Array.from(Map.groupBy(sorted, ({ indexes }) => indexes.join()).values(), (view) => ({
      containers: view[0].indexes.flatMap((index) => groups[index].map(({ address }) => address)),
      targets: view.map(({ target }) => target),
    }));
  }
}
