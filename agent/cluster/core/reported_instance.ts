import { create } from "@bufbuild/protobuf";
import { PendingMoveSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ListedInstance } from "./reads.ts";

/**
 * Returns the instance that reports show for a workload, given its highest-ranked instance. During a move, the
 * new instance ranks highest from the beginning, but the old instance serves until the new one is healthy. In
 * that case, returns the old instance with a `pendingMove` that names the new node.
 *
 * Use this only for reports. Decisions about a workload must follow the highest-ranked instance.
 */
export function reportedInstance(best: ListedInstance): ListedInstance {
  const { predecessor, nodeName, workload: { status, health } } = best;
  if (predecessor === undefined) return best;
  const published = predecessor.workload.pendingMove;
  // Keep the failure of an earlier attempt until the move has succeeded, so that its warning does not flap.
  if (published?.isBlocked) return predecessor;
  const isStarting = status === "starting" || (status === "running" && health === "starting");
  const pendingMove = create(PendingMoveSchema, {
    cause: published?.cause,
    reason: isStarting
      ? `the move to ${nodeName} is in progress`
      : `its new instance on ${nodeName} is ${status === "running" ? health : status}`,
    isBlocked: !isStarting,
  });
  return { ...predecessor, workload: { ...predecessor.workload, pendingMove } };
}
