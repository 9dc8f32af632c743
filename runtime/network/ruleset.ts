import { isIPv4, isIPv6 } from "node:net";
import { formatAddress, parseAddress } from "../lib/ip_address.ts";
import type { VethLink } from "./cni.ts";
import {
  connectionElements,
  connectionLimitBlocks,
  type LimitedContainer,
  parseConnectionElements,
} from "./connection_limits.ts";
import { DOCKER_RESOLVER } from "./docker_resolver.ts";
import { clusterNetworkSets, networkOf, setElements } from "./egress/cluster_networks.ts";
import { containmentChains, containmentRules } from "./egress/containment.ts";
import { internetOnlyChain } from "./egress/internet_only.ts";
import { nameServerChains } from "./egress/name_server.ts";
import { addressesOf, type Answer, domainChains } from "./egress/opened_addresses.ts";
import { INTERFACE_PREFIX, TUNNEL_INTERFACE } from "./interface_names.ts";
import { ipv6Of, isNat64, NAT64_NETWORK, nat64Of } from "./ipv6/addresses.ts";
import { ipv6Chains, NEIGHBOR_DISCOVERY } from "./ipv6/isolation.ts";
import { QUERY_LIMIT_BLOCKS } from "./egress/packet_rates.ts";
import { METADATA_NETWORKS, SNAT_ADDRESS } from "../access/private_address.ts";
import { PROBE_MARK } from "./resets.ts";
import { type Routed, routingChain } from "./routing.ts";
import {
  type ClaimRules,
  type EgressRule,
  formatPorts,
  type NetworkRules,
  type PortRange,
} from "../contract/network_rules.ts";
import { DEFAULT_VIRTUAL_NETWORK, nftNetworks, type Subnet } from "./subnet.ts";
import { IS_ADMITTED, IS_PRIVATE, MAY_BE_VIRTUAL, OPEN_PORT_MARK } from "./tables.ts";
import { PROXY_USER } from "../lib/processes.ts";

/** A container's entry in the nft table. */
export interface IsolatedContainer extends VethLink, LimitedContainer {
  /** Network rules that restrict the container's connections. If absent, there are no restrictions. */
  rules?: NetworkRules;
  /** The addresses that the domains in `rules` have opened. */
  opened?: readonly Answer[];
}

/** The part of a container's entry that determines its chains. */
type RuledContainer = Pick<IsolatedContainer, "address" | "rules" | "opened">;

/** The ports and networks that all containers of this node may or may not reach. */
export interface HostAccess {
  /** TCP ports of this host that are open to containers: the ports of the proxy. */
  openPorts: readonly number[];
  /** TCP and UDP ports of this host that root has opened to containers through the allowlist. */
  allowedPorts?: readonly number[];
  /** TCP and UDP ports that containers cannot reach on any machine: the ports for communication between nodes. */
  closedPorts: readonly number[];
  /** TCP ports that containers can reach neither on this host, even if allowed, nor at `nodeAddresses`. */
  nodePorts?: readonly number[];
  /** IP addresses of the cluster's nodes, without zones. */
  nodeAddresses?: readonly string[];
  /**
   * The cluster's public networks, which internet-only containers cannot reach; see
   * egress/cluster_networks.ts. Defaults to all addresses.
   */
  clusterNetworks?: readonly string[];
  /** The nodes' public IPv4 addresses, at which contained containers reach the TCP ports `publicPorts`. */
  publicAddresses?: readonly string[];
  publicPorts?: readonly number[];
}

/** Default port settings: no port of this host is open to containers, and no port of other machines is closed to them. */
export const NO_ACCESS: HostAccess = { openPorts: [], closedPorts: [] };

/**
 * An IP version. `suffix` is appended to the names of its nft sets and maps, and `addressOf` converts a
 * container's IPv4 address to this version.
 */
interface Family {
  suffix: string;
  addressOf: (address: string) => string;
}

const IPV4: Family = { suffix: "", addressOf: (address) => address };
const IPV6: Family = { suffix: "6", addressOf: ipv6Of };
const FAMILIES = [IPV4, IPV6];

/** Returns the name of the nft table for a subnet. Agents with different subnets on one machine use separate tables. */
export function tableName(subnet: Subnet): string {
  return `hypercore_${subnet.cidr.replace(/[./]/g, "_")}`;
}

