/**
 * The IPv6 addresses of containers, which are derived from their IPv4 addresses
 * (docs/explanations/network.md).
 */

import { formatAddress, parseAddress } from "../../lib/ip_address.ts";

/**
 * First 96 bits of the containers' IPv6 addresses: a unique local prefix (RFC 4193). The other 32 bits are
 * the IPv4 address.
 */
const PREFIX = "fd3c:9a41:7be6::";
/** Well-known prefix of NAT64 (RFC 6052), whose addresses stand for the IPv4 address in their last 32 bits. */
const NAT64_PREFIX = "64:ff9b::";

/** IPv6 network that contains the containers of all nodes. */
export const IPV6_NETWORK = `${PREFIX}/96`;
export const NAT64_NETWORK = `${NAT64_PREFIX}/96`;
/** IPv6 address of the host's end of every container link. */
export const IPV6_GATEWAY = "fe80::1";
/**
 * Link-local address of the container's end of every link. It is the address that a virtual machine derives
 * from its MAC address (taps.ts).
 */
export const IPV6_LINK_LOCAL = "fe80::ff:fe00:1";

/**
 * Returns the IPv6 address of the container with an IPv4 address, or the IPv6 network of a subnet.
 *
 * @example
 * ```ts
 * import { ipv6Of } from "./addresses.ts";
 * console.assert(ipv6Of("10.48.1.0/24") === "fd3c:9a41:7be6::a30:100/120");
 * ```
 */
export function ipv6Of(ipv4: string): string {
  return embed(PREFIX, ipv4);
}

/** Returns the NAT64 form of an IPv4 address or network. */
export function nat64Of(ipv4: string): string {
  return embed(NAT64_PREFIX, ipv4);
}

/** Reports whether an IPv6 address or network in canonical form is within {@linkcode NAT64_NETWORK}. */
export function isNat64(text: string): boolean {
  const [address, prefix = 128] = text.split("/");
  return Number(prefix) >= 96 && address.startsWith(NAT64_PREFIX) && address.split(":").length <= 5;
}

/**
 * Returns the IPv4 address of the container with this IPv6 address, the inverse of {@linkcode ipv6Of}.
 * Returns other addresses unchanged.
 */
export function ipv4Of(address: string): string {
  return address.startsWith(PREFIX) ? parseAddress(address)!.subarray(12).join(".") : address;
}

function embed(prefix: string, ipv4: string): string {
  const [address, length] = ipv4.split("/");
  const embedded = formatAddress(parseAddress(prefix + address)!);
  return length === undefined ? embedded : `${embedded}/${96 + Number(length)}`;
}
