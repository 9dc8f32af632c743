import type { Offer } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";

/**
 * What the nodes have answered to equal replicas that one node places at the same time. Each replica asks only for the rest. Otherwise
 * each would gossip its own query, and each node would make an offer for each. The chosen node still checks the replica at its start.
 */
export class SharedOffers {
  /** Offers by node id. Refusals are not shared, because they may concern a single replica. */
  readonly offers = new Map<string, Offer | undefined>();
  readonly #retries = new Map<string, number>();

  /** Returns the largest number of retries of one replica that a node has ignored. */
  retriesOf(nodeId: string): number {
    return this.#retries.get(nodeId) ?? 0;
  }

  /** Records that a node has ignored a replica's retry with this number. Those of several replicas may overlap, so they do not add up. */
  ignored(nodeId: string, retry: number): void {
    this.#retries.set(nodeId, Math.max(this.retriesOf(nodeId), retry));
  }
}
