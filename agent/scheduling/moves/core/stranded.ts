/**
 * What becomes of a stranded workload: one that was stopped for a move which has ended halfway, after its mirrored volumes had gone to
 * the other node. The old node may be the only one that has its configuration. See docs/explanations/applications.md.
 *
 * @module
 */

/** Time for which the holder may fail to start the workload before the old node takes the volumes back, milliseconds. */
export const TAKE_BACK_MS = 10_000;

/** What the old node knows. */
export interface Stranding {
  /**
   * `answers`: it has just sent its state. `silent`: it has not, but counts as live. `failed`: it has just become unreachable, during the
   * move. `down`: it is unreachable, perhaps only because the old node has just started.
   */
  holder: "answers" | "silent" | "failed" | "down";
  /** The holder's instance, by its latest known state. */
  successor: "none" | "starting" | "started";
  /** The other workloads there that are of its group or mount its volumes. They count as starting until their first health check has a result. */
  group: "none" | "starting" | "started";
  /** Whether the old node has copies in sync, and does not shut down. */
  canTakeBack: boolean;
  /** Time for which the workload has been stranded without a start in progress, milliseconds. */
  strandedMs: number;
}

/** `fail-over`: start it on a third node with copies in sync. */
export type Rescue = "wait" | "remove" | "start-on-holder" | "take-back" | "fail-over";

/** Returns the old node's next step. It removes its instance only once another one has started. */
export function nextRescue({ holder, successor, group, canTakeBack, strandedMs }: Stranding): Rescue {
  if (holder === "silent") return "wait";
  // From then on, the holder's failure is an ordinary one.
  if (successor === "started") return "remove";
  const wayBack = canTakeBack ? "take-back" : "fail-over";
  if (holder === "failed") return wayBack;
  // The group fails over without it, and its application then starts it.
  if (holder === "down" && group === "started") return "remove";
  const isLate = strandedMs >= TAKE_BACK_MS;
  if (holder === "down") return isLate ? wayBack : "wait";
  if (successor === "starting" || group === "starting") return "wait";
  return isLate && canTakeBack && group === "none" ? "take-back" : "start-on-holder";
}
