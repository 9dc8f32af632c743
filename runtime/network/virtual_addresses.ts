import { AddressGroups } from "./changes/address_groups.ts";
import { INTERFACE_PREFIX, TUNNEL_INTERFACE } from "./interface_names.ts";
import type { Wait } from "./sleep/switch_gates.ts";
import { nftNetworks, type Subnet } from "./subnet.ts";
import { ADMIT_PRIVATE, type Chain, NOTE_REAL_HOST } from "./tables.ts";

/** The private networks that have members on this node. All addresses are IPv4. */
export interface PrivateNetworkRules {
  /**
   * The real addresses of each network's members, on all nodes. Members can reach each other with all IP
   * protocols.
   */
  networks: readonly { members: readonly string[] }[];
  /**
   * Where the services' virtual addresses lead, for different groups of this node's containers. Each view
   * lists the addresses of some containers, and the real target of each virtual address as these containers
   * see it. If several views contain both a container and a virtual address, the first view applies.
   */
  views: readonly { containers: readonly string[]; targets: readonly DnatTarget[] }[];
  /**
   * Virtual addresses that belong to a service, but currently lead to no container. Any other address in the
   * virtual network that has no target is assumed to belong to a real machine.
   */
  idle?: readonly string[];
  waits?: readonly Wait[];
}

/** A virtual address, and the real address of the container behind it, on any node. */
export interface DnatTarget {
  address: string;
  container: string;
}

/** What {@linkcode PrivateChains} needs to know about the node. */
export interface PrivateChainsOptions {
  subnet: Subnet;
  virtualNetwork: string;
  /**
   * The name of the host's end of each local container's veth pair, by the container's address. A local
   * member of a private network is recognized only on that interface. Interface names are never reused, so
   * the next container with the same address inherits no access.
   */
  interfaces: ReadonlyMap<string, string>;
  /**
   * Whether the nft chains being built cover only some of the node's private networks. If so, an address that
   * they do not know may be a service's virtual address in one of the other networks, and must not be treated
   * as the address of a real machine.
   */
  isPartial?: boolean;
}

/**
 * Builds the nft chains that translate virtual addresses, and admit connections between the members of a
 * network. The nodes at both ends of a connection apply them. All addresses are in sets, so that a change of
 * a workload changes only that workload's elements.
 */
export class PrivateChains {
  readonly #networks = new AddressGroups("networks");
  readonly #views = new AddressGroups("views");

  /** Returns the nft chains that implement the given private networks. */
  of(rules: PrivateNetworkRules, options: PrivateChainsOptions): Chain[] {
    const { subnet, interfaces } = options;
    const local = rules.networks.flatMap(({ members }) => members).filter((address) =>
      interfaces.has(address)
    );
    if (local.length === 0) return [translatingChain(rules, options)];
    const { sets, levels } = this.#networks.lookup(
      rules.networks.map(({ members }) => ({ sources: members, destinations: members })),
    );
    const veths = local.map((address) => `"${interfaces.get(address)}"`);
    return [translatingChain(rules, { ...options, translations: this.#translations(rules) }), {
      name: "admit",
      hook: "type filter hook forward priority filter - 20",
      sets: [{ name: "veths", type: "iifname", elements: veths }, ...sets],
      rules: [
        "ct state != new accept",
        `iifname != @veths iifname != "${TUNNEL_INTERFACE}" accept`,
        `ip daddr ${nftNetworks(subnet)} oifname != @veths accept`,
        ...levels.map(({ match }) => `${match} ${ADMIT_PRIVATE} accept`),
      ],
    }, {
      // Masquerade a container's connections to itself, so that the responses pass the node, which translates
      // their addresses back.
      name: "hairpin",
      hook: "type nat hook postrouting priority srcnat",
      sets: [{
        name: "selves",
        type: "ip saddr . ip daddr",
        elements: local.map((each) => `${each} . ${each}`),
      }],
      rules: ["ip saddr . ip daddr @selves masquerade"],
    }];
  }

  #translations({ views }: PrivateNetworkRules): Translations {
    const maps = views.map(({ targets }) =>
      new Map(targets.map(({ address, container }) => [address, container]))
    );
    const { sets, levels } = this.#views.lookup(
      views.map(({ containers }, index) => ({ sources: containers, destinations: [...maps[index].keys()] })),
    );
    const targets = levels.map(({ groups }, level) => ({
      name: `targets_${level}`,
      type: "ip daddr : ip daddr",
      elements: Array.from(groups, ([address, index]) => `${address} : ${maps[index].get(address)}`),
    }));
    return {
      sets: [...sets, ...targets],
      rules: [
        "iifname != @veths accept",
        ...levels.map(({ match }, level) => `${match} dnat ip to ip daddr map @${targets[level].name}`),
      ],
    };
  }
}

type Translations = Required<Pick<Chain, "rules" | "sets">>;

function translatingChain(
  { views, idle = [] }: PrivateNetworkRules,
  { virtualNetwork, isPartial, translations }: PrivateChainsOptions & { translations?: Translations },
): Chain {
  const used = [...idle, ...views.flatMap(({ targets }) => targets.map(({ address }) => address))];
  return {
    name: "translate",
    hook: "type nat hook prerouting priority dstnat",
    sets: [{ name: "used", type: "ip daddr", elements: used }, ...translations?.sets ?? []],
    rules: [
      "meta nfproto ipv6 accept",
      `ip daddr != ${virtualNetwork} accept`,
      ...isPartial ? [] : [`iifname "${INTERFACE_PREFIX}*" ip daddr != @used ${NOTE_REAL_HOST}`],
      ...translations?.rules ?? [],
    ],
  };
}

/**
 * Returns whether, for any container that still exists, a virtual address may now lead to a different target.
 * `before` is undefined if the previous rules are unknown.
 */
export function mayRedirect(before: PrivateNetworkRules | undefined, after: PrivateNetworkRules): boolean {
  if (before === undefined) return after.views.length > 0;
  const destination = destinations(after);
  const remaining = new Set(after.views.flatMap(({ containers }) => containers));
  return before.views.some(({ containers, targets }) =>
    containers.some((client) =>
      remaining.has(client) &&
      targets.some(({ address, container }) => destination(client, address) !== container)
    )
  );
}

/**
 * Returns filters for `conntrack -D` that select the listed flows whose virtual address now has a different
 * target. Such flows would stay with the previous workload for as long as the client keeps sending. For TCP,
 * only connection attempts are selected.
 */
export function misdirectedFlows(listing: string, rules: PrivateNetworkRules): string[][] {
  const destination = destinations(rules);
  const filters = new Set<string>();
  const flows = listing.matchAll(/^(udp|icmp|tcp(?=.* SYN_SENT )) .*? src=(\S+) dst=(\S+) .* src=(\S+)/gm);
  for (const [, protocol, client, address, container] of flows) {
    if (destination(client, address) === container) continue;
    const state = protocol === "tcp" ? " --state SYN_SENT" : "";
    filters.add(`-s ${client} -d ${address} --reply-src ${container} -p ${protocol}${state}`);
  }
  return Array.from(filters, (filter) => filter.split(" "));
}

/** Returns a function that resolves a virtual address to a real address, as seen from a client container. */
function destinations(
  { views }: PrivateNetworkRules,
): (client: string, address: string) => string | undefined {
  const targets = views.flatMap(({ containers, targets }) => {
    const clients = new Set(containers);
    return targets.map(({ address, container }) => ({ address, container, clients }));
  });
  const byAddress = Map.groupBy(targets, ({ address }) => address);
  return (client, address) => byAddress.get(address)?.find(({ clients }) => clients.has(client))?.container;
}
