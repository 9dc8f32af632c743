import { type NameRecords, reversedAddress } from "../dns/message.ts";
import type { NetworkMember } from "./member.ts";
import type { DirectoryState } from "./table.ts";
import { type Client, Zone } from "./zone.ts";

/**
 * The DNS names in the private networks of this node's containers. Each zone is built lazily at the first
 * query, so updates are cheap.
 */
export class MemberNames {
  readonly #clients: ReadonlyMap<string, Client>;
  readonly #zones = new Map<string, Zone>();
  #virtual?: ReadonlySet<string>;

  constructor(private readonly state: DirectoryState) {
    this.#clients = new Map(localClients(state).map((client) => [client.address, client]));
  }

  /**
   * Returns the id of the local workload whose container has the given IP address, or undefined if there is
   * none.
   */
  idAt(container: string): string | undefined {
    return this.#clients.get(container)?.member.id;
  }

  /** Reports whether an address is a virtual address that a local container may have resolved. */
  isVirtual(address: string): boolean {
    this.#virtual ??= new Set(this.state.addresses.flatMap(([, entries]) => entries.map(([each]) => each)));
    return this.#virtual.has(address);
  }

  /**
   * Resolves a lower-case name for the local container with the IP address `container`. Returns undefined if
   * the name does not exist in the container's networks.
   */
  resolve(container: string, name: string): NameRecords | undefined {
    const client = this.#clients.get(container);
    const reversed = reversedAddress(name);
    if (client === undefined) return undefined;
    const zone = this.#zoneOf(client.member);
    const data = reversed === undefined ? zone.addresses(client, name) : zone.names(reversed);
    return data && { type: reversed === undefined ? "A" : "PTR", data };
  }

  #zoneOf(member: NetworkMember): Zone {
    const key = zoneKey(member);
    if (!this.#zones.has(key)) {
      const { members, addresses, virtualNetwork: network } = this.state;
      const visible = members.filter(({ networks }) =>
        networks.some((each) => member.networks.includes(each))
      );
      this.#zones.set(key, new Zone(new Set(visible), { earlier: new Map(addresses).get(key), network }));
    }
    return this.#zones.get(key)!;
  }
}

/**
 * Returns this node's containers of the workloads that belong to private networks. A container that is not
 * running may have an empty address.
 */
export function localClients({ selfId, members }: Pick<DirectoryState, "selfId" | "members">): Client[] {
  return members.flatMap((member) =>
    member.copies.filter(({ nodeId }) => nodeId === selfId).map(({ address }) => ({ member, address }))
  );
}

/**
 * Returns the key of the DNS zone that a workload sees. Workloads with the same set of private networks share
 * a zone.
 */
export function zoneKey({ networks }: Pick<NetworkMember, "networks">): string {
  return networks.toSorted().join();
}