export interface RulesetOptions {
  subnet: Subnet;
  /** Network of the virtual addresses at which workloads reach services, as an IPv4 CIDR. */
  virtualNetwork?: string;
  containers: readonly IsolatedContainer[];
  access?: HostAccess;
  /**
   * The interfaces whose packets this machine would route for other machines even without the agent, or
   * "all". Forwarding stays allowed for them. If absent, there are no such interfaces.
   */
  routed?: Routed;
  /**
   * Host addresses at which containers can reach the proxy. If absent, or if one is `::` or `0.0.0.0`, they can reach it at all
   * addresses.
   */
  proxyHosts?: readonly string[];
}

/**
 * Returns an nft script that atomically replaces the whole table.
 *
 * - Other software is not affected: the rules match only packets from or to the containers' interfaces (`veths`), packets from other
 *   networks to the gateway address or with a container's address, and packets that would not be routed without the agent.
 * - A forwarded connection reaches a container or the tunnel only if another table has admitted it (tables.ts).
 * - Of the machine's own programs only those of root, such as the agent, reach containers. Others only answer from the allowed ports.
 * - Packets from containers are filtered before address translation. Otherwise, connections to published ports of other programs
 *   would bypass the rules.
 * - Packets of an established connection bypass the rules only if they are responses, masqueraded or marked. The rules therefore
 *   also apply to connections that a container opened while the table was missing.
 * - The maximum segment size that a container offers is reduced to fit the host's uplink, whose MTU is smaller in VPNs and some clouds.
 *   Otherwise, connections would hang if a firewall drops the ICMP messages of path MTU discovery.
 * - A container sends ICMP errors only about its own connections.
 * - A TCP connection that is not tracked is reset, since its other end is gone (resets.ts).
 * - The table has the rules for IPv6 even while containers have none, so that they are in place when the machine gets it.
 * - A connection for which the machine has no route is reset, so that the client tries the other IP version at once. The kernel's own
 *   ICMP errors are limited to one per second.
 * - Chains of the type `nat` see only the first packet of a connection, and none that another one has translated.
 * - Queries to the gateway are translated to that same address, so that Docker cannot send them to a container that publishes port 53.
 * - Only the translation of virtual addresses finds that a connection is to a real host in their network. It is then filtered again.
 * - Sets are declared with `typeof`, so that nft 1.0 and 1.1 can read each other's sets.
 */
