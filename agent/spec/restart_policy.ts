import type { RestartPolicy } from "./spec.ts";

/**
 * Outcome of a workload that has ended permanently: `completed` after exit code 0, `failed` after a failure that its restart policy
 * does not retry.
 */
export type Outcome = "completed" | "failed";

/** A run that ended, or a start that failed. */
export interface RunEnd {
  /** Exit code of the run; absent if unknown, for example after a reboot. */
  exitCode?: number;
  /**
   * Number of ended runs and failed starts since the restart backoff was last reset, including this one. A run of 10 min resets the
   * backoff.
   */
  failures: number;
}

/** Applies a restart policy to the end of a run. Returns the outcome of the workload, or undefined if it restarts. */
export function outcomeOf(policy: RestartPolicy, { exitCode, failures }: RunEnd): Outcome | undefined {
  if (policy.mode === "always") return undefined;
  if (exitCode === 0) return "completed";
  if (policy.mode === "no") return "failed";
  return failures > (policy.maxRestarts ?? Infinity) ? "failed" : undefined;
}
