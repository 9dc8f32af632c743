import { RuntimeError } from "../../../runtime/lib/errors.ts";
import type { ClusterView } from "../../cluster/state/cluster_view.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import type { KnownWorkload } from "../../trust/policy/query.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";

export interface RequestFinderOptions {
  manager: Pick<WorkloadManager, "list">;
  view: Pick<ClusterView, "find">;
  network: Pick<PeerNetwork, "peer">;
}

/** Finds the spawn request of any workload in the cluster. */
export class RequestFinder {
  readonly #options: RequestFinderOptions;

  constructor(options: RequestFinderOptions) {
    this.#options = options;
  }

  /**
   * Returns the complete request of a workload; undefined if the workload does not exist. Fetches the request from the workload's
   * node if the published one is truncated.
   */
  async find(idOrName: string): Promise<KnownWorkload | undefined> {
    const { manager, view, network } = this.#options;
    const own = manager.list().find(({ id, spec }) => id === idOrName || spec.name === idOrName);
    if (own !== undefined) return { id: own.id, request: own.record.request };
    try {
      const { nodeId, workload: { id, sourceRequest, requestIsCut } } = view.find(idOrName);
      const request = requestIsCut
        ? (await network.peer(nodeId).fetchRequest({ id })).request
        : sourceRequest;
      return request && { id, request };
    } catch (error) {
      if (error instanceof RuntimeError && error.code === "not-found") return undefined;
      throw error;
    }
  }
}