export function ruleset(options: RulesetOptions): string {
  const { subnet, proxyHosts, containers, access = NO_ACCESS, routed = [] } = options;
  const { virtualNetwork = DEFAULT_VIRTUAL_NETWORK } = options;
  const table = `inet ${tableName(subnet)}`;
  const own = nftNetworks(subnet);
  const toDns = `ip daddr { ${subnet.gateway}, ${DOCKER_RESOLVER} } meta l4proto { tcp, udp } th dport 53`;
  const toVirtual = `ip daddr ${virtualNetwork} ${MAY_BE_VIRTUAL}`;
  const toProxy = `${hostCondition(proxyHosts)}fib daddr type local tcp dport @open_ports`;
  const tunnel = `"${TUNNEL_INTERFACE}"`;
  const ours = `"${INTERFACE_PREFIX}*"`;
  // The forward hook admits only the members of the container's private networks among these destinations.
  const toMembers = [
    `ip daddr ${own} ip daddr != ${subnet.gateway}`,
    `${toVirtual} fib daddr type != local`,
    `fib daddr oifname ${tunnel}`,
  ];
  return `table ${table}
delete table ${table}
table ${table} {
${setBlocks(containers, access)}${chainBlocks(containers)}${
  connectionLimitBlocks(containers)
}${QUERY_LIMIT_BLOCKS}  chain metadata {
    meta l4proto { tcp, udp } th dport 53 return
    drop
  }
  chain rejected {
    meta l4proto tcp reject with tcp reset
    reject
  }
  chain internal {
    ${toDns} return
    ${toMembers.map((condition) => `${condition} return`).join("\n    ")}
    goto rejected
  }
${
  internetOnlyChain({
    toDns,
    toWorkloads: [`ip daddr ${own}`, `ip daddr ${virtualNetwork}`],
  })
}${containmentChains(subnet.gateway, toMembers)}${domainChains(toDns)}  chain by_policy {
    ip saddr vmap @egress
    ip6 saddr vmap @egress6
    accept
  }
  chain prerouting {
    type filter hook prerouting priority mangle; policy accept;
    iifname ${tunnel} goto from_tunnel
    iifname @veths goto from_containers
    iifname "lo" accept
    ${IS_PRIVATE} drop
    ${toDns} drop
    ip daddr ${SNAT_ADDRESS} drop
    ip daddr ${subnet.gateway} meta l4proto udp drop
  }
  chain from_containers {
    meta nfproto ipv6 goto from_containers6
    iifname . ip saddr != @sources drop
    ct state established ${IS_ADMITTED} accept
    ${toDns} jump name_queries
    ct state related iifname . ct original ip saddr != @sources iifname . ct reply ip saddr != @sources drop
    ct state invalid meta l4proto icmp drop
    ct state established,related ct direction reply accept
    ct state established ct status snat accept
    ct state established ct mark ${OPEN_PORT_MARK} accept
    ip daddr ${SNAT_ADDRESS} goto rejected
    ct state new jump new_connections
    ${toVirtual} goto by_policy
    goto to_real_addresses
  }
  chain to_real_addresses {
    ${IS_ADMITTED} goto by_policy
    ${toProxy} ct mark set ${OPEN_PORT_MARK} goto by_policy
    ${toDns} ct timeout set "queries" goto by_policy
    tcp dport @node_ports fib daddr type local drop
    meta l4proto { tcp, udp } th dport @allowed_ports fib daddr type local goto by_policy
    fib daddr type != unicast drop
    ip daddr ${own} goto by_policy
    fib daddr oifname ${tunnel} goto by_policy
    ip daddr { ${METADATA_NETWORKS.ipv4.join(", ")} } jump metadata
    meta l4proto { tcp, udp } th dport @closed_ports drop
    tcp dport @node_ports ip daddr @node_addresses drop
    ct state related accept
    goto by_policy
  }
${ipv6Chains(proxyHosts)}  chain from_tunnel {
    ct state established,related ct direction reply accept
    meta nfproto ipv6 drop
    ip saddr ${own} drop
    ip daddr != ${own} drop
    ip daddr != ${subnet.gateway} accept
    icmp type echo-request accept
    drop
  }
  chain docker_resolver {
    type nat hook prerouting priority dstnat - 5; policy accept;
    iifname @veths ${toDns} dnat ip to ${subnet.gateway}
  }
${nameServerChains(subnet.gateway)}  chain untranslated {
    type nat hook prerouting priority dstnat + 10; policy accept;
    ${toVirtual} iifname @veths goto rejected
    iifname @veths fib daddr . mark oif missing fib daddr type != local goto rejected
    ip daddr ${virtualNetwork} iifname @veths goto to_real_addresses
  }
  chain admitted {
    ip saddr ${own} iifname != @veths drop
    tcp flags & syn == 0 goto rejected
    ct timeout set "closed"
    oifname @veths ip daddr vmap @ingress
    oifname @veths ip6 daddr vmap @ingress6
  }
  chain clamp {
    iifname @veths tcp option maxseg size set rt mtu return
    oifname ${tunnel} tcp option maxseg size set rt mtu
  }
  chain to_containers {
    type filter hook forward priority filter - 10; policy accept;
    tcp flags syn jump clamp
    ct state new ${IS_ADMITTED} jump admitted
    ${IS_PRIVATE} oifname ${ours} accept
    ${IS_PRIVATE} goto rejected
    ip saddr ${own} iifname != @veths drop
    ip daddr ${own} oifname != @veths drop
    oifname != @veths oifname != ${tunnel} accept
    ${IS_ADMITTED} accept
    ct state established,related ct direction reply accept
    iifname ${ours} ct state new tcp flags & syn == 0 goto rejected
    drop
  }
  chain host_to_containers {
    type filter hook output priority filter - 10; policy accept;
    ct state new ct status dnat jump by_ingress
    oifname != ${ours} accept
    oifname != @veths oifname != ${tunnel} accept
    meta skuid != 0 meta skuid != ${PROXY_USER} jump other_users
    ct state established,related accept
    meta mark ${PROBE_MARK} accept
    icmpv6 type ${NEIGHBOR_DISCOVERY} accept
    goto by_ingress
  }
  chain by_ingress {
    ip daddr vmap @ingress
    ip6 daddr vmap @ingress6
  }
  chain other_users {
    ct direction reply meta l4proto { tcp, udp } th sport @allowed_ports return
    ${IS_ADMITTED} return
    goto rejected
  }
  chain containers_out {
    type nat hook postrouting priority srcnat; policy accept;
    ip saddr ${own} ip daddr != ${own} oifname != ${tunnel} masquerade
  }
${routingChain(routed)}}
`;
}

