/**
 * IPv4 and IPv6 networks in CIDR notation. An address without a prefix length is a network of one address.
 * `parseAddress` decides which spellings are valid, and `ipaddr.js` calculates.
 *
 * @module
 */

import ipaddr from "ipaddr.js";
import { formatAddress, parseAddress } from "./ip_address.ts";
import { isIpv4 } from "./ipv4.ts";

/** Returns the prefix length of a network such as `10.48.0.0/12`. */
export function prefixOf(cidr: string): number {
  return Number(cidr.split("/")[1] ?? (cidr.includes(":") ? 128 : 32));
}

/**
 * Returns the network with `prefix` bits that contains the address of `cidr`, in canonical form. Throws if that
 * address or `prefix` is invalid.
 */
export function networkOf(cidr: string, prefix = prefixOf(cidr)): string {
  const address = addressOf(cidr)!;
  const family = address.kind() === "ipv4" ? ipaddr.IPv4 : ipaddr.IPv6;
  const base = family.networkAddressFromCIDR(`${address}/${prefix}`);
  return `${formatAddress(new Uint8Array(base.toByteArray()))}/${prefix}`;
}

/** Reports whether the network `outer` contains all of `inner`. False if one is malformed or of another IP version. */
export function contains(outer: string, inner: string): boolean {
  return prefixOf(outer) <= prefixOf(inner) && overlaps(outer, inner);
}

/** Reports whether two networks have an address in common. A malformed network overlaps nothing. */
export function overlaps(a: string, b: string): boolean {
  const [first, second] = [addressOf(a), addressOf(b)];
  if (first === undefined || first.kind() !== second?.kind()) return false;
  return first.match(second, Math.min(prefixOf(a), prefixOf(b)));
}

/** Like {@linkcode contains}, for a host name that may be an address. IPv4 addresses must have no leading zeros. */
export function isInNetwork(host: string, network: string): boolean {
  const isPlain = (address: string) => address.includes(":") || isIpv4(address);
  return isPlain(host) && isPlain(network.split("/")[0]) && !host.includes("/") && contains(network, host);
}

/** Returns the address before a network's prefix length; undefined if the network is malformed. */
function addressOf(cidr: string): ipaddr.IPv4 | ipaddr.IPv6 | undefined {
  const bytes = parseAddress(/^([^/]+)(?:\/\d+)?$/.exec(cidr)?.[1] ?? "");
  return bytes && prefixOf(cidr) <= 8 * bytes.length ? ipaddr.fromByteArray([...bytes]) : undefined;
}
