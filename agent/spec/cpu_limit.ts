import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";

/**
 * Returns the CPU that a node reserves for a workload, in thousandths of a vCPU: the limit that its request names. A workload that
 * names none counts for none, also if it gets a default limit, so that only memory bounds the number of such workloads.
 */
export function reservedMilliCpus({ cores, milliCpus }: Pick<VmSpawnRequest, "cores" | "milliCpus">): number {
  return milliCpus || cores * 1000;
}
