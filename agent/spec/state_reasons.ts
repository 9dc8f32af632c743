import type { WorkloadState } from "../../proto/gen/cluster/services/api/cluster_pb.ts";

/**
 * The reasons in a workload's state that other nodes act on, by `reason_code`. Each value is the prefix of
 * the `reason` text.
 */
export const STATE_REASONS = {
  /** The process has exited, and is about to be restarted. */
  "exited": "ended: ",
  /** An operator has stopped the workload. Also set while its process is still exiting. */
  "stopped-on-request": "stopped on request",
  "node-shutting-down": "its node is shutting down",
  /** A request has arrived for a sleeping workload, and its node could not start it. */
  "cannot-wake": "it cannot wake",
  /** The workload is not restarted, because its last start has failed. The text is that error. */
  "cannot-start": "",
  /** The process of a stopping replica has exited, and only its container is left to remove. */
  "removing-container": "its container is being removed",
  /** A mirrored volume is mounted only after a comparison or resync, whose progress follows in the text. */
  "awaits-copies": "it starts once the copies of",
} as const;

/** The reason of a workload that its scope's suspension has stopped. Its code is "stopped-on-request". */
export const SUSPENDED = `${STATE_REASONS["stopped-on-request"]}, because its scope is suspended`;

/** Why nothing can enter a paused sandbox. */
export const PAUSED = "the sandbox is paused; resume it first, for example with E2B's connect";

/** Why a paused sandbox keeps a node from being drained or removed, and what the operator can do. */
export const PAUSED_STAY =
  "it is a paused sandbox, which neither moves nor expires, and keeps its files through " +
  'a reboot; let its client resume it, or delete it with "hypercore remove"';

/** Says how a workload's process has ended. */
export function exitText(exitCode: number | undefined): string {
  return exitCode === undefined ? "its process is gone" : `exit code ${exitCode}`;
}

export type ReasonCode = keyof typeof STATE_REASONS;

/** Whether a workload's state has the reason with this code. */
export function hasReason({ reasonCode }: Pick<WorkloadState, "reasonCode">, code: ReasonCode): boolean {
  return reasonCode === code;
}
