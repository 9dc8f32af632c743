import { networkOf, prefixOf } from "../lib/cidr.ts";
import { cannot } from "../lib/errors.ts";
import { ipv4Number, ipv4Text, networkSize } from "../lib/ipv4.ts";

/**
 * Maximum prefix length of the containers' subnet. It leaves 13 addresses for containers, besides the network, gateway and
 * broadcast address.
 */
const MAX_SUBNET_PREFIX = 28;

/** Minimum prefix length of the containers' subnet. It limits the size of the subnet. */
const MIN_SUBNET_PREFIX = 8;

/**
 * Default network of the virtual addresses at which workloads reach services. These addresses are not
 * assigned to any interface; the firewall translates them.
 */
export const DEFAULT_VIRTUAL_NETWORK = "10.127.0.0/16";

/** Prefix length of the network of the virtual addresses. */
const VIRTUAL_PREFIX = 16;

/** The IPv4 network of a node's containers. */
export interface Subnet {
  /** The network in the canonical form `a.b.c.d/n`. */
  cidr: string;
  /** First address of the subnet, assigned to the host's end of every container's interface. */
  gateway: string;
  /**
   * Additional networks of the node's containers, as IPv4 CIDRs; none if absent. They share the gateway and
   * firewall tables of `cidr`. The list can grow while the agent runs, so read it again for each change of
   * rules.
   */
  further?: readonly string[];
}

/** Returns all networks of a node's containers as IPv4 CIDRs, beginning with the original subnet. */
export function cidrsOf({ cidr, further = [] }: Pick<Subnet, "cidr" | "further">): string[] {
  return [cidr, ...further];
}

/** Returns the nft expression for all networks of a node's containers. `convert` can turn each into its IPv6 network. */
export function nftNetworks(subnet: Subnet, convert = (cidr: string) => cidr): string {
  const all = cidrsOf(subnet).map((cidr) => convert(cidr));
  return all.length === 1 ? all[0] : `{ ${all.join(", ")} }`;
}

/**
 * Returns the number of container addresses in these IPv4 networks. The first two addresses and the last
 * address of each network are unusable.
 */
export function addressCount(cidrs: readonly string[]): number {
  return cidrs.reduce((sum, cidr) => sum + networkSize(prefixOf(cidr)) - 3, 0);
}

/**
 * Parses the containers' subnet. Throws `invalid`.
 *
 * @example
 * ```ts
 * import { parseSubnet } from "./subnet.ts";
 * parseSubnet("192.168.127.0/24").gateway; // "192.168.127.1"
 * ```
 */
export function parseSubnet(text: string): Subnet {
  const refuse = (reason: string): never => {
    throw cannot(`use subnet "${text.slice(0, 64)}"`, "invalid", reason);
  };
  const match = /^((\d{1,3})\.(\d{1,3})\.\d{1,3}\.\d{1,3})\/(\d{1,2})$/.exec(text);
  if (match === null) return refuse("it is not an IPv4 network such as 192.168.127.0/24");
  const address = ipv4Number(match[1]);
  const [a, b, prefix] = match.slice(2).map(Number);
  if (Number.isNaN(address)) refuse("a part of the address is over 255");
  if (prefix < MIN_SUBNET_PREFIX || prefix > MAX_SUBNET_PREFIX) {
    refuse(`its prefix is not between /${MIN_SUBNET_PREFIX} and /${MAX_SUBNET_PREFIX}`);
  }
  const cidr = networkOf(text);
  if (cidr !== `${ipv4Text(address)}/${prefix}`) refuse(`it has host bits; did you mean ${cidr}?`);
  if (a === 0 || a === 127 || a >= 224 || (a === 169 && b === 254)) {
    refuse("it is a reserved address range");
  }
  return { cidr, gateway: ipv4Text(address + 1) };
}

/** Validates the network of the virtual addresses, and returns it in canonical form. Throws `invalid`. */
export function parseVirtualNetwork(text: string): string {
  const { cidr } = parseSubnet(text);
  if (cidr.endsWith(`/${VIRTUAL_PREFIX}`)) return cidr;
  throw cannot(`use "${cidr}" for virtual addresses`, "invalid", `it is not a /${VIRTUAL_PREFIX} network`);
}
