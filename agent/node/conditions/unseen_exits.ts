import { create } from "@bufbuild/protobuf";
import { StallSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { UnservedWorkloadsOptions } from "./unserved_workloads.ts";

const UNSEEN_EXIT = create(StallSchema, {
  reason: "its process has exited, and the container runtime of its node does not respond",
});

/**
 * Marks the workloads as stalled whose end the runtime has failed to report, and clears that once it has. So reports are right
 * before the node has a condition, and also if a restart of the runtime averts one.
 */
export async function markUnseenExits(
  { manager, processes }: Pick<UnservedWorkloadsOptions, "manager" | "processes">,
  { isRuntimeInDoubt }: { isRuntimeInDoubt: boolean },
): Promise<void> {
  for (const workload of manager.list()) {
    const { id, stall, version } = workload;
    if (stall === undefined ? !isRuntimeInDoubt : stall !== UNSEEN_EXIT) continue;
    const hasEnded = workload.phase === "running" && await processes.hasEnded(id);
    if (workload.version === version) workload.setStall(hasEnded ? UNSEEN_EXIT : undefined);
  }
}
