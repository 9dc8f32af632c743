/**
 * The nft sets with the public networks of the cluster's machines. Internet-only containers cannot reach
 * these networks. Blocking private addresses is not enough, because nodes can have public addresses, and a LAN
 * with IPv6 has no private range.
 */

import ipaddr from "ipaddr.js";
import { formatAddress, parseAddress } from "../../lib/ip_address.ts";
import { nat64Of } from "../ipv6/addresses.ts";

/**
 * The networks that internet-only containers are blocked from while the public networks of the cluster's
 * machines are still unknown, for example after a boot. To be safe, these are all addresses.
 */
export const ALL_NETWORKS: readonly string[] = ["0.0.0.0/0", "::/0"];

/**
 * Parses an IP address with an optional prefix length, and returns its network in canonical CIDR form.
 * Returns undefined for invalid text.
 */
export function networkOf(text: string): string | undefined {
  const [, address = "", length] = /^([^/]+)(?:\/(\d{1,3}))?$/.exec(text) ?? [];
  const bytes = parseAddress(address);
  if (bytes === undefined) return undefined;
  const prefix = Number(length ?? 8 * bytes.length);
  const base = formatAddress(
    bytes.map((byte, i) => byte & 0xff00 >> Math.max(0, Math.min(8, prefix - 8 * i))),
  );
  // Reject a prefix that is too long, and IPv4-mapped IPv6 addresses. The latter are recognized because
  // `formatAddress` has turned them into IPv4.
  return prefix > 8 * bytes.length || base.includes(":") !== address.includes(":")
    ? undefined
    : `${base}/${prefix}`;
}

/**
 * Returns the elements of the IPv4 and IPv6 sets for networks in canonical form. Adds the NAT64 form of each
 * IPv4 network, and omits networks that are contained in another, which nft would reject.
 */
export function setElements(networks: readonly string[]): string[] {
  const all = [...networks, ...networks.filter((cidr) => !cidr.includes(":")).map(nat64Of)];
  const parsed = all.map((cidr) => {
    const [address, prefix] = ipaddr.parseCIDR(cidr);
    return { cidr, address, prefix, order: address.kind() + Uint8Array.from(address.toByteArray()).toHex() };
  }).sort((a, b) => a.order < b.order ? -1 : a.order > b.order ? 1 : a.prefix - b.prefix);
  const kept: typeof parsed = [];
  for (const each of parsed) {
    const last = kept.at(-1);
    const isWithin = last?.address.kind() === each.address.kind() &&
      each.address.match(last.address, last.prefix);
    if (!isWithin) kept.push(each);
  }
  return kept.map(({ cidr }) => cidr);
}

/**
 * Splits the public networks of the cluster's machines into IPv4 and IPv6, as the elements of the nft sets
 * `cluster_networks` and `cluster_networks6`.
 */
export function clusterNetworkSets(elements = ALL_NETWORKS): { ipv4: string[]; ipv6: string[] } {
  return {
    ipv4: elements.filter((cidr) => !cidr.includes(":")),
    ipv6: elements.filter((cidr) => cidr.includes(":")),
  };
}
