import { INTERFACE_PREFIX, TUNNEL_INTERFACE } from "./interface_names.ts";
import type { Subnet } from "./subnet.ts";
import { ADMIT_PRIVATE, type Chain, NOTE_REAL_HOST, setOf } from "./tables.ts";

/** The private networks that have members on this node. All addresses are IPv4. */
export interface PrivateNetworkRules {
  /** Real addresses of each network's members on all nodes. They reach each other with all IP protocols. */
  networks: readonly { members: readonly string[] }[];
  /**
   * Groups of this node's containers, by address, for which the virtual addresses lead to the same workloads. The first view that has
   * both the container and the virtual address counts.
   */
  views: readonly { containers: readonly string[]; targets: readonly DnatTarget[] }[];
  /** Virtual addresses that are in use, but lead nowhere now. All others without a target are left to real hosts. */
  idle?: readonly string[];
}

/** A virtual address, and the real address of the container behind it, on any node. */
export interface DnatTarget {
  address: string;
  container: string;
}

/**
 * Returns the nft chains that translate virtual addresses, and admit connections between the members of a network. The nodes of both
 * ends apply them.
 *
 * `interfaces` has the node's end of each local container's link, by the container's address. A local member counts only on that
 * interface, whose name is never used again, so the next container with its address inherits nothing.
 *
 * With `isPartial`, other chains have further networks, and only those can tell which addresses belong to real hosts.
 */
export function privateChains(
  { networks, views, idle = [] }: PrivateNetworkRules,
  { subnet, virtualNetwork, interfaces, isPartial }: {
    subnet: Subnet;
    virtualNetwork: string;
    interfaces: ReadonlyMap<string, string>;
    isPartial?: boolean;
  },
): Chain[] {
  const local = networks.flatMap(({ members }) => members).filter((address) => interfaces.has(address));
  const used = [...idle, ...views.flatMap(({ targets }) => targets.map(({ address }) => address))];
  const isUnused = used.length > 0 ? `ip daddr != ${setOf(used)} ` : "";
  const translate = (...rules: string[]) => ({
    name: "translate",
    hook: "type nat hook prerouting priority dstnat",
    rules: [
      "meta nfproto ipv6 accept",
      `ip daddr != ${virtualNetwork} accept`,
      ...isPartial ? [] : [`iifname "${INTERFACE_PREFIX}*" ${isUnused}${NOTE_REAL_HOST}`],
      ...rules,
    ],
  });
  if (local.length === 0) return [translate()];
  const veths = local.map((address) => `"${interfaces.get(address)}"`);
  const translations = views.filter(({ containers, targets }) => containers.length > 0 && targets.length > 0)
    .map(({ containers, targets }) => {
      const map = setOf(targets.map(({ address, container }) => `${address} : ${container}`));
      return `ip saddr ${setOf(containers)} dnat ip to ip daddr map ${map}`;
    });
  const admissions = networks.filter(({ members }) => members.length > 0)
    .map(({ members }) => `ip saddr ${setOf(members)} ip daddr ${setOf(members)} ${ADMIT_PRIVATE} accept`);
  return [translate(`iifname != ${setOf(veths)} accept`, ...translations), {
    name: "admit",
    hook: "type filter hook forward priority filter - 20",
    rules: [
      "ct state != new accept",
      `iifname != ${setOf([...veths, `"${TUNNEL_INTERFACE}"`])} accept`,
      `ip daddr ${subnet.cidr} oifname != ${setOf(veths)} accept`,
      ...admissions,
    ],
  }, {
    // The responses of a container to itself must pass the node, which translates their addresses back.
    name: "hairpin",
    hook: "type nat hook postrouting priority srcnat",
    rules: [`ip saddr . ip daddr ${setOf(local.map((address) => `${address} . ${address}`))} masquerade`],
  }];
}

/** Reports whether a virtual address may lead one of the remaining containers elsewhere than before. `before` is undefined if unknown. */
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
 * Returns filters for `conntrack -D` that select the flows of a listing whose virtual address leads elsewhere by now. They would stay with
 * the former workload for as long as their client keeps sending. Of TCP, these are only the attempts to connect.
 */
export function misdirectedFlows(listing: string, rules: PrivateNetworkRules): string[][] {
  const destination = destinations(rules), filters = new Set<string>();
  const flows = listing.matchAll(/^(udp|icmp|tcp(?=.* SYN_SENT )) .*? src=(\S+) dst=(\S+) .* src=(\S+)/gm);
  for (const [, protocol, client, address, container] of flows) {
    if (destination(client, address) === container) continue;
    const state = protocol === "tcp" ? " --state SYN_SENT" : "";
    filters.add(`-s ${client} -d ${address} --reply-src ${container} -p ${protocol}${state}`);
  }
  return Array.from(filters, (filter) => filter.split(" "));
}

/** Returns a function that finds the real address to which a virtual one leads a container. */
function destinations(
  { views }: PrivateNetworkRules,
): (client: string, address: string) => string | undefined {
  const maps = views.map(({ containers, targets }) => ({
    clients: new Set(containers),
    targets: new Map(targets.map(({ address, container }) => [address, container])),
  }));
  return (client, address) =>
    maps.find(({ clients, targets }) => clients.has(client) && targets.has(address))?.targets.get(address);
}
