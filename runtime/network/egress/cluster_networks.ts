/** The firewall's sets of the public networks in which the cluster's machines are. Containers that may reach only the internet cannot reach them. */

import ipaddr from "ipaddr.js";
import { formatAddress, parseAddress } from "../../lib/ip_address.ts";
import { nat64Of } from "../ipv6/addresses.ts";

/** What is closed while the networks are unknown, as after a boot. */
export const ALL_NETWORKS: readonly string[] = ["0.0.0.0/0", "::/0"];

/** Returns the network of an IP address with an optional prefix length, in canonical form; undefined if the text is neither. */
export function networkOf(text: string): string | undefined {
  const [, address = "", length] = /^([^/]+)(?:\/(\d{1,3}))?$/.exec(text) ?? [];
  const bytes = parseAddress(address);
  if (bytes === undefined) return undefined;
  const prefix = Number(length ?? 8 * bytes.length);
  const base = formatAddress(
    bytes.map((byte, i) => byte & 0xff00 >> Math.max(0, Math.min(8, prefix - 8 * i))),
  );
  // An IPv4-mapped address is formatted as IPv4.
  return prefix > 8 * bytes.length || base.includes(":") !== address.includes(":")
    ? undefined
    : `${base}/${prefix}`;
}

/** Returns the elements of both sets for networks in canonical form: also their NAT64 forms, and none within another, which nft refuses. */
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

/** Returns the elements of the sets `cluster_networks` and `cluster_networks6`. */
export function clusterNetworkSets(elements = ALL_NETWORKS): { ipv4: string[]; ipv6: string[] } {
  return {
    ipv4: elements.filter((cidr) => !cidr.includes(":")),
    ipv6: elements.filter((cidr) => cidr.includes(":")),
  };
}
