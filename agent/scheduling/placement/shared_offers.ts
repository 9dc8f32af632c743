import type { Offer } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";

/**
 * Shares the nodes' offers to run a replica among identical replicas that this node is placing at the same
 * time. Each replica then asks only the nodes whose offer is still missing. Otherwise each replica would
 * gossip its own query, and every node would answer each one. The chosen node still checks the replica when
 * it starts.
 */
export class SharedOffers {
  /**
   * The nodes' offers to run the replicas, by node id. A node's refusal is not stored here, because it may
   * apply to only one of the replicas.
   */
  readonly offers = new Map<string, Offer | undefined>();
  readonly #retries = new Map<string, number>();

  /**
   * Returns how many times a node was asked again whether it can run a replica, and did not answer. If it was
   * asked about several replicas, returns the highest count for any one of them.
   */
  retriesOf(nodeId: string): number {
    return this.#retries.get(nodeId) ?? 0;
  }

  /**
   * Records that a node has not responded to a repeated request for an offer to run a replica. `retry` is the
   * number of that attempt. Only the highest number is kept, because several replicas may be retrying at the
   * same time.
   */
  ignored(nodeId: string, retry: number): void {
    this.#retries.set(nodeId, Math.max(this.retriesOf(nodeId), retry));
  }
}
