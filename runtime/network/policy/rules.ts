/**
 * The agent's rules in the routing policy database, see ip-rule(8) and docs/explanations/network.md. They do two things:
 *
 * - Packets to the subnets of workloads are routed by the main table, before a VPN's rule can send them to its own.
 * - The replies of a published port follow the rules for the address that their client has called. They are routed while they still
 *   have a container's address as their source, so they get a mark, and each rule for a source address gets a copy for that mark.
 */

import { ipv4Number, ipv4Text, networkBase } from "../../lib/ipv4.ts";
import { ipv6Network } from "../ipv6/addresses.ts";
import { type Chain, PUBLISHED_BIT } from "../tables.ts";
import { ROUTE_PROTOCOL } from "../tunnel/routes.ts";

/** Priority of the rules for subnets, unless another rule has this or a lower one. */
const USUAL_PRIORITY = 900;
/** wg-quick adds two rules without a priority, which need the two numbers below the first rule's. */
const LOWEST_PRIORITY = 2;
/**
 * Maximum number of rules for the subnets of other nodes. The kernel tries one after the other, for each packet. For more
 * subnets, the rules name wider networks.
 */
export const MAX_PEER_RULES = 8;
/** Bits of the packet mark that number the uplinks. No conntrack mark has them, because wg-quick copies that to the packets. */
const UPLINK_SHIFT = 29, UPLINK_MASK = 0xe000_0000;
/**
 * Maximum number of uplinks: of different ways in which the machine's rules route source addresses. Replies of published ports
 * on further ones take the main table.
 */
export const MAX_UPLINKS = UPLINK_MASK >>> UPLINK_SHIFT;
/**
 * Packet mark of the IPv6 packets in the loop of published ports, and the table whose only route leads to that loop. Without them, firewalld
 * drops these packets, because the way back to their source is another interface.
 */
export const LOOP_MARK = 0x0400_0000, LOOP_TABLE = "26723";
const MAIN_TABLE = "254", MAIN_PRIORITY = 32_766;

/** A rule, as `ip -Numeric -details -json rule` lists it. Rules with further selectors have further keys. */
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

/** Source addresses that the machine's rules route in their own way. */
export interface Uplink {
  /** CIDR. */
  source: string;
  /** Packet mark of the connections to these addresses. */
  mark: number;
}

/** The subnets that the main table must route, CIDR. */
export interface RoutedSubnets {
  /** Those of this node; at least one. */
  own: readonly string[];
  /** Those of other nodes; if absent, their rules stay as an earlier agent has left them. */
  peers?: readonly string[];
}

/** Returns the commands of `ip` that bring the agent's rules up to date, and the uplinks, the most specific source first. */
export function planRules(
  listed: readonly ListedRule[],
  { own, peers }: RoutedSubnets,
): { commands: string[]; uplinks: Uplink[] } {
  const foreign = listed.filter(({ protocol }) => protocol !== `${ROUTE_PROTOCOL}`);
  const present = ownRules(listed, own);
  const isIpv6 = own[0].includes(":");
  // The first rule of IPv4 makes the kernel route every packet by a slower path, until the next boot.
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
    // The packets to a container have the mark too, for reverse path filtering.
    ...copies.map((rule) => ({ ...rule, priority: Math.max(rule.priority, priority + 1) })),
  ].map(ruleText));
  const texts = present.map(ruleText);
  const commands = [
    ...[...wanted].filter((text) => !texts.includes(text)).map((text) => `rule add ${text}`),
    ...texts.filter((text) => !wanted.has(text)).map((text) => `rule delete ${text}`),
  ];
  return { commands, uplinks };
}

/** Reports whether another program has added rules that come before the kernel's own for the main table. */
export function hasForeignRules(listed: readonly ListedRule[]): boolean {
  return listed.some(({ priority, protocol }) =>
    protocol !== `${ROUTE_PROTOCOL}` && priority > 0 && priority < MAIN_PRIORITY
  );
}

/** Returns the rules of the agent with the subnets `own`. The rule for the subnet of another agent on the machine is not among them. */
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

/** Returns the nft chains that mark the packets of published ports while they are routed; none without uplinks. */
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
    // The node's own ICMP errors and resets.
    name: "answering",
    hook: "type route hook output priority mangle",
    rules: [`${isPublished} ct direction reply goto choose`],
  }, {
    // VXLAN would route its outer packet by the mark.
    name: "routed",
    hook: "type filter hook forward priority raw",
    rules: [`${isPublished} meta mark set ${others}`],
  }];
}

/** Reports whether the network `outer` contains the network or address `inner`. */
export function contains(outer: string, inner: string): boolean {
  return prefixOf(inner) >= prefixOf(outer) &&
    widen(inner, prefixOf(outer)) === widen(outer, prefixOf(outer));
}

/** Returns rules for networks that cover the subnets. Within these, they take only routes that are as specific as a subnet's. */
function peerRules(subnets: readonly string[]): ListedRule[] {
  for (let prefix = 32;; prefix--) {
    const groups = Map.groupBy(subnets, (cidr) => widen(cidr, Math.min(prefix, prefixOf(cidr))));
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

/** Gives a mark to each source that the rules name, the same to those with the same rules. Returns the rules for these marks. */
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
  return widen(address === "0" || address === undefined ? "0.0.0.0" : address, prefix);
}

function widen(cidr: string, prefix: number): string {
  if (cidr.includes(":")) return ipv6Network(cidr.split("/")[0], prefix);
  return `${ipv4Text(networkBase(ipv4Number(cidr.split("/")[0]), prefix))}/${prefix}`;
}

function prefixOf(cidr: string): number {
  return Number(cidr.split("/")[1] ?? (cidr.includes(":") ? 128 : 32));
}

function hex(value: number): string {
  return `0x${value.toString(16)}`;
}
