import type { VmSpawnRequest, WorkloadState } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { hasEnded } from "../../../cluster/core/instances.ts";
import { maxReplicasPerNode } from "../../../spec/directories.ts";

/** Returns why a node that has `count` replicas of a request's service may get no further one; undefined if it may. */
export function replicaLimitRefusal(request: VmSpawnRequest, count: number): string | undefined {
  const max = maxReplicasPerNode(request);
  if (count < max) return undefined;
  return `it has as many replicas of "${request.replica?.service}" as max_replicas_per_node allows (${max})`;
}

/** Applies `max_replicas_per_node` in a plan or a forecast, which places replicas one after another. */
export class ReplicaLimits {
  /** Number of replicas, by node and service. */
  readonly #counts = new Map<string, number>();

  constructor(workloads: Iterable<{ nodeId?: string; state: WorkloadState }>) {
    for (const { nodeId, state } of workloads) {
      if (nodeId === undefined || hasEnded(state) || state.status === "stopping") continue;
      if (state.sourceRequest !== undefined) this.add([state.sourceRequest], nodeId);
    }
  }

  /** Returns why a node may not get workloads that start together; undefined if it may. */
  refusal(requests: readonly VmSpawnRequest[], nodeId: string): string | undefined {
    return requests.values().filter((request) => maxReplicasPerNode(request) < Infinity).map((request) => {
      const key = keyOf(request, nodeId);
      const others = requests.filter((each) => keyOf(each, nodeId) === key).length - 1;
      return replicaLimitRefusal(request, (this.#counts.get(key) ?? 0) + others);
    }).find((reason) => reason !== undefined);
  }

  add(requests: readonly VmSpawnRequest[], nodeId: string): void {
    for (const key of requests.map((request) => keyOf(request, nodeId))) {
      this.#counts.set(key, (this.#counts.get(key) ?? 0) + 1);
    }
  }
}

function keyOf({ replica }: VmSpawnRequest, nodeId: string): string {
  return `${nodeId} ${replica?.application}/${replica?.service}`;
}