/** Returns the elements of the sets `node_addresses` and `node_addresses6`. */
function nodeAddressSets({ nodeAddresses = [] }: HostAccess): { ipv4: string[]; ipv6: string[] } {
  const ipv4 = nodeAddresses.filter((address) => isIPv4(address));
  return { ipv4, ipv6: [...nodeAddresses.filter((address) => isIPv6(address)), ...ipv4.map(nat64Of)] };
}

/** Returns the definitions of the nft sets and maps for the containers, and for the ports that are open or closed to them. */
function setBlocks(
  containers: RulesetOptions["containers"],
  access: NonNullable<RulesetOptions["access"]>,
): string {
  const veths = containers.map((container) => `"${container.hostInterface}"`);
  const sources = (family: Family) => containers.map((container) => sourceElement(container, family));
  const elements = (items: readonly (string | number)[]) =>
    items.length > 0 ? `elements = { ${items.join(", ")} }` : "";
  return `  set veths {
    typeof iifname
    ${elements(veths)}
  }
  set sources {
    typeof iifname . ip saddr
    ${elements(sources(IPV4))}
  }
  set sources6 {
    typeof iifname . ip6 saddr
    ${elements(sources(IPV6))}
  }
  set open_ports {
    typeof tcp dport
    ${elements(access.openPorts)}
  }
  set allowed_ports {
    typeof tcp dport
    ${elements(access.allowedPorts ?? [])}
  }
  set closed_ports {
    typeof tcp dport
    ${elements(access.closedPorts)}
  }
  set node_ports {
    typeof tcp dport
    ${elements(access.nodePorts ?? [])}
  }
  set node_addresses {
    typeof ip daddr
    ${elements(nodeAddressSets(access).ipv4)}
  }
  set node_addresses6 {
    typeof ip6 daddr
    ${elements(nodeAddressSets(access).ipv6)}
  }
  set cluster_networks {
    typeof ip daddr
    flags interval
    ${elements(clusterNetworkSets(access.clusterNetworks).ipv4)}
  }
  set cluster_networks6 {
    typeof ip6 daddr
    flags interval
    ${elements(clusterNetworkSets(access.clusterNetworks).ipv6)}
  }
  set public_addresses {
    typeof ip daddr
    ${elements(access.publicAddresses ?? [])}
  }
  set public_ports {
    typeof tcp dport
    ${elements(access.publicPorts ?? [])}
  }
  map egress {
    typeof ip saddr : verdict
    ${elements(mapElements("egress", containers, IPV4))}
  }
  map egress6 {
    typeof ip6 saddr : verdict
    ${elements(mapElements("egress", containers, IPV6))}
  }
  map ingress {
    typeof ip daddr : verdict
    ${elements(mapElements("ingress", containers, IPV4))}
  }
  map ingress6 {
    typeof ip6 daddr : verdict
    ${elements(mapElements("ingress", containers, IPV6))}
  }
`;
}

function sourceElement({ hostInterface, address }: VethLink, { addressOf }: Family): string {
  return `"${hostInterface}" . ${addressOf(address)}`;
}

/**
 * Returns an nft condition that matches packets to the IPv4 addresses in `hosts`. Empty, and thus matches all packets, if `hosts`
 * is absent or includes a wildcard address.
 */
function hostCondition(hosts: readonly string[] = ["::"]): string {
  if (hosts.some((host) => host === "::" || host === "0.0.0.0")) return "";
  const addresses = hosts.filter((host) => /^\d+\.\d+\.\d+\.\d+$/.test(host));
  // Add 127.0.0.1 so that the nft set is never empty, which nft would reject. It matches nothing, because
  // containers' packets never have this destination.
  return `ip daddr { ${[...new Set(["127.0.0.1", ...addresses])].join(", ")} } `;
}

