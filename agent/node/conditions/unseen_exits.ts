import { create } from "@bufbuild/protobuf";
import { StallSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { UnservedWorkloadsOptions } from "./unserved_workloads.ts";

const UNSEEN_EXIT = create(StallSchema, {
  reason: "its process has exited, and the container runtime of its node does not respond",
});

/**
 * Marks a workload as stalled if its process has exited but the container runtime has not reported the exit.
 * Clears the mark once the runtime has.
 *
 * This keeps the workload's status accurate while the runtime hangs and the node has not yet reported that as
 * a fault.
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
