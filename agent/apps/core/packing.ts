import type { Usage } from "../../workloads/admission.ts";

/** The resources that the replicas on a node compete for. */
export const RESOURCES = ["memoryBytes", "milliCpus", "workloads", "addresses"] as const;
/**
 * Maximum number of assignments of replicas to nodes that one search tries. If none of them fits, the change
 * is rejected.
 */
export const MAX_PACKING_TRIES = 5_000;

/** A set of replicas that must start on the same node. */
export interface Bundle {
  /** Workload ids of the replicas in the bundle. */
  ids: readonly string[];
  /**
   * Names of the services to which the replicas in this bundle belong. Two bundles whose lists begin with the
   * same service are spread across nodes.
   */
  services: readonly string[];
  /** Returns how many bundles of this bundle's first service a node may get. */
  roomOn: (nodeId: string) => number;
  /**
   * Names and digests of the images that this set of replicas runs, counting only replicas with volumes. Two
   * sets with the same such image are probably members of one clustered database, so putting them on
   * different nodes takes priority.
   */
  images: readonly string[];
  needs: Usage;
  /**
   * Ids of the nodes that would accept all replicas of this bundle, a set of replicas that must be placed on
   * the same node.
   */
  nodeIds: readonly string[];
  /** Returns how strongly the placement policies prefer a node. Higher is better. */
  preferenceOf: (nodeId: string) => number;
}

/** The free capacity of a node. */
export interface FreeCapacity extends Usage {
  /** Advice on how an operator can give the node more IP addresses. */
  addressRemedy?: string;
}

/** The free capacity of each node, by node id. */
export type FreeCapacities = ReadonlyMap<string, FreeCapacity>;

/**
 * Assigns a node id to each bundle (a set of replicas that must share a node) so that all bundles fit, or
 * returns undefined if it finds no such assignment. This is bin packing by backtracking. The first search
 * spreads the bundles, and the second fills one node after another.
 */
export function pack(
  bundles: readonly Bundle[],
  freeCapacities: FreeCapacities,
): Map<Bundle, string> | undefined {
  const hardestFirst = bundles.toSorted((a, b) =>
    a.nodeIds.length - b.nodeIds.length || b.needs.memoryBytes - a.needs.memoryBytes ||
    b.needs.milliCpus - a.needs.milliCpus
  );
  return search(hardestFirst, { freeCapacities, spreads: true }) ??
    search(hardestFirst, { freeCapacities, spreads: false });
}

function search(
  bundles: readonly Bundle[],
  { freeCapacities, spreads }: { freeCapacities: FreeCapacities; spreads: boolean },
): Map<Bundle, string> | undefined {
  const left = new Map(freeCapacities);
  const chosen = new Map<Bundle, string>();
  let tries = 0;
  const assign = (at: number): boolean => {
    if (at === bundles.length) return true;
    const bundle = bundles[at];
    const placed = Map.groupBy(
      chosen.keys().filter(({ services }) => services[0] === bundle.services[0]),
      (each) => chosen.get(each),
    );
    const siblings = (id: string) => placed.get(id)?.length ?? 0;
    const free = (id: string) => left.get(id)!.memoryBytes;
    const set = Map.groupBy(
      chosen.keys().filter(({ images }) => images.some((each) => bundle.images.includes(each))),
      (each) => chosen.get(each),
    );
    const members = (id: string) => set.get(id)?.length ?? 0;
    const nodeIds = bundle.nodeIds
      .filter((id) => fits(bundle.needs, left.get(id)!) && siblings(id) < bundle.roomOn(id))
      .sort((a, b) =>
        spreads
          ? members(a) - members(b) || siblings(a) - siblings(b) ||
            bundle.preferenceOf(b) - bundle.preferenceOf(a) || free(b) - free(a) ||
            left.get(b)!.workloads - left.get(a)!.workloads
          : free(a) - free(b)
      );
    for (const id of nodeIds) {
      if (++tries > MAX_PACKING_TRIES) return false;
      const capacity = left.get(id)!;
      left.set(id, minus(capacity, bundle.needs));
      chosen.set(bundle, id);
      if (assign(at + 1)) return true;
      left.set(id, capacity);
      chosen.delete(bundle);
    }
    return false;
  };
  return assign(0) ? chosen : undefined;
}

/**
 * Returns whether all bundles (sets of replicas that must share a node) fit in whatever order they are
 * placed. This is true if, for each bundle, all other bundles together are too small to fill every node that
 * could take it.
 */
export function fitInAnyOrder(bundles: readonly Bundle[], freeCapacities: FreeCapacities): boolean {
  const all = total(bundles.map(({ needs }) => needs));
  return bundles.every(({ needs, nodeIds }) => {
    const slacks = nodeIds.map((id) => freeCapacities.get(id)!).filter((capacity) => fits(needs, capacity))
      .map((capacity) => minus(capacity, needs));
    let filled = 0;
    for (const resource of RESOURCES) {
      let others = all[resource] - needs[resource];
      for (const slack of slacks.map((each) => each[resource]).sort((a, b) => a - b)) {
        others -= slack;
        if (others > 0) filled++;
      }
    }
    return filled < slacks.length;
  });
}

export function fits(needs: Usage, capacity: Usage): boolean {
  return RESOURCES.every((resource) => needs[resource] <= capacity[resource]);
}

export function total(usages: readonly Usage[]): Usage {
  return usageBy((resource) => usages.reduce((sum, each) => sum + each[resource], 0));
}

/** Subtracts `b` from `a` for each resource, clamping at zero. */
export function minus(a: Usage, b: Usage): Usage {
  return usageBy((resource) => Math.max(0, a[resource] - b[resource]));
}

function usageBy(amount: (resource: keyof Usage) => number): Usage {
  return {
    memoryBytes: amount("memoryBytes"),
    milliCpus: amount("milliCpus"),
    workloads: amount("workloads"),
    addresses: amount("addresses"),
  };
}