/**
 * Returns nft commands that add or delete a container and its rules. They are idempotent.
 *
 * `hadRules` is true if the table may still contain chains for the container's address, which must be removed first. Set it only if
 * necessary: the removal takes the kernel ten times as long as all other commands.
 */
export function elementChange(
  subnet: Subnet,
  container: IsolatedContainer,
  options: { verb: "add" | "delete"; hadRules: boolean },
): string {
  const { verb, hadRules } = options;
  const table = `inet ${tableName(subnet)}`;
  const lines = (verb: string) => [
    `${verb} element ${table} veths { "${container.hostInterface}" }`,
    ...FAMILIES.map((family) =>
      `${verb} element ${table} sources${family.suffix} { ${sourceElement(container, family)} }`
    ),
    ...connectionElements(container).map((element) => `${verb} element ${table} connections { ${element} }`),
  ];
  // Always add the set elements, even if they are then deleted, because nft fails to delete a missing element
  // but accepts adding an existing one. Create the container's chains before adding the elements, so that its
  // packets are never accepted unfiltered.
  return [
    ...hadRules ? removeChains(table, container.address) : [],
    ...verb === "add" ? addChains(table, container) : [],
    ...lines("add"),
    ...verb === "delete" ? lines("delete") : [],
  ].join("\n") + "\n";
}

/** Returns nft commands that replace the sets of ports that are open or closed to containers. */
export function accessChange(subnet: Subnet, access: HostAccess): string {
  const table = `inet ${tableName(subnet)}`;
  const replace = (set: string, items: readonly (number | string)[]) => [
    `flush set ${table} ${set}`,
    ...items.length > 0 ? [`add element ${table} ${set} { ${items.join(", ")} }`] : [],
  ];
  return [
    ...replace("open_ports", access.openPorts),
    ...replace("allowed_ports", access.allowedPorts ?? []),
    ...replace("closed_ports", access.closedPorts),
    ...replace("node_ports", access.nodePorts ?? []),
    ...replace("node_addresses", nodeAddressSets(access).ipv4),
    ...replace("node_addresses6", nodeAddressSets(access).ipv6),
    ...replace("cluster_networks", clusterNetworkSets(access.clusterNetworks).ipv4),
    ...replace("cluster_networks6", clusterNetworkSets(access.clusterNetworks).ipv6),
    ...replace("public_addresses", access.publicAddresses ?? []),
    ...replace("public_ports", access.publicPorts ?? []),
  ]
    .join("\n") + "\n";
}

/** The parsed output of `nft list table` for the agent's firewall table. */
export interface Listing {
  /** The nft rules that apply to all containers, as text. */
  rules: string;
  /** Elements of the nft sets `sources` and `sources6`, in the format `interface address`. */
  sources: Set<string>;
  access: HostAccess;
  /** Elements of the nft set `connections`: the containers' limits of open connections. */
  connections: Set<string>;
  /** Bodies of the chains that contain the rules of a single container, by chain name. */
  chains: Map<string, string>;
  /** Elements of the verdict maps, which send the packets of a container's address to its chains. Format: `address chain`. */
  jumps: Set<string>;
}

/** Parses a listing of the nft table by `nft list table`. */
export function parseListing(text: string): Listing {
  const pairs = text.matchAll(/"([^"\s]+)" \. ([\da-f]+[.:][\da-f.:]+)/g);
  const items = (set: string): string[] => {
    const elements = new RegExp(`\\bset ${set} \\{[^{}]*elements = \\{([^}]*)\\}`).exec(text)?.[1] ?? "";
    return elements.match(/[\da-f.:/]+/g) ?? [];
  };
  const ports = (set: string) => items(set).map(Number);
  const ipv6Nodes = items("node_addresses6").map((address) => formatAddress(parseAddress(address)!));
  return {
    rules: withoutChains(text).replace(/^\s*elements = \{[^}]*\}\n|\s+# count \d+$/gm, ""),
    sources: new Set([...pairs].map(([, face, address]) => `${face} ${address}`)),
    access: {
      openPorts: ports("open_ports"),
      allowedPorts: ports("allowed_ports"),
      closedPorts: ports("closed_ports"),
      nodePorts: ports("node_ports"),
      publicAddresses: items("public_addresses"),
      publicPorts: ports("public_ports"),
      nodeAddresses: [...items("node_addresses"), ...ipv6Nodes.filter((address) => !isNat64(address))],
      ...text.includes("set cluster_networks {") && {
        clusterNetworks: ["cluster_networks", "cluster_networks6"].flatMap(items).map((item) =>
          networkOf(item)!
        ),
      },
    },
    connections: parseConnectionElements(text),
    ...parseChains(text),
  };
}

