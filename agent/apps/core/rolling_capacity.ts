import type { Usage } from "../../workloads/admission.ts";
import { fits, type FreeCapacities, minus, total } from "./packing.ts";
import { type CapacityPlan, type NewReplica, planCapacity } from "./capacity_plan.ts";
import { laneOf, paceOf } from "./update_pace.ts";

/**
 * A new replica in an update. `slot` is its index within the service, starting at 1. `lanes` is the number of
 * steps in the service's rolling update, each of which replaces one old replica.
 */
export interface Successor extends NewReplica {
  slot: number;
  lanes: number;
}

/** An old replica whose resources a rolling update would free. */
export interface Predecessor {
  service: string;
  slot: number;
  nodeId: string;
  usage: Usage;
}

/**
 * A placement of new replicas, in which some services may have to be replaced one replica at a time in order
 * to fit.
 */
export interface RollingCapacityPlan extends CapacityPlan {
  /**
   * The update order ("stop-first" or "start-first") forced on services by a lack of capacity, by service
   * name. See `AppRevision.forced_orders`.
   */
  forcedOrders: Record<string, string>;
}

interface Cluster {
  /** The free capacity of each node while the old replicas are still running. */
  freeCapacities: FreeCapacities;
  predecessors: readonly Predecessor[];
  nameOf: (nodeId: string) => string;
}

/**
 * Plans on which nodes new replicas fit, like {@linkcode planCapacity}. Also counts the capacity that becomes
 * free as a rolling update stops old replicas. If capacity is still short, forces as few services as possible
 * to update one replica at a time. Such a service starts each new replica before stopping the old one, if
 * both fit.
 */
export function planRollingCapacity(
  replicas: readonly Successor[],
  cluster: Cluster,
): { problem: string } | RollingCapacityPlan {
  const together = planCapacity(replicas, cluster);
  if (!("problem" in together)) return { ...together, forcedOrders: {} };
  // Find the services whose rolling update could be reordered to save capacity. Leave out services with
  // `stopFirst`, which must never run in two versions at once.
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
 * Plans on which nodes new replicas will run, keeping each service on the node that has its host files. That
 * is its home node, or the node whose directories are about to be copied into its volumes. `sourceNodes` maps
 * service names to those node names. Returns undefined if the services do not fit there. See {@linkcode
 * planRollingCapacity}.
 */
export function planAtSources(
  replicas: readonly Successor[],
  { sourceNodes, ...cluster }: Cluster & { sourceNodes?: ReadonlyMap<string, string> },
): RollingCapacityPlan | undefined {
  if (!sourceNodes?.size) return undefined;
  const near = atSources(replicas, { ...cluster, sourceNodes });
  const plan = planRollingCapacity(near, cluster);
  if ("problem" in plan) return undefined;
  // Find the replicas that were restricted to the node that has the files for seeding their volumes, and
  // record that node in the plan. Those volumes may not exist yet, so nothing else would make the rollout
  // choose that node.
  const led = near.filter(({ nodeIds }, at) => nodeIds.length < replicas[at].nodeIds.length);
  for (const { id, nodeIds: [nodeId] } of led) plan.plannedNodes[id] = nodeId;
  return plan;
}

/**
 * Restricts each replica to the node that `sourceNodes` names for its service, provided that node would admit
 * the replica.
 */
export function atSources(
  replicas: readonly Successor[],
  { nameOf, sourceNodes }: Pick<Cluster, "nameOf"> & { sourceNodes?: ReadonlyMap<string, string> },
): Successor[] {
  return replicas.map((replica) => {
    const nodeIds = replica.nodeIds.filter((id) => nameOf(id) === sourceNodes?.get(replica.service.name));
    return nodeIds.length > 0 ? { ...replica, nodeIds } : replica;
  });
}

/**
 * Plans rolling updates in which each new replica reuses the CPU and memory of an old replica that stopped
 * before it. Only what a new replica needs beyond that has to fit into the nodes' free capacity.
 */
function planInTurns(
  replicas: readonly Successor[],
  { freeCapacities, predecessors, nameOf, orders }: Cluster & { orders: ReadonlyMap<string, string> },
): RollingCapacityPlan | undefined {
  const left = new Map(freeCapacities);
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
  const plan = planCapacity(replicas.map((replica) => heirs.get(replica.id) ?? replica), {
    freeCapacities,
    nameOf,
    plansAll: services.size > 1,
  });
  return "problem" in plan ? undefined : { ...plan, forcedOrders: Object.fromEntries(orders) };
}
