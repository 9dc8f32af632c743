/**
 * The agent's rules in the routing policy database; see ip-rule(8) and docs/explanations/network.md. The
 * rules have two purposes:
 *
 * - Packets to the subnets of workloads are routed by the main table, before a VPN's rule can send them to
 *   the VPN's table.
 * - The replies of a published port follow the machine's rules for the address to which the client connected.
 *   Replies are routed while their source is still a container's address. So they get a mark, and each rule
 *   for a source address is duplicated for that mark.
 */

import { contains, networkOf, prefixOf } from "../../lib/cidr.ts";
import { type Chain, PUBLISHED_BIT } from "../tables.ts";
import { ROUTE_PROTOCOL } from "../tunnel/routes.ts";

/**
 * Default priority number of our policy routing rules for the workloads' subnets. If another program's rule
 * has this or a lower number, and would thus be tried first, our rules get a number below that rule's.
 */
const USUAL_PRIORITY = 900;
/**
 * Lowest priority number that our policy routing rules use. The numbers 0 and 1 are left for wg-quick: it
 * adds two rules without a priority, and the kernel gives them the two numbers below the first existing rule.
 */
const LOWEST_PRIORITY = 2;
/**
 * Maximum number of routing rules for the subnets of other nodes. The kernel tries the rules one by one for
 * each packet. If there are more subnets, each rule covers a wider network.
 */
export const MAX_PEER_RULES = 8;
/**
 * Bits of the packet mark that say which of the machine's uplinks a connection arrived on, so that replies
 * are routed the same way. Conntrack marks must not use these bits, because wg-quick copies conntrack marks
 * to the packets.
 */
const UPLINK_SHIFT = 29, UPLINK_MASK = 0xe000_0000;
/**
 * Maximum number of uplinks for which replies of published ports are routed separately. An uplink is a route
 * that the machine's policy rules select by source address. Replies for further uplinks use the main routing
 * table.
 */
export const MAX_UPLINKS = UPLINK_MASK >>> UPLINK_SHIFT;
/**
 * Packet mark and routing table for IPv6 packets to published ports while they are detoured through the
 * agent's veth pair. The table's only route leads to that pair. Without it, firewalld's reverse path filter
 * would drop the packets, because the route back to their source uses another interface.
 */
export const LOOP_MARK = 0x0400_0000, LOOP_TABLE = "26723";
const MAIN_TABLE = "254", MAIN_PRIORITY = 32_766;

/**
 * A routing rule, as `ip -Numeric -details -json rule` lists it. Rules with other selectors have additional
 * keys.
 */
export interface ListedRule {
  priority: number;
  src: string;
  srclen?: number;
  dst?: string;
  dstlen?: number;
  iif?: string;
  fwmark?: string;
  fwmask?: string;
  table?: string;
  suppress_prefixlen?: number;
  protocol?: string;
}
const COPIED_KEYS = new Set(
  "priority src srclen dst dstlen iif table suppress_prefixlen protocol".split(" "),
);

/** A range of source addresses for which the machine has separate routing rules. */
export interface Uplink {
  /** The source addresses, in CIDR notation. */
  source: string;
  /**
   * Firewall mark of the connections that use the addresses in `source`. Their packets are routed by this
   * mark.
   */
  mark: number;
}

/** The subnets that the main routing table must route, in CIDR notation. */
export interface RoutedSubnets {
  /** The subnets of this node; at least one. */
  own: readonly string[];
  /**
   * The subnets of other nodes. If absent, the policy routing rules for those subnets stay as the previous
   * agent process left them.
   */
  peers?: readonly string[];
}

/**
 * Returns the `ip` commands that bring the agent's policy routing rules up to date. Also returns the uplinks,
 * which are the source address ranges for which the machine has separate routing rules, with the most
 * specific range first.
 */
export function planRules(
  listed: readonly ListedRule[],
  { own, peers }: RoutedSubnets,
): { commands: string[]; uplinks: Uplink[] } {
  const foreign = listed.filter(({ protocol }) => protocol !== `${ROUTE_PROTOCOL}`);
  const present = ownRules(listed, own);
  const isIpv6 = own[0].includes(":");
  // Add no IPv4 rule unless necessary. After the first rule is added, the kernel routes every packet by a
  // slower path until the next boot.
  if (!isIpv6 && present.length === 0 && !hasForeignRules(listed)) return { commands: [], uplinks: [] };
  const first = Math.min(...foreign.map(({ priority }) => priority || Infinity));
  const priority = Math.max(LOWEST_PRIORITY, Math.min(USUAL_PRIORITY, first - 1));
  const { uplinks, copies } = copySourceRules(foreign);
  const ofPeers = peers === undefined ? present.filter(isOfPeers) : peerRules(peers);
  const wanted = new Set([
    ...[...own.map(toMain), ...ofPeers].map((rule) => ({ ...rule, priority })),
    ...isIpv6
      ? [{
        priority: priority + 1,
        src: "all",
        fwmark: hex(LOOP_MARK),
        fwmask: hex(LOOP_MARK),
        table: LOOP_TABLE,
      }]
      : [],
    // Make the routing rules that send marked packets to an external interface apply after the rules for the
    // workloads' subnets. Packets to a container carry the same mark, for reverse path filtering, and must
    // not leave through that interface.
    ...copies.map((rule) => ({ ...rule, priority: Math.max(rule.priority, priority + 1) })),
  ].map(ruleText));
  const texts = present.map(ruleText);
  const commands = [
    ...[...wanted].filter((text) => !texts.includes(text)).map((text) => `rule add ${text}`),
    ...texts.filter((text) => !wanted.has(text)).map((text) => `rule delete ${text}`),
  ];
  return { commands, uplinks };
}

