import type { PendingMove } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { pendingMoveSentences, withPendingMoves } from "../../../cluster/core/pending_move_text.ts";
import type { ListedInstance } from "../../../cluster/core/reads.ts";
import type { Finding } from "./finding.ts";

/** Maximum number of different reasons that one finding names. */
export const MAX_MOVE_REASONS = 3;

/**
 * Returns a finding for each node that workloads are to leave. It is a warning if a move is blocked, and a
 * note while all moves make progress.
 */
export function moveFindings(instances: readonly ListedInstance[]): Finding[] {
  const keyOf = ({ nodeId, workload }: ListedInstance) => `${nodeId} ${workload.pendingMove!.cause}`;
  return Array.from(Map.groupBy(withPendingMoves(instances), keyOf).values(), (pending): Finding => {
    const [{ nodeName, workload: { pendingMove } }] = pending;
    const blocked = pending.filter(({ workload }) => workload.pendingMove!.isBlocked);
    const sentences = pendingMoveSentences(blocked.length > 0 ? blocked : pending);
    const omitted = sentences.length - MAX_MOVE_REASONS;
    const shown = sentences.slice(0, MAX_MOVE_REASONS);
    if (omitted > 0) shown.push(`${omitted} more moves wait for other reasons`);
    const line = {
      topic: "move",
      subject: nodeName,
      aspect: pendingMove!.cause,
      text: shown.join("; "),
    } as const;
    if (blocked.length === 0) return { ...line, status: "ok", isNote: true, remedy: "" };
    return { ...line, status: "warning", remedy: remedyOf(pendingMove!.cause, nodeName) };
  });
}

function remedyOf(cause: PendingMove["cause"], nodeName: string): string {
  switch (cause) {
    case "drain":
      return `correct the cause and run "${commandLine`hypercore node drain ${nodeName}`}" again, ` +
        `or cancel the drain with "${commandLine`hypercore node uncordon ${nodeName}`}"`;
    case "failed-starts":
      return `correct the cause on ${nodeName}, or on another node that has a copy of the volumes`;
    case "failing-volume":
      return `repair the disk of ${nodeName} or free space on it, or let another node with a copy of the volumes take the workload`;
    default:
      return 'look for the cause with "hypercore logs"';
  }
}