/**
 * Names of the nft verdict maps that assign a chain of rules to a container's address: `egress` for packets from the container,
 * `ingress` for packets to it.
 */
const RULE_MAPS = ["egress", "ingress"] as const;

/** A chain with the rules of one container. */
export interface ContainerChain {
  map: (typeof RULE_MAPS)[number];
  name: string;
  /** Rules in nft's syntax, each without its line break. */
  rules: string[];
}

/** Returns the nft chains for a container's network rules; none if there are no restrictions. */
export function containerChains({ address, rules, opened = [] }: RuledContainer): ContainerChain[] {
  const chains: ContainerChain[] = [];
  const add = (map: ContainerChain["map"], accepted: string[]) => {
    chains.push({ map, name: chainName(map, address), rules: [...accepted, "counter drop"] });
  };
  const jumps = egressJumps(rules ?? {});
  if (rules !== undefined && (rules.egress !== undefined || jumps.length > 0)) {
    add("egress", [
      ...rules.claimed === undefined ? [] : claimTexts(rules.claimed),
      ...jumps,
      ...rules.egress === undefined ? ["accept"] : egressTexts(rules.egress, rules.egressIpv6 ?? []),
      ...rules.egressDomains === undefined ? [] : domainTexts(rules.egressDomains, opened),
    ]);
  }
  if (rules?.ingressPorts !== undefined) {
    const { ingressPorts } = rules;
    add(
      "ingress",
      ingressPorts.length === 0 ? [] : [`meta l4proto { tcp, udp } th dport ${portSet(ingressPorts)} accept`],
    );
  }
  return chains;
}

/** Returns the rules that pass a container's connections through the shared chain of its strictest mode. */
function egressJumps({ isInternetOnly, isInternal, containment }: NetworkRules): string[] {
  if (isInternetOnly) return ["jump internet_only"];
  if (isInternal) return ["jump internal"];
  return containment === undefined ? [] : containmentRules(containment);
}

/** Returns the definitions of the chains of all containers, as a part of the nft table. */
function chainBlocks(containers: readonly RuledContainer[]): string {
  return containers.flatMap(containerChains).map(({ name, rules }) =>
    `  chain ${name} {\n${rules.map((rule) => `    ${rule}\n`).join("")}  }\n`
  ).join("");
}

/** Returns the elements of the verdict map `map`, which assign each container's address to its chain. */
function mapElements(
  map: ContainerChain["map"],
  containers: readonly RuledContainer[],
  { addressOf }: Family,
): string[] {
  return containers.flatMap(({ address, rules }) =>
    containerChains({ address, rules }).filter((chain) => chain.map === map).map(({ name }) =>
      `${addressOf(address)} : goto ${name}`
    )
  );
}

/** Returns nft commands that remove the chains for a container's address. Idempotent. */
function removeChains(table: string, address: string): string[] {
  return RULE_MAPS.flatMap((map) => {
    const name = chainName(map, address);
    // To make the removal idempotent, add each chain and map element before deleting it. In nft, deleting a
    // missing object fails, but adding an existing one succeeds.
    return [
      `add chain ${table} ${name}`,
      ...jumpElements(table, { map, address }).flatMap((element) => [`add ${element}`, `delete ${element}`]),
      `flush chain ${table} ${name}`,
      `delete chain ${table} ${name}`,
    ];
  });
}

/** Returns nft commands that create the chains of a container, which must have none yet. */
function addChains(table: string, container: RuledContainer): string[] {
  return containerChains(container).flatMap(({ map, name, rules }) => [
    `add chain ${table} ${name}`,
    ...rules.map((rule) => `add rule ${table} ${name} ${rule}`),
    ...jumpElements(table, { map, address: container.address }).map((element) => `add ${element}`),
  ]);
}

