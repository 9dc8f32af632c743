/** What one placement knows of the starts that its offers may not include yet. Dispose of it when the placement has ended. */
export interface KnownCounts extends Disposable {
  /** Number of workloads that nodes have at least, by node id. */
  readonly least: ReadonlyMap<string, number>;
  /** Tells all placements in progress on this node that a node has at least `count` workloads. */
  raise(nodeId: string, count: number): void;
}

/**
 * Lets the placements of this node count each other's choices. Without that, those that run at the same time would get the same offers,
 * and choose the same node. A placement that begins later learns of these choices from its offers.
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

/** Message of the `conflict` with which a node refuses a start because it has more workloads than the placer has counted there. */
export const MORE_WORKLOADS = "Cannot take the workload: another one has just started here";
