import type { WorkloadState } from "../../proto/gen/cluster/services/api/cluster_pb.ts";

/**
 * The reasons in a workload's state that other nodes act on, by `reason_code`. Each value is the prefix of
 * the `reason` text. Version 0.4.0 sends no codes and matches on these texts, so they must not change while a
 * cluster can contain 0.4.0 nodes.
 */
export const STATE_REASONS = {
  /** The process has exited, and is about to be restarted. */
  "exited": "ended: ",
  /** An operator has stopped the workload. Also set while its process is still exiting. */
  "stopped-on-request": "stopped on request",
  "node-shutting-down": "its node is shutting down",
  /** A request has arrived for a sleeping workload, and its node could not start it. */
  "cannot-wake": "it cannot wake",
  /** The process of a stopping replica has exited, and only its container is left to remove. Version 0.4.0 never reports this. */
  "removing-container": "its container is being removed",
  /** A mirrored volume is mounted only after a comparison or resync, whose progress follows in the text. */
  "awaits-copies": "it starts once the copies of",
} as const;

export type ReasonCode = keyof typeof STATE_REASONS;

/**
 * Whether a workload's state has the reason with this code. Also works for states from 0.4.0 nodes, which
 * send no code.
 */
export function hasReason(
  { reason, reasonCode }: Pick<WorkloadState, "reason"> & { reasonCode?: string },
  code: ReasonCode,
): boolean {
  return reasonCode ? reasonCode === code : reason.startsWith(STATE_REASONS[code]);
}
