import type { EvictRequest } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import type { ClusterCore } from "../../cluster/state/core/cluster_core.ts";
import type { StateFetcher } from "../../cluster/state/state_fetcher.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";

export interface EvictionOptions {
  core: ClusterCore;
  manager: WorkloadManager;
  states: Pick<StateFetcher, "catchUp">;
}

/**
 * Stops this node's instance of a workload if its generation is lower than `generation`. Throws `precondition` if `remainingNodeId` names a
 * node that no longer has an instance: a caller that was cut off does not know that this one has replaced it.
 */
export async function evictLocal(
  { core, manager, states }: EvictionOptions,
  { id, generation, graceMs, remainingNodeId }: Pick<
    EvictRequest,
    "id" | "generation" | "graceMs" | "remainingNodeId"
  >,
): Promise<void> {
  if (remainingNodeId !== "") await states.catchUp(remainingNodeId);
  if (!manager.list().some((each) => each.id === id && each.record.generation < generation)) return;
  if (remainingNodeId !== "" && !core.isStopped(id)) {
    const found = core.find(id), instances = found.kind === "found" ? found.instances : [];
    if (
      !instances.some(({ nodeId, workload }) => nodeId === remainingNodeId && workload.status !== "stopping")
    ) {
      throw new RuntimeError(
        "precondition",
        `Cannot end this instance of workload "${id}": it has already replaced the earlier one`,
      );
    }
  }
  await manager.stop(id, { graceMs });
}
