/**
 * Sample external clients ("visitors") of published ports. They stand for all clients from the internet or
 * the LAN when a firewall's rules are evaluated. No packet is sent to them.
 */

import { isIPv4, isIPv6 } from "node:net";
import { ipv4Number, ipv4Text } from "../../lib/ipv4.ts";
import { INTERFACE_PREFIX, PORT_LOOP_PREFIX } from "../interface_names.ts";
import { isPrivateAddress } from "../../access/private_address.ts";
import { STRANGER } from "./chains.ts";
import { type Connection, outerInterfaces, type Ports, type Site, VISITOR_NEEDS } from "./needs.ts";

/** Maximum prefix length of a network that still has addresses for other machines, in bits. */
const MAX_LAN_PREFIX = 30;

/** A sample client on another machine, used to test whether the firewall rules would let it connect. */
export interface Visitor {
  origin: keyof typeof VISITOR_NEEDS;
  address: string;
  /** Name of the interface through which this external client's packets arrive. */
  via: string;
  /** The address of this machine to which the external client connects. */
  destination: string;
}

/**
 * Returns sample IPv4 clients for evaluating firewall rules: one from the internet for each interface in
 * `uplinks`, and one from each private network of the machine.
 */
export function visitorsOf(interfaces: Site["interfaces"], uplinks: readonly string[] = []): Visitor[] {
  const own = outerInterfaces(interfaces).filter(({ address }) => isIPv4(address));
  const fromInternet = internetVisitors(own.filter(({ name }) => uplinks.includes(name)));
  const fromLan = own.flatMap(({ name: via, address: destination, cidr = "" }): Visitor[] => {
    const prefixBits = Number(cidr.split("/")[1]);
    const isLan = isPrivateAddress(destination) && prefixBits <= MAX_LAN_PREFIX;
    return isLan ? [{ origin: "lan", address: neighborOf(destination, prefixBits), via, destination }] : [];
  });
  return [...fromInternet, ...fromLan];
}

/** Returns a client from the internet for each of the interfaces, and for each IP version that it has. */
export function internetVisitors(interfaces: Site["interfaces"]): Visitor[] {
  const groups = Map.groupBy(interfaces, ({ name, address }) => `${name} ${isIPv6(address)}`);
  return Array.from(groups.values(), (group): Visitor => {
    const { name: via, address: destination } = group.find(({ address }) => !isPrivateAddress(address)) ??
      group[0];
    const address = STRANGER[isIPv6(destination) ? "ip6" : "ip"];
    return { origin: "internet", address, via, destination };
  });
}

/**
 * Returns an external client's connection to published ports, as the firewall sees it on arrival, before it
 * is forwarded to a workload.
 */
export function visitOf(
  { origin, address, via, destination }: Visitor,
  { protocol, port, lastPort }: Ports,
): Connection {
  return {
    need: origin,
    family: isIPv6(address) ? "ip6" : "ip",
    protocol,
    port,
    lastPort,
    isPublished: false,
    client: { via: [via], address },
    server: { address: destination },
  };
}

/**
 * Returns an external client's connection to a published port, as the firewall sees it while the node
 * forwards it to a workload. `port` is the workload's port, or 0 if it is unknown.
 */
export function forwardedVisitOf(
  visit: Connection,
  workload: { address?: string; port: number },
): Connection {
  return {
    ...visit,
    port: workload.port,
    lastPort: workload.port,
    originalPort: visit.port,
    isPublished: true,
    client: { ...visit.client, via: [`${PORT_LOOP_PREFIX}0b`], replyVia: visit.client.via },
    server: { via: [`${INTERFACE_PREFIX}v0`], address: workload.address },
  };
}

/**
 * Reports whether a finding about dropped traffic concerns only one kind of external client of a published
 * port: those from the internet, or those from the LAN.
 */
export function isForVisitors({ need }: { need: string }): boolean {
  return Object.hasOwn(VISITOR_NEEDS, need);
}

/**
 * Returns another address in the same network. It is taken from the middle, because the addresses at both
 * ends usually belong to routers, which often have their own firewall rules.
 */
function neighborOf(address: string, prefixBits: number): string {
  const size = 2 ** (32 - prefixBits);
  const own = ipv4Number(address);
  const middle = own - own % size + size / 2;
  return ipv4Text(middle === own ? middle - 1 : middle);
}
