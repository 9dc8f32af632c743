import { isIPv6 } from "node:net";
import { reasonOf } from "../../runtime/lib/errors.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { SharedRuns } from "../../runtime/lib/shared_runs.ts";
import { networkOf } from "../../runtime/network/egress/cluster_networks.ts";
import type { ContainerNetworks } from "../../runtime/network/mod.ts";
import { isPrivateAddress } from "../../runtime/network/private_address.ts";
import type { EnrolledNodes } from "../cluster/members/enrolled_nodes.ts";
import type { StoredRecord } from "../cluster/records/core/record.ts";
import type { Records } from "../cluster/records/records.ts";

/** Prefix of the records in which nodes list their public networks, separated by spaces. The node's id follows. */
const PREFIX = "public-networks/";
/** Maximum number of public networks of one node that the others close. Further ones stay open there. */
export const MAX_PUBLIC_NETWORKS = 256;
/** Prefix length of an IPv6 link (RFC 4291). DHCPv6 assigns single addresses in it. */
const IPV6_LINK_BITS = 64;

export interface PublicNetworksOptions {
  nodeId: string;
  /** Returns this node's IP addresses, those of its interfaces with their prefix lengths. */
  addresses: () => readonly string[];
  networks: Pick<ContainerNetworks, "setClusterNetworks">;
  records: Pick<Records, "get" | "list" | "put" | "remove" | "listen">;
  enrolled: Pick<EnrolledNodes, "isMember" | "listen">;
  log: Log;
}

/**
 * Tells the firewall the public networks of all members, which are closed to `internet-only` workloads like private ones. They are
 * records, so that they are known before gossip, and while their node is down. A node without a public address writes none.
 */
export class PublicNetworks implements AsyncDisposable {
  readonly #options: PublicNetworksOptions;
  readonly #stack = new DisposableStack();
  readonly #runs = new SharedRuns(() => this.#update());
  #own: readonly string[];
  #mayWrite = false;

  constructor(options: PublicNetworksOptions) {
    this.#options = options;
    this.#own = publicNetworks(options.addresses());
    this.#stack.defer(options.records.listen(PREFIX, () => this.#changed()));
    this.#stack.defer(options.enrolled.listen(() => this.#changed()));
    this.#changed();
  }

  /** Reads this node's addresses again, and publishes them. The first call must follow the join, before which nobody would hear it. */
  addressesChanged(): void {
    this.#own = publicNetworks(this.#options.addresses());
    this.#mayWrite = true;
    this.#changed();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stack.dispose();
    await this.#runs.settled();
  }

  #changed(): void {
    this.#runs.run().catch((error) =>
      this.#options.log.warn("cannot update the public networks of the cluster", { reason: reasonOf(error) })
    );
  }

  async #update(): Promise<void> {
    if (this.#stack.disposed) return;
    const { nodeId, networks, records, enrolled } = this.#options, own = this.#own;
    const others = records.list(PREFIX).filter(({ key }) => {
      const id = key.slice(PREFIX.length);
      return id !== nodeId && enrolled.isMember(id);
    });
    const key = PREFIX + nodeId, text = own.slice(0, MAX_PUBLIC_NETWORKS).join(" ");
    const isStale = this.#mayWrite && networksIn(records.get(key)).join(" ") !== text;
    await Promise.all([
      networks.setClusterNetworks([...own, ...others.flatMap(networksIn)]),
      isStale && (text === "" ? records.remove(key) : records.put(key, new TextEncoder().encode(text))),
    ]);
  }
}

/** Returns the networks of those addresses that are public, canonical and sorted. An IPv6 address stands at least for its link. */
export function publicNetworks(addresses: readonly string[]): string[] {
  const networks = addresses.flatMap((text) => {
    const [address, length] = text.split("/");
    if (networkOf(text) === undefined || isPrivateAddress(address)) return [];
    return networkOf(
      isIPv6(address) ? `${address}/${Math.min(Number(length ?? 128), IPV6_LINK_BITS)}` : text,
    )!;
  });
  return [...new Set(networks)].sort();
}

/** Returns the networks in a record, without malformed ones. */
function networksIn(record: StoredRecord | undefined): string[] {
  const words = new TextDecoder().decode(record?.value).split(" ", MAX_PUBLIC_NETWORKS);
  return words.flatMap((word) => networkOf(word) ?? []);
}
