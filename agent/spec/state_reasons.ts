import type { WorkloadState } from "../../proto/gen/cluster/services/api/cluster_pb.ts";

/**
 * The reasons of a workload's state that other nodes act on, by their `reason_code`. Each value is the text with which that `reason`
 * begins. 0.4.0 sends no codes and recognizes these texts, so they must stay for as long as a cluster can contain nodes of 0.4.0.
 */
export const STATE_REASONS = {
  /** The process has exited, and is about to be restarted. */
  "exited": "ended: ",
  /** An operator has stopped the workload. Also set while its process is still exiting. */
  "stopped-on-request": "stopped on request",
  "node-shutting-down": "its node is shutting down",
  /** A request has arrived for a sleeping workload, and its node could not start it. */
  "cannot-wake": "it cannot wake",
} as const;

export type ReasonCode = keyof typeof STATE_REASONS;

/** Reports whether a workload's state has the reason with this code, also if a node of 0.4.0 has published the state. */
export function hasReason(
  { reason, reasonCode }: Pick<WorkloadState, "reason"> & { reasonCode?: string },
  code: ReasonCode,
): boolean {
  return reasonCode ? reasonCode === code : reason.startsWith(STATE_REASONS[code]);
}