/**
 * Returns whether another program has added routing rules that precede the kernel's default rule for the main
 * table.
 */
export function hasForeignRules(listed: readonly ListedRule[]): boolean {
  return listed.some(({ priority, protocol }) =>
    protocol !== `${ROUTE_PROTOCOL}` && priority > 0 && priority < MAIN_PRIORITY
  );
}

/**
 * Returns the routing rules that belong to the agent with the subnets `own`. Excludes the rule for the subnet
 * of another agent on the same machine.
 */
export function ownRules(listed: readonly ListedRule[], own: readonly string[]): ListedRule[] {
  return listed.filter((rule) =>
    rule.protocol === `${ROUTE_PROTOCOL}` &&
    (rule.fwmark !== undefined || isOfPeers(rule) || own.includes(cidrOf(rule.dst, rule.dstlen)))
  );
}

/** Returns the arguments of `ip rule add` and `ip rule delete` for a rule of the agent. */
export function ruleText(
  { priority, dst, dstlen, fwmark, fwmask, table, suppress_prefixlen }: ListedRule,
): string {
  return [
    `priority ${priority}`,
    ...dst === undefined ? [] : [`to ${cidrOf(dst, dstlen)}`],
    ...fwmark === undefined ? [] : [`fwmark ${fwmark}/${fwmask ?? hex(UPLINK_MASK)}`],
    `lookup ${table}`,
    ...suppress_prefixlen === undefined ? [] : [`suppress_prefixlength ${suppress_prefixlen}`],
    `protocol ${ROUTE_PROTOCOL}`,
  ].join(" ");
}

/**
 * Returns the nft chains that mark the packets of published ports with their uplink while they are routed.
 * Returns an empty list if the machine has no source-based routing rules.
 */
export function uplinkChains(uplinks: readonly Uplink[]): Chain[] {
  if (uplinks.length === 0) return [];
  const isPublished = `ct mark & ${PUBLISHED_BIT} != 0`;
  const others = `meta mark & ${~UPLINK_MASK >>> 0}`;
  return [{
    name: "choose",
    rules: uplinks.map(({ source, mark }) => {
      const ip = source.includes(":") ? "ip6" : "ip";
      return `ct original ${ip} daddr ${source} meta mark set ${others} | ${mark} accept`;
    }),
  }, {
    name: "arriving",
    hook: "type filter hook prerouting priority dstnat + 20",
    rules: [`${isPublished} goto choose`],
  }, {
    // Also set the packet mark that selects the uplink on packets that the node itself sends for a published
    // port, such as ICMP errors and TCP resets.
    name: "answering",
    hook: "type route hook output priority mangle",
    rules: [`${isPublished} ct direction reply goto choose`],
  }, {
    // Clear the packet's mark after routing. Otherwise VXLAN would use that mark to route the outer packet
    // too.
    name: "routed",
    hook: "type filter hook forward priority raw",
    rules: [`${isPublished} meta mark set ${others}`],
  }];
}

/**
 * Returns policy routing rules for a few wider networks that together cover the other nodes' subnets. The
 * rules ignore routes that are less specific than a subnet, so other addresses in these wider networks are
 * routed as before.
 */
function peerRules(subnets: readonly string[]): ListedRule[] {
  for (let prefix = 32;; prefix--) {
    const groups = Map.groupBy(subnets, (cidr) => networkOf(cidr, Math.min(prefix, prefixOf(cidr))));
    if (groups.size > MAX_PEER_RULES) continue;
    return Array.from(groups, ([network, members]) => ({
      ...toMain(network),
      suppress_prefixlen: Math.min(...members.map(prefixOf)) - 1,
    }));
  }
}

function isOfPeers({ fwmark, suppress_prefixlen }: ListedRule): boolean {
  return fwmark === undefined && suppress_prefixlen !== undefined;
}

function toMain(cidr: string): ListedRule {
  return {
    priority: USUAL_PRIORITY,
    src: "all",
    dst: cidr.split("/")[0],
    dstlen: prefixOf(cidr),
    table: MAIN_TABLE,
  };
}

/**
 * Assigns a packet mark to each source address in the policy routing rules that other programs have added.
 * Sources with identical rules share a mark. Returns each source with its mark (`uplinks`), and copies of the
 * rules that match the marks instead of the sources.
 */
function copySourceRules(foreign: readonly ListedRule[]): { uplinks: Uplink[]; copies: ListedRule[] } {
  const rules = foreign.filter((rule) =>
    rule.src !== "all" && rule.table !== undefined && (rule.iif ?? "lo") === "lo" &&
    Object.keys(rule).every((key) => COPIED_KEYS.has(key))
  );
  const sourceOf = ({ src, srclen }: ListedRule) => cidrOf(src, srclen);
  const matching = (source: string) => rules.filter((rule) => contains(sourceOf(rule), source));
  const groups = Map.groupBy(new Set(rules.map(sourceOf)), (source) => matching(source).map(ruleText).join());
  const uplinks: Uplink[] = [];
  const copies: ListedRule[] = [];
  for (const [index, sources] of [...groups.values()].slice(0, MAX_UPLINKS).entries()) {
    const mark = (index + 1) * 2 ** UPLINK_SHIFT;
    uplinks.push(...sources.map((source) => ({ source, mark })));
    copies.push(...matching(sources[0]).map((rule) => ({ ...rule, fwmark: hex(mark) })));
  }
  return { uplinks: uplinks.sort((a, b) => prefixOf(b.source) - prefixOf(a.source)), copies };
}

function cidrOf(address: string | undefined, prefix = prefixOf(address ?? "")): string {
  return networkOf(address === "0" || address === undefined ? "0.0.0.0" : address, prefix);
}

function hex(value: number): string {
  return `0x${value.toString(16)}`;
}
