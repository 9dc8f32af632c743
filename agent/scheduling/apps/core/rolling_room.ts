import type { Usage } from "../../../workloads/admission.ts";
import { fits, minus, type Rooms, total } from "./packing.ts";
import { type NewReplica, planRoom, type RoomPlan } from "./room_plan.ts";
import { laneOf, paceOf } from "./update_pace.ts";

/** A new replica with its index within its service, from 1, and the number of lanes of that service's update. */
export interface Successor extends NewReplica {
  slot: number;
  lanes: number;
}

/** An old replica whose room a rolling update would free. */
export interface Predecessor {
  service: string;
  slot: number;
  nodeId: string;
  usage: Usage;
}

/** Where new replicas find room, if need be one after the other. */
export interface RollingRoomPlan extends RoomPlan {
  /** See `AppRevision.forced_orders`. */
  forcedOrders: Record<string, string>;
}

interface Cluster {
  /** What is left beside the predecessors. */
  rooms: Rooms;
  predecessors: readonly Predecessor[];
  nameOf: (nodeId: string) => string;
}

/**
 * Like {@linkcode planRoom}, but counts on the room that rolling updates free. If that is not enough, it rolls services one replica at
 * a time: only those that it must, and with the new replica first where that fits.
 */
export function planRollingRoom(
  replicas: readonly Successor[],
  cluster: Cluster,
): { problem: string } | RollingRoomPlan {
  const together = planRoom(replicas, cluster);
  if (!("problem" in together)) return { ...together, forcedOrders: {} };
  // A service that is to stop as a whole must never run in two versions.
  const names = new Set(
    replicas.filter(({ service, lanes }) => lanes > 1 && !service.stopFirst).map(({ service }) =>
      service.name
    ),
  );
  let orders = new Map(Array.from(names, (name) => [name, "stop-first"]));
  const declared = planInTurns(replicas, { ...cluster, orders: new Map() });
  if (declared !== undefined) return declared;
  let best = planInTurns(replicas, { ...cluster, orders });
  if (best === undefined) return together;
  for (const name of names) {
    const without = new Map([...orders].filter(([each]) => each !== name));
    for (const milder of [without, new Map(without).set(name, "start-first")]) {
      const plan = planInTurns(replicas, { ...cluster, orders: milder });
      if (plan === undefined) continue;
      [best, orders] = [plan, milder];
      break;
    }
  }
  return best;
}

/**
 * Like {@linkcode planRollingRoom}, but keeps services at their home, and on the nodes whose folders are about to be copied into their
 * volumes. `sourceNodes` has node names by service name. Undefined if that is not possible.
 */
export function planAtSources(
  replicas: readonly Successor[],
  { sourceNodes, ...cluster }: Cluster & { sourceNodes?: ReadonlyMap<string, string> },
): RollingRoomPlan | undefined {
  if (!sourceNodes?.size) return undefined;
  const near = atSources(replicas, { ...cluster, sourceNodes });
  const plan = planRollingRoom(near, cluster);
  if ("problem" in plan) return undefined;
  // A volume that begins empty does not exist yet, so nothing else leads its replica there.
  const led = near.filter(({ nodeIds }, at) => nodeIds.length < replicas[at].nodeIds.length);
  for (const { id, nodeIds: [nodeId] } of led) plan.plannedNodes[id] = nodeId;
  return plan;
}

/** Restricts each replica to the node that `sourceNodes` has for its service, if that would admit it. */
export function atSources(
  replicas: readonly Successor[],
  { nameOf, sourceNodes }: Pick<Cluster, "nameOf"> & { sourceNodes?: ReadonlyMap<string, string> },
): Successor[] {
  return replicas.map((replica) => {
    const nodeIds = replica.nodeIds.filter((id) => nameOf(id) === sourceNodes?.get(replica.service.name));
    return nodeIds.length > 0 ? { ...replica, nodeIds } : replica;
  });
}

/** Gives each replica of a rolled service the room of one that has stopped before it, and packs what it needs beyond that. */
function planInTurns(
  replicas: readonly Successor[],
  { rooms, predecessors, nameOf, orders }: Cluster & { orders: ReadonlyMap<string, string> },
): RollingRoomPlan | undefined {
  const left = new Map(rooms);
  const heirs = new Map<string, NewReplica>();
  const services = Map.groupBy(replicas, ({ service }) => service.name);
  for (const [name, own] of services) {
    const [{ service, lanes }] = own;
    const pace = paceOf(service, { lanes, forcedOrder: orders.get(name) });
    if (pace === undefined) continue;
    const laneOfReplica = ({ slot }: { slot: number }) => laneOf(slot, lanes);
    const old = Map.groupBy(predecessors.filter((each) => each.service === name), laneOfReplica);
    const turns = [...Map.groupBy(own, laneOfReplica)];
    const freed = new Map<string, Usage>();
    for (const [at, [, successors]] of turns.entries()) {
      const ended = pace.stopFirst ? at : at - pace.parallelism;
      for (const { nodeId, usage } of ended < 0 ? [] : old.get(turns[ended][0]) ?? []) {
        freed.set(nodeId, total([usage, freed.get(nodeId) ?? total([])]));
      }
      for (const replica of successors) {
        const [heir] = replica.nodeIds.filter((id) => freed.has(id))
          .map((id) => ({ id, needs: minus(replica.needs, freed.get(id)!) }))
          .filter(({ id, needs }) => !fits(replica.needs, needs) && fits(needs, left.get(id)!))
          .sort((a, b) => a.needs.workloads - b.needs.workloads);
        if (heir === undefined) continue;
        const { id, needs } = heir;
        freed.set(id, minus(freed.get(id)!, replica.needs));
        left.set(id, minus(left.get(id)!, needs));
        heirs.set(replica.id, { ...replica, needs, nodeIds: [id] });
      }
    }
  }
  if (heirs.size === 0) return undefined;
  const plan = planRoom(replicas.map((replica) => heirs.get(replica.id) ?? replica), {
    rooms,
    nameOf,
    plansAll: services.size > 1,
  });
  return "problem" in plan ? undefined : { ...plan, forcedOrders: Object.fromEntries(orders) };
}
