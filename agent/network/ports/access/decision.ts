/** Decides from the firewalls of a service's nodes whether its ports are closed on all nodes. Does no I/O. */

import { Closure, type PortAccess } from "../../../../proto/gen/hypercore/v1/port_access_pb.ts";

/**
 * Key in `PortAccess.closed_by` for the rules that closed a port under Docker. Those rules vanish with Docker,
 * so no node relies on them, and only a declaration that the port is public removes the entry.
 */
export const DOCKER = "docker";

type ClosedBy = PortAccess["closedBy"];

/** Returns the widest closure that any node has recorded. */
export function closureOf({ closedBy }: Pick<PortAccess, "closedBy">): Closure {
  return Math.max(Closure.NONE, ...Object.values(closedBy));
}

/**
 * Reports whether a node must drop public clients itself. A node whose firewall has closed the port need not,
 * so the exceptions in that firewall, such as an office's address, keep working there.
 */
export function mustClose(access: Pick<PortAccess, "closedBy">, nodeId: string): boolean {
  return DOCKER in access.closedBy || (access.closedBy[nodeId] ?? Closure.NONE) < closureOf(access);
}

/**
 * Returns who closes a port after a deployment. `before` are the entries of the owner's earlier ports that
 * overlap it, and `readings` what the nodes that could be asked have responded.
 *
 * Only its own firewall withdraws a node's entry, so a deployment after a failover opens nothing. The entry
 * of a former member stays until a member has closed the port as widely.
 */
export function closedByAfter(
  before: readonly ClosedBy[],
  { readings, isMember }: { readings: ReadonlyMap<string, Closure>; isMember: (id: string) => boolean },
): ClosedBy {
  const earlier = before.flatMap((each) => Object.entries(each)).sort(([, a], [, b]) => a - b);
  const ofMembers = [...earlier, ...readings].filter(([id]) => isMember(id));
  const widest = Math.max(Closure.NONE, ...ofMembers.map(([, closure]) => closure));
  const kept = earlier.filter(([id, closure]) => isMember(id) || id === DOCKER || closure > widest);
  return Object.fromEntries([...new Map([...kept, ...readings])].filter(([, each]) => each !== Closure.NONE));
}
