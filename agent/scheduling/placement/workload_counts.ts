/**
 * The numbers of workloads per node that one placement has learned from concurrent placements. The nodes' own
 * reports may not include these new workloads yet. Dispose of this object when the placement has finished.
 */
export interface KnownCounts extends Disposable {
  /** A lower bound on each node's number of workloads, by node id. */
  readonly least: ReadonlyMap<string, number>;
  /** Tells all placements in progress on this node that the node `nodeId` runs at least `count` workloads. */
  raise(nodeId: string, count: number): void;
}

/**
 * Shares the number of workloads per node among the placements that run concurrently on this node. Otherwise
 * they would all see the same load, and choose the same node. A placement that begins later does not need
 * these counts, because the nodes' own reports then include the new workloads.
 */
export class WorkloadCounts {
  readonly #placements = new Set<Map<string, number>>();

  begin(): KnownCounts {
    const least = new Map<string, number>();
    this.#placements.add(least);
    return {
      least,
      raise: (nodeId, count) => {
        for (const each of this.#placements) each.set(nodeId, Math.max(count, each.get(nodeId) ?? 0));
      },
      [Symbol.dispose]: () => void this.#placements.delete(least),
    };
  }
}

/**
 * Message of the `conflict` error with which a node rejects a new workload if it has more workloads than the
 * node that chose it had assumed.
 */
export const MORE_WORKLOADS = "another one has just started here";
