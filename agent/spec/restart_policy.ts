import { backoffMs } from "../../runtime/lib/backoff.ts";
import { inRange, invalid } from "./invalid.ts";
import { MAX_RESTART_LIMIT } from "./limits.ts";

/** Base delay of the exponential backoff between restarts, in milliseconds. */
export const BACKOFF_FIRST_MS = 1_000;
/** Maximum delay before a restart, in milliseconds, as in Docker. */
export const BACKOFF_MAX_MS = 60_000;
/** How long a run must last for the restart backoff to be reset, in milliseconds. */
export const BACKOFF_RESET_MS = 600_000;

/** Restart policy of a workload. After exit code 0, the workload restarts only in the mode `always`. */
export interface RestartPolicy {
  mode: "no" | "on-failure" | "always";
  /** Maximum number of consecutive restarts with `on-failure`. If absent, there is no limit. */
  maxRestarts?: number;
}

/** Parses a restart policy in Docker's notation; empty means `on-failure`. Throws `invalid`. */
export function parseRestart(text: string): RestartPolicy {
  const [, mode, count] =
    /^(no|on-failure|always|unless-stopped)(?::([0-9]{1,7}))?$/.exec(text || "on-failure") ?? [];
  if (mode === undefined || (count !== undefined && mode !== "on-failure")) {
    throw invalid("restart", text, "it must be no, on-failure, on-failure:N, always or unless-stopped");
  }
  if (mode === "no") return { mode };
  if (mode !== "on-failure") return { mode: "always" };
  if (count === undefined) return { mode };
  const maxRestarts = inRange(Number(count), { field: "restart", min: 1, max: MAX_RESTART_LIMIT });
  return { mode, maxRestarts };
}

/** Returns whether a service has no restart policy, and so is not restarted after a failure. */
export function runsOnce({ restart }: { restart: string }): boolean {
  return restart === "" || restart === "no";
}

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

/** A run that ended, or a start that failed (`startedAtMs` absent). */
export interface EndedRun {
  /** Number of consecutive failures before this one: failed starts, and runs of less than 10 min. */
  failures: number;
  startedAtMs?: number;
  endedAtMs: number;
}

/** When a workload is restarted next, and its updated number of consecutive failures. */
export interface RestartPlan {
  failures: number;
  delayMs: number;
  restartAtMs: number;
}

/**
 * Plans the next start with exponential backoff. The first restart is immediate, the next ones wait 1 s, 2 s and so on up to 1 min;
 * a run of 10 min resets the backoff. A failed start has no immediate retry, because it would probably fail again.
 */
export function planRestart({ startedAtMs, endedAtMs, failures }: EndedRun): RestartPlan {
  const hasRun = startedAtMs !== undefined;
  const before = hasRun && endedAtMs - startedAtMs >= BACKOFF_RESET_MS ? 0 : failures;
  const doublings = hasRun ? before - 1 : before;
  const delayMs = doublings < 0
    ? 0
    : backoffMs(doublings, { firstMs: BACKOFF_FIRST_MS, maxMs: BACKOFF_MAX_MS });
  return { failures: before + 1, delayMs, restartAtMs: endedAtMs + delayMs };
}
