import ipaddr from "ipaddr.js";
import { INTERFACE_PREFIX } from "../interface_names.ts";

/** An address of an interface. `cidr` is the address with its prefix length. */
export interface InterfaceNetwork {
  name: string;
  cidr: string;
}

/**
 * Returns the interface whose network contains the floating `address`, or the reason why this machine cannot
 * take that address.
 */
export function networkOf<T extends InterfaceNetwork>(
  address: string,
  interfaces: readonly T[],
): T | { problem: string } {
  const wanted = ipaddr.parse(address);
  const networks = interfaces.filter(({ name }) => name !== "lo" && !name.startsWith(INTERFACE_PREFIX))
    .flatMap((each) => {
      const [own, prefix] = ipaddr.parseCIDR(each.cidr);
      const isLan = own.kind() === wanted.kind() && own.range() !== "linkLocal" &&
        prefix < own.toByteArray().length * 8;
      return isLan ? [{ each, own, prefix }] : [];
    });
  const found = networks.filter(({ own, prefix }) => wanted.match(own, prefix))
    .toSorted((a, b) => b.prefix - a.prefix);
  if (found.length === 0) {
    const known = networks.map(({ each }) => each.cidr).join(", ") || "it has none of this IP version";
    return { problem: `it is in no network of this machine (${known})` };
  }
  if (found.some(({ own }) => own.toString() === wanted.toString())) {
    return { problem: "it is this machine's own address" };
  }
  const [{ each }] = found;
  const family = wanted.kind() === "ipv4" ? ipaddr.IPv4 : ipaddr.IPv6;
  const reserved = [family.networkAddressFromCIDR(each.cidr), family.broadcastAddressFromCIDR(each.cidr)];
  const isReserved = reserved.some((other) => other.toString() === wanted.toString());
  return isReserved ? { problem: `it is the first or last address of the network ${each.cidr}` } : each;
}
