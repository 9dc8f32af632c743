import type { PendingMove } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { someOf } from "../../../runtime/lib/wording/repeats.ts";
import { listedName } from "../../spec/replica_name.ts";
import { hasEnded } from "./instances.ts";
import type { ListedInstance } from "./reads.ts";

/** Describes a node that workloads are to leave, by `PendingMove.cause`. */
const CAUSES: Partial<Record<PendingMove["cause"], string>> = {
  "drain": ", which is being drained",
  "failed-starts": ", where starts keep failing",
  "failing-volume": ", which cannot serve the volumes",
};

/** Returns a sentence that says why `subject`, such as "shop/web.1", has not left its node yet. */
export function pendingMoveText(
  subject: string,
  { nodeName, cause, reason }: PendingMove & { nodeName: string },
): string {
  return `${subject} must still leave ${nodeName}${CAUSES[cause] ?? ""}: ${reason}`;
}

/** Returns the instances on live nodes that are to move and have not moved yet. */
export function withPendingMoves(instances: readonly ListedInstance[]): ListedInstance[] {
  return instances.filter(({ isLive, workload }) =>
    isLive && workload.pendingMove !== undefined && workload.status !== "stopping" && !hasEnded(workload)
  );
}

/** Returns a sentence for each pending move. Workloads that wait for the same reason share a sentence. */
export function pendingMoveSentences(instances: readonly ListedInstance[]): string[] {
  const textOf = (subject: string, { nodeName, workload }: ListedInstance) =>
    pendingMoveText(subject, { nodeName, ...workload.pendingMove! });
  const alike = Map.groupBy(withPendingMoves(instances), (each) => textOf("", each));
  return Array.from(alike.values(), (same) => {
    const names = same.map(({ workload }) => listedName(workload.sourceRequest ?? {}) || workload.id);
    return textOf(someOf(names.sort()), same[0]);
  });
}
