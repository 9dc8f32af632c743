import type { WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { hasReason } from "../../spec/state_reasons.ts";

/** A workload event, derived from two successive states of the workload's node. `hypercore.v1.WorkloadEvent` lists the types. */
export interface WorkloadChange {
  type:
    | "spawned"
    | "started"
    | "restart-scheduled"
    | "completed"
    | "failed"
    | "stopped"
    | "healthy"
    | "unhealthy"
    | "backed-up"
    | "backup-failed"
    | "sleeping"
    | "woken"
    | "wake-failed";
  /** Human-readable description of what has happened to the workload. */
  detail: string;
}

/**
 * Compares two successive states of a workload on a node. Returns the event that describes the change; undefined if nothing
 * relevant has changed.
 */
export function changeOf(
  before: WorkloadState | undefined,
  after: WorkloadState | undefined,
): WorkloadChange | undefined {
  if (after === undefined) {
    return before &&
      { type: "stopped", detail: ["stopped and removed", before.notice].filter(Boolean).join("; ") };
  }
  if (before === undefined) {
    return { type: "spawned", detail: `spawned from ${after.sourceRequest?.imageRef}` };
  }
  if (after.status === before.status && after.restarts === before.restarts) {
    const { health, healthReason, reason } = after;
    if (failsToWake(after) && reason !== before.reason) {
      return { type: "wake-failed", detail: reason };
    }
    const isResult = health !== before.health && (health === "healthy" || health === "unhealthy");
    return isResult ? { type: health, detail: healthReason } : backupChange(before, after);
  }
  switch (after.status) {
    case "sleeping":
      return { type: "sleeping", detail: after.reason };
    case "running":
      if (before.status === "sleeping") return { type: "woken", detail: after.lastSleep };
      return { type: "started", detail: startDetail(before, after) };
    case "stopped":
      return { type: "stopped", detail: after.reason };
    case "backing-off":
      return { type: "restart-scheduled", detail: after.reason };
    case "completed":
    case "failed":
      return { type: after.status, detail: after.reason };
    default:
      return undefined;
  }
}

function backupChange(before: WorkloadState, { backupProblem }: WorkloadState): WorkloadChange | undefined {
  if (backupProblem === before.backupProblem) return undefined;
  return backupProblem === ""
    ? { type: "backed-up", detail: "backups of its volumes succeed again" }
    : { type: "backup-failed", detail: backupProblem };
}

function startDetail(before: WorkloadState, after: WorkloadState): string {
  const { restarts, notice, crashes, exitReason, exitCode } = after;
  // If the crash count has risen, name the last exit as the cause of the restart. The status cannot show
  // this, because the first restart is so quick that other nodes may never see the workload as crashed.
  const cause = crashes > before.crashes ? ` after ${exitReason || `exit code ${exitCode}`}` : "";
  const restart = restarts > before.restarts ? `restart ${restarts}${cause}` : "";
  return notice === before.notice ? restart : `${restart}; ${notice}`;
}

/** Returns whether a sleeping workload has received a request, but its node lacks the capacity to wake it. */
export function failsToWake(state: Pick<WorkloadState, "status" | "reasonCode">): boolean {
  return state.status === "sleeping" && hasReason(state, "cannot-wake");
}
