import type { NodesStateResponse } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { FindNameResponse } from "../../proto/gen/hypercore/v1/name_pb.ts";

/** What a name refers to in the cluster. */
export type NameUses = Omit<FindNameResponse, "$typeName">;

/** Returns what a name refers to among the listed workloads. Implements `NameService.Find`. */
export function usesOfName(name: string, { states }: NodesStateResponse): NameUses {
  const workloads = states.flatMap(({ workloads }) => workloads);
  return {
    workloadId: workloads.find(({ sourceRequest }) => sourceRequest?.name === name)?.id ?? "",
    isApplication: workloads.some(({ sourceRequest }) => sourceRequest?.replica?.application === name),
  };
}
