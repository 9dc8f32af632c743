import { overlaps } from "../../../../runtime/lib/cidr.ts";
import { type Claims, describeOverlap, virtualNetworkOf } from "./claims.ts";

/** Maximum number of address conflicts that a node reports. Further conflicts are omitted. */
export const MAX_CLASHES = 16;

/**
 * A conflict between the address ranges of workloads and addresses that the node's machine or another node
 * uses differently. `text` is a sentence without its subject, which is the node, such as "has the subnet …".
 */
export interface Clash {
  text: string;
  remedy: string;
}

/** The local node's address ranges and host routes. All networks are in IPv4 CIDR notation. */
export interface ClashOptions {
  nodeId: string;
  own: { cidr: string; virtualNetwork: string; routes: readonly string[] };
  nameOf: (nodeId: string) => string;
}

/**
 * Finds conflicts between IP address ranges. Checks this node's ranges and the other nodes' subnets against
 * this machine's routes, and against the ranges that the oldest node uses.
 */
export function findClashes(claims: Claims, { nodeId, own, nameOf }: ClashOptions): Clash[] {
  const clashes: Clash[] = [];
  const furtherOf = (id: string) => claims.furtherOf(id).map(({ cidr }) => cidr);
  const routeInto = (cidr: string) => own.routes.find((route) => overlaps(cidr, route));
  for (const cidr of [own.cidr, ...furtherOf(nodeId)].filter(routeInto)) {
    clashes.push({
      text: `has the subnet ${cidr}, which overlaps its route to ${routeInto(cidr)}`,
      remedy: "give it another --subnet",
    });
  }
  const shared = routeInto(own.virtualNetwork);
  if (shared !== undefined) {
    clashes.push({
      text:
        `has a route to ${shared}, where a virtual address of ${own.virtualNetwork} can hide a host from workloads`,
      remedy: "give all nodes another --virtual-network",
    });
  }
  const { oldest = nodeId } = claims;
  const usual = oldest === nodeId ? own.virtualNetwork : virtualNetworkOf(claims.get(oldest)!);
  if (usual !== own.virtualNetwork) {
    clashes.push({
      text: `has its virtual addresses in ${own.virtualNetwork}, but node "${nameOf(oldest)}" in ${usual}`,
      remedy: "give all nodes the same --virtual-network",
    });
  }
  for (const id of claims.nodeIds.filter((id) => id !== nodeId)) {
    for (const cidr of [claims.get(id)!.cidr, ...furtherOf(id)]) {
      const overlap = describeOverlap(cidr, own);
      if (overlap === undefined) continue;
      clashes.push({
        text: `cannot reach subnet ${cidr} of node "${nameOf(id)}": ${overlap}`,
        remedy: "give that node another --subnet",
      });
    }
  }
  return clashes.slice(0, MAX_CLASHES);
}
