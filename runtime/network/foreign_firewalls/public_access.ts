/** Finds out whether a machine's firewall closes a published port to clients with a public address. */

import { isIPv6 } from "node:net";
import { TUNNEL_INTERFACE } from "../interface_names.ts";
import { blocksOfClient, blocksOfForwarding, type Firewall } from "./blocks.ts";
import { type Connection, outerInterfaces, type Ports, type Site } from "./needs.ts";
import { forwardedVisitOf, internetVisitors, visitOf } from "./visitors.ts";

/** Maximum length of a range whose ports are all evaluated. Of a longer range, only both ends are. */
const MAX_EVALUATED_PORTS = 128;

/** Published ports. `containerPort` is the container's port to which the first of them leads. */
export interface EvaluatedPorts extends Ports {
  containerPort: number;
  /** The only address on which the ports are published, if there is one. */
  hostAddress?: string;
}

/** A node's machine. `gateway` is that of its workloads, and `workload` an address that a workload could have. */
export interface EvaluatedMachine extends Pick<Site, "interfaces"> {
  firewall: Firewall;
  gateway: string;
  workload: string;
}

/**
 * Returns to which public clients a firewall certainly closes at least one of the ports.
 *
 * A port that is closed for IPv4 counts as closed for `all`, because rules that name IPv4 networks say nothing
 * about IPv6. The reverse holds only on a machine without IPv4, because many operators block IPv6 altogether.
 */
export function closedFamilies(ports: EvaluatedPorts, machine: EvaluatedMachine): "all" | "ipv6" | "none" {
  const { firewall, firewall: { uplinks = [] } } = machine;
  const { hostAddress } = ports;
  const outer = outerInterfaces(machine.interfaces);
  const withRoute = outer.filter(({ name }) => uplinks.includes(name));
  // A node without a default route still gets visitors through other nodes.
  const entrances = withRoute.length > 0 ? withRoute : outer;
  const served = entrances.map((each) => ({ ...each, address: hostAddress ?? each.address }));
  const visitors = internetVisitors(served);
  const closed = visitors.filter((visitor) =>
    partsOf(ports).some((part) => {
      const visit = visitOf(visitor, part);
      return blocksOfClient(visit, firewall).length > 0 || isDroppedOnTheWay(visit, { ...machine, ...part });
    })
  );
  if (closed.length === 0) return "none";
  const isIpv6Only = closed.every(({ address }) => isIPv6(address)) &&
    visitors.some(({ address }) => !isIPv6(address));
  return isIpv6Only ? "ipv6" : "all";
}

/** Splits a range into the single ports at which a firewall is evaluated. */
export function partsOf<T extends EvaluatedPorts>(ports: T): T[] {
  const count = ports.lastPort - ports.port + 1;
  const offsets = count > MAX_EVALUATED_PORTS ? [0, count - 1] : [...Array(count).keys()];
  return offsets.map((offset) => ({
    ...ports,
    port: ports.port + offset,
    lastPort: ports.port + offset,
    containerPort: ports.containerPort + offset,
  }));
}

/**
 * Reports whether rules for forwarded packets, such as those in DOCKER-USER, drop a visitor. Rules that also
 * drop what other nodes forward do not count: these are a fault, which `check` reports.
 */
function isDroppedOnTheWay(
  visit: Connection,
  { firewall, gateway, workload: address, containerPort: port }: EvaluatedMachine & EvaluatedPorts,
): boolean {
  if (visit.family !== "ip") return false;
  const workload = { address, port };
  if (blocksOfForwarding(visit, { firewall, workload }).length === 0) return false;
  const client = { via: [TUNNEL_INTERFACE], address: gateway };
  return blocksOfClient({ ...forwardedVisitOf(visit, workload), client }, firewall).length === 0;
}
