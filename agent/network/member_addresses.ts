import { isIPv4, isIPv6 } from "node:net";
import { isLoopback } from "../../runtime/lib/hosts.ts";
import { type Log, onFailure } from "../../runtime/lib/log.ts";
import { SharedRuns } from "../../runtime/lib/shared_runs.ts";
import { networkOf } from "../../runtime/network/egress/cluster_networks.ts";
import type { HostNetwork } from "../../runtime/network/host_network.ts";
import { IPV6_NETWORK } from "../../runtime/network/ipv6/addresses.ts";
import { isPrivateAddress } from "../../runtime/access/private_address.ts";
import type { EnrolledNodes } from "../cluster/members/enrolled_nodes.ts";
import type { RecordKey } from "../cluster/records/core/kinds.ts";
import type { StoredRecord } from "../cluster/records/core/record.ts";
import type { Records } from "../cluster/records/records.ts";
import type { Subnets } from "../cluster/subnets/mod.ts";
import type { Proxy } from "../proxy/types.ts";

/**
 * Key prefix of the records in which nodes list their IP addresses, followed by the node id. The value is a
 * space-separated list of addresses with optional prefix lengths.
 */
const PREFIX = "node-addresses/";
/** Maximum number of addresses that one node shares with the cluster. Public addresses take precedence. */
export const MAX_MEMBER_ADDRESSES = 256;
/** Prefix length of an IPv6 link (RFC 4291). DHCPv6 assigns single addresses in it. */
const IPV6_LINK_BITS = 64;

export interface MemberAddressesOptions {
  nodeId: string;
  /** Returns this node's IP addresses. Interface addresses include the prefix length. */
  addresses: () => readonly string[];
  networks: Pick<HostNetwork, "setClusterNetworks">;
  proxy: Pick<Proxy, "setClusterAddresses">;
  subnets: Pick<Subnets, "pool" | "allOf" | "listen">;
  records: Pick<Records, "get" | "list" | "put" | "remove" | "listen">;
  enrolled: Pick<EnrolledNodes, "isMember" | "listen">;
  log: Log;
}

/**
 * Shares the IP addresses of all members across the cluster. The firewall blocks `internet-only` workloads
 * from the members' public networks, just as from private networks. The proxy's allow lists treat a node's
 * address as standing for the node's workloads.
 *
 * The addresses are stored as records, so they are known before gossip starts and while a node's agent is
 * down.
 */
export class MemberAddresses implements AsyncDisposable {
  readonly #options: MemberAddressesOptions;
  readonly #stack = new DisposableStack();
  readonly #runs = new SharedRuns(() => this.#update());
  /** Cache of parsed records, because a change of any member rereads the records of all members. */
  readonly #parsed = new WeakMap<StoredRecord, ParsedAddresses>();
  #own: readonly string[];
  #mayWrite = false;

  constructor(options: MemberAddressesOptions) {
    this.#options = options;
    this.#own = sharedAddresses(options.addresses());
    this.#stack.defer(options.records.listen(PREFIX, () => this.#changed()));
    this.#stack.defer(options.enrolled.listen(() => this.#changed()));
    this.#stack.defer(options.subnets.listen(() => this.#changed()));
    this.#changed();
  }

  /**
   * Reads this node's addresses again, and publishes them. The first call must come after the node has joined
   * the cluster, because no other node would receive the record earlier.
   */
  addressesChanged(): void {
    this.#own = sharedAddresses(this.#options.addresses());
    this.#mayWrite = true;
    this.#changed();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stack.dispose();
    await this.#runs.settled();
  }

  #changed(): void {
    this.#runs.run().catch(onFailure(this.#options.log).warn("cannot update the addresses of the members"));
  }

  async #update(): Promise<void> {
    if (this.#stack.disposed) return;
    const { nodeId, networks, proxy, subnets, records, enrolled } = this.#options;
    const own = this.#own;
    const others = records.list(PREFIX).flatMap((record) => {
      const id = record.key.slice(PREFIX.length);
      return id !== nodeId && enrolled.isMember(id) ? { id, ...this.#parse(record) } : [];
    });
    const all = [{ id: nodeId, ...parseAddresses(own) }, ...others];
    const { pool } = subnets;
    const nodes = all.map(({ id, addresses }) => {
      const known = subnets.allOf(id);
      return { addresses, subnets: known.length > 0 ? known : [pool] };
    });
    const key: RecordKey = `${PREFIX}${nodeId}`;
    const text = own.slice(0, MAX_MEMBER_ADDRESSES).join(" ");
    const isStale = this.#mayWrite && addressesIn(records.get(key)).join(" ") !== text;
    const publicAddresses = new Set(all.flatMap(({ addresses }) => addresses)).values()
      .filter((address) => isIPv4(address) && !isPrivateAddress(address)).toArray();
    await Promise.all([
      networks.setClusterNetworks(all.flatMap((each) => each.publicNetworks), publicAddresses),
      proxy.setClusterAddresses({
        own: own.filter((each) => each.includes("/")).map(withoutLength),
        nodes,
        pools: [pool, IPV6_NETWORK],
      }),
      isStale && (text === "" ? records.remove(key) : records.put(key, new TextEncoder().encode(text))),
    ]);
  }

  #parse(record: StoredRecord): ParsedAddresses {
    return this.#parsed.getOrInsertComputed(record, () => parseAddresses(addressesIn(record)));
  }
}

/**
 * A node's addresses without prefix lengths, and the result of {@linkcode publicNetworks} for these
 * addresses.
 */
interface ParsedAddresses {
  addresses: readonly string[];
  publicNetworks: readonly string[];
}

function parseAddresses(texts: readonly string[]): ParsedAddresses {
  return { addresses: texts.map(withoutLength), publicNetworks: publicNetworks(texts) };
}

/**
 * Returns the networks that contain the public addresses among `addresses`, in canonical form and sorted. The
 * network of an IPv6 address is at least a /64.
 */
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

/**
 * Returns the addresses that are meaningful to other nodes (not loopback or link-local), with public
 * addresses first.
 */
function sharedAddresses(addresses: readonly string[]): string[] {
  const rank = (text: string) => Number(isPrivateAddress(withoutLength(text)));
  return [...new Set(addresses)]
    .filter((text) =>
      networkOf(text) !== undefined && !isLoopback(withoutLength(text)) && !/^fe80:/i.test(text)
    )
    .sort().sort((a, b) => rank(a) - rank(b));
}

/** Returns the IP addresses that a member has published, public addresses first. */
export function addressesOfMember(records: Pick<Records, "get">, nodeId: string): string[] {
  return addressesIn(records.get(PREFIX + nodeId)).map(withoutLength);
}

/** Returns the valid IP addresses in a member's address record, which lists them separated by spaces. */
function addressesIn(record: StoredRecord | undefined): string[] {
  const words = new TextDecoder().decode(record?.value).split(" ", MAX_MEMBER_ADDRESSES);
  return words.filter((word) => networkOf(word) !== undefined);
}

function withoutLength(address: string): string {
  return address.split("/")[0];
}
