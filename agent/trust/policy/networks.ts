import { contains, networkOf, prefixOf } from "../../../runtime/lib/cidr.ts";
import { formatAddress, parseAddress } from "../../../runtime/lib/ip_address.ts";
import { isNat64 } from "../../../runtime/network/ipv6/addresses.ts";

/** The spelling of a policy's networks, for each IP version. */
const IPV4 = {
  name: "IPv4",
  pattern: /^\d{1,3}(\.\d{1,3}){3}(\/\d{1,2})?$/,
  bits: 32,
  example: "10.0.0.0/8",
};
const IPV6 = { name: "IPv6", pattern: /^[^/]+(\/\d{1,3})?$/, bits: 128, example: "2001:db8::/32" };

/** Returns the canonical form of a network or a single address, or the reason why it is invalid. */
export function canonicalCidr(text: string): string | { reason: string } {
  const version = text.includes(":") ? IPV6 : IPV4;
  const malformed = { reason: `it is not an ${version.name} network such as ${version.example}` };
  if (!version.pattern.test(text)) return malformed;
  const bytes = parseAddress(text.split("/")[0]);
  if (bytes === undefined) {
    return version === IPV4 ? { reason: "a part of the address is over 255" } : malformed;
  }
  if (prefixOf(text) > version.bits) return { reason: `its prefix is over /${version.bits}` };
  const cidr = networkOf(text);
  if (version === IPV6 && (!cidr.includes(":") || isNat64(cidr))) {
    return { reason: "it stands for IPv4 addresses; write these instead" };
  }
  if (cidr.startsWith(`${formatAddress(bytes)}/`)) return cidr;
  return { reason: `it has host bits; did you mean ${cidr}?` };
}

/** Returns the smaller of two networks if the larger one contains it; otherwise undefined. */
export function intersectCidr(a: string, b: string): string | undefined {
  if (contains(a, b)) return networkOf(b);
  return contains(b, a) ? networkOf(a) : undefined;
}