/**
 * Returns the verdict map elements that send a container's IPv4 and IPv6 addresses to one of its chains, as
 * operands of nft commands.
 */
function jumpElements(
  table: string,
  { map, address }: { map: ContainerChain["map"]; address: string },
): string[] {
  return FAMILIES.map(({ suffix, addressOf }) =>
    `element ${table} ${map}${suffix} { ${addressOf(address)} : goto ${chainName(map, address)} }`
  );
}

/** Returns the names of the nft chains that may exist for a container's address. */
export function chainNames(address: string): string[] {
  return RULE_MAPS.map((map) => chainName(map, address));
}

/**
 * Parses a listing of the nft table. Returns the containers' chains by name, and the elements of the verdict maps that refer to
 * them, in the format `address chain`.
 */
export function parseChains(listing: string): { chains: Map<string, string>; jumps: Set<string> } {
  const chains = [...listing.matchAll(CHAIN)].map(([, name, body]) => [name, body] as const);
  const jumps = [...listing.matchAll(/([\da-f.:]+) : goto (\w+)/g)].map(([, address, name]) =>
    `${address} ${name}`
  );
  return { chains: new Map(chains), jumps: new Set(jumps) };
}

/** Returns a listing of the nft table without the containers' chains and without empty lines. */
export function withoutChains(listing: string): string {
  return listing.replace(CHAIN, "").replace(/\n{2,}/g, "\n");
}

/** Matches a container's chain in a listing. */
const CHAIN = /^\tchain ((?:egress|ingress)_\d+_\d+_\d+_\d+) \{\n((?:\t\t.*\n)*)\t\}\n/gm;

function chainName(map: ContainerChain["map"], address: string): string {
  return `${map}_${address.replaceAll(".", "_")}`;
}

/**
 * Returns the nft rules that accept what egress rules allow. The IPv4 rules also apply to the corresponding
 * NAT64 addresses. Other IPv6 connections are rejected instead of dropped, so that a client that may use only
 * IPv4 does not wait.
 */
function egressTexts(ipv4: readonly EgressRule[], ipv6: readonly EgressRule[]): string[] {
  return [
    ...ipv4.map(egressText),
    ...ipv4.map((rule) => egressText({ ...rule, cidr: nat64Of(rule.cidr) })),
    ...ipv6.length === 0 ? [] : [`ip6 daddr ${NAT64_NETWORK} goto rejected`, ...ipv6.map(egressText)],
    "meta nfproto ipv6 goto rejected",
  ];
}

/** Returns the nft rules that accept the opened addresses of domains, and reject everything else. */
function domainTexts(rules: readonly EgressRule[], opened: readonly Answer[]): string[] {
  const accepted = rules.flatMap((rule) => {
    const addresses = addressesOf(rule, opened);
    return addresses.length === 0 ? [] : `ip daddr { ${addresses.join(", ")} } ${egressText(rule)}`;
  });
  return ["jump by_domain", ...accepted, "goto rejected"];
}

/** Returns the nft rules that reject what a claim closes in any case. */
function claimTexts({ denial }: ClaimRules): string[] {
  const [networks, exceptions] = [denial?.networks, denial?.exceptions].map((cidrs = []) =>
    clusterNetworkSets(setElements(cidrs)).ipv4.join(", ")
  );
  const unlessExcepted = exceptions && `ip daddr != { ${exceptions} } `;
  return [
    "meta nfproto ipv6 goto rejected",
    ...networks === "" ? [] : [`ip daddr { ${networks} } ${unlessExcepted}jump denied`],
  ];
}

function egressText({ cidr, protocol, ports }: EgressRule): string {
  const [family, header, icmp] = cidr.includes(":") ? ["ipv6", "ip6", "ipv6-icmp"] : ["ipv4", "ip", "icmp"];
  const to = cidr.endsWith("/0") ? `meta nfproto ${family} ` : `${header} daddr ${cidr} `;
  if (protocol === "any") return `${to}accept`;
  if (protocol === "icmp") return `${to}meta l4proto ${icmp} accept`;
  if (ports === undefined) return `${to}meta l4proto ${protocol} accept`;
  return `${to}${protocol} dport ${portSet(ports)} accept`;
}

function portSet(ports: readonly PortRange[]): string {
  return `{ ${formatPorts(ports)} }`;
}
