/**
 * Decides how to recover a stranded workload: one that was stopped for a move that was interrupted after the
 * mirrored volumes had gone to the other node. The old node may be the only one that has the workload's
 * configuration. See docs/explanations/applications.md.
 *
 * @module
 */

/**
 * After an interrupted move, how long the node that has taken over the volumes may take to start the
 * workload, in milliseconds. After that, the old node takes the volumes back.
 */
export const TAKE_BACK_MS = 10_000;

/** What a workload's old node knows about it after an interrupted move has left the workload stopped. */
export interface StrandedState {
  /**
   * The state of the node to which the volumes have moved:
   * - `answers`: it has just sent its state
   * - `silent`: it has not responded, but counts as live
   * - `failed`: it became unreachable during the move
   * - `down`: it is unreachable, perhaps only because this node's agent has just started
   */
  holder: "answers" | "silent" | "failed" | "down";
  /**
   * How far the workload has started on the node that has taken over its volumes, according to that node's
   * latest known state.
   */
  successor: "none" | "starting" | "started";
  /**
   * Whether the other workloads that move together with this one, or share its volumes, have started on the
   * volumes' new node. They count as starting until their first health check has a result.
   */
  group: "none" | "starting" | "started";
  /**
   * Whether the node from which the workload was moving can take the volumes back: it has in-sync copies, and
   * is not shutting down.
   */
  canTakeBack: boolean;
  /**
   * How long the workload has been left stopped by the interrupted move, with no start in progress, in
   * milliseconds.
   */
  strandedMs: number;
}

/**
 * The next step for a workload that an interrupted move has left stopped. `fail-over` starts it on a third
 * node that has in-sync copies of its volumes.
 */
export type RecoveryStep = "wait" | "remove" | "start-on-holder" | "take-back" | "fail-over";

/**
 * Returns what a workload's old node should do next after an interrupted move has left the workload stopped.
 * The old node removes its instance only after another instance has started.
 */
export function nextRecoveryStep(
  { holder, successor, group, canTakeBack, strandedMs }: StrandedState,
): RecoveryStep {
  if (holder === "silent") return "wait";
  // Remove the old instance once the new instance has started. If the new instance's node fails later, the
  // ordinary failover handles that.
  if (successor === "started") return "remove";
  const failbackMethod = canTakeBack ? "take-back" : "fail-over";
  if (holder === "failed") return failbackMethod;
  // The workload was moving together with a group of workloads that share volumes. If the others had started
  // on the destination node, and that node is now down, remove this workload's old instance. The others fail
  // over without it, and the application's controller then starts it on their new node.
  if (holder === "down" && group === "started") return "remove";
  const isLate = strandedMs >= TAKE_BACK_MS;
  if (holder === "down") return isLate ? failbackMethod : "wait";
  if (successor === "starting" || group === "starting") return "wait";
  return isLate && canTakeBack && group === "none" ? "take-back" : "start-on-holder";
}
