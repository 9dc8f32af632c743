import ipaddr from "ipaddr.js";
import { usableAddresses } from "../../../../gossip/mod.ts";
import type { MachineNetwork } from "../../../cluster/state/own_address.ts";

/**
 * Returns the addresses at which clients most likely reach a machine: at most one per IP version, IPv4 first.
 * Public addresses are preferred. Next, an address on the interface of the default route is preferred over
 * `announced`, the node's address in the cluster.
 */
export function publicAddresses({ addresses, outward }: MachineNetwork, announced: string): string[] {
  const outer = usableAddresses(addresses).filter(({ name, isTransient }) => name === outward && !isTransient)
    .map(({ address }) => address);
  // If the interface has several addresses, prefers the address that the other nodes use, because it is the
  // most stable.
  const all = [...outer.filter((address) => address === announced), ...outer, announced]
    .map((address) => ipaddr.parse(address));
  const isPublic = (address: typeof all[number]) => !NOT_PUBLIC.includes(address.range());
  const [ipv4, ipv6] = ["ipv4", "ipv6"].map((kind) => all.filter((address) => address.kind() === kind));
  const found = [
    ipv4.find(isPublic) ?? ipv4.at(0),
    ipv6.find(isPublic) ?? (ipv4.length > 0 ? undefined : ipv6[0]),
  ];
  return found.flatMap((address) => address?.toString() ?? []);
}

/** Address ranges that are not publicly routable, as named by ipaddr.js. */
const NOT_PUBLIC = ["private", "carrierGradeNat", "uniqueLocal", "linkLocal", "loopback"];
