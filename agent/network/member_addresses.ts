import { isIPv6 } from "node:net";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { isLoopback } from "../../runtime/lib/hosts.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { SharedRuns } from "../../runtime/lib/shared_runs.ts";
import { networkOf } from "../../runtime/network/egress/cluster_networks.ts";
import { IPV6_NETWORK } from "../../runtime/network/ipv6/addresses.ts";
import type { ContainerNetworks } from "../../runtime/network/mod.ts";
import { isPrivateAddress } from "../../runtime/network/private_address.ts";
import type { EnrolledNodes } from "../cluster/members/enrolled_nodes.ts";
import type { StoredRecord } from "../cluster/records/core/record.ts";
import type { Records } from "../cluster/records/records.ts";
import type { Subnets } from "../cluster/subnets/mod.ts";
import type { Proxy } from "../proxy/types.ts";

/**
 * Prefix of the records in which nodes list their addresses, with optional prefix lengths and separated by spaces. The node's id follows.
 */
const PREFIX = "node-addresses/";
/** Maximum number of addresses of one node that the others know. Public ones come first. */
export const MAX_MEMBER_ADDRESSES = 256;
/** Prefix length of an IPv6 link (RFC 4291). DHCPv6 assigns single addresses in it. */
const IPV6_LINK_BITS = 64;

export interface MemberAddressesOptions {
  nodeId: string;
  /** Returns this node's IP addresses, those of its interfaces with their prefix lengths. */
  addresses: () => readonly string[];
  networks: Pick<ContainerNetworks, "setClusterNetworks">;
  proxy: Pick<Proxy, "setClusterAddresses">;
  subnets: Pick<Subnets, "pool" | "allOf" | "listen">;
  records: Pick<Records, "get" | "list" | "put" | "remove" | "listen">;
  enrolled: Pick<EnrolledNodes, "isMember" | "listen">;
  log: Log;
}

/**
 * Shares the addresses of all members. The firewall closes their public networks to `internet-only` workloads like private ones, and the
 * proxy's allow lists take a node's address for its workloads. They are records, so that they are known before gossip, and while their
 * node's agent is away.
 */
export class MemberAddresses implements AsyncDisposable {
  readonly #options: MemberAddressesOptions;
  readonly #stack = new DisposableStack();
  readonly #runs = new SharedRuns(() => this.#update());
  /** Each change of a member reads the records of all, so each is parsed only once. */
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

  /** Reads this node's addresses again, and publishes them. The first call must follow the join, before which nobody would hear it. */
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
    this.#runs.run().catch((error) =>
      this.#options.log.warn("cannot update the addresses of the members", { reason: reasonOf(error) })
    );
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
    const key = PREFIX + nodeId;
    const text = own.slice(0, MAX_MEMBER_ADDRESSES).join(" ");
    const isStale = this.#mayWrite && addressesIn(records.get(key)).join(" ") !== text;
    await Promise.all([
      networks.setClusterNetworks(all.flatMap((each) => each.publicNetworks)),
      proxy.setClusterAddresses({
        own: own.filter((each) => each.includes("/")).map(withoutLength),
        nodes,
        pools: [pool, IPV6_NETWORK],
      }),
      isStale && (text === "" ? records.remove(key) : records.put(key, new TextEncoder().encode(text))),
    ]);
  }

  #parse(record: StoredRecord): ParsedAddresses {
    if (!this.#parsed.has(record)) this.#parsed.set(record, parseAddresses(addressesIn(record)));
    return this.#parsed.get(record)!;
  }
}

/** A node's addresses without prefix lengths, and their {@linkcode publicNetworks}. */
interface ParsedAddresses {
  addresses: readonly string[];
  publicNetworks: readonly string[];
}

function parseAddresses(texts: readonly string[]): ParsedAddresses {
  return { addresses: texts.map(withoutLength), publicNetworks: publicNetworks(texts) };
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

/** Returns the addresses that mean something to other nodes, sorted with the public ones first. */
function sharedAddresses(addresses: readonly string[]): string[] {
  const rank = (text: string) => Number(isPrivateAddress(withoutLength(text)));
  return [...new Set(addresses)]
    .filter((text) =>
      networkOf(text) !== undefined && !isLoopback(withoutLength(text)) && !/^fe80:/i.test(text)
    )
    .sort().sort((a, b) => rank(a) - rank(b));
}

/** Returns the addresses in a record, without malformed ones. */
function addressesIn(record: StoredRecord | undefined): string[] {
  const words = new TextDecoder().decode(record?.value).split(" ", MAX_MEMBER_ADDRESSES);
  return words.filter((word) => networkOf(word) !== undefined);
}

function withoutLength(address: string): string {
  return address.split("/")[0];
}
