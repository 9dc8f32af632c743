import type { ScheduleJson, WorkloadJson } from "../../output/json.ts";

/** Formats the ports in the syntax of `--ports` and `--publish`. */
export function portsText({ ports, http2Ports = [], published }: WorkloadJson): string {
  const http = Object.entries(ports).map(([host, container]) =>
    `${host}:${container}${http2Ports.includes(Number(host)) ? "/h2c" : ""}`
  );
  return [...http, ...published].join(",");
}

/**
 * Returns the status, with one detail in parentheses: the health of a running workload, or the reason or exit code of a stopped
 * one. Omits the exit if the workload has a newer reason not to run, for example a failed restart.
 */
export function statusText({ status, exitCode, exitReason, reason, health, schedule }: WorkloadJson): string {
  if (schedule !== undefined) return scheduleText(schedule);
  if (health !== undefined) return `${status} (${health})`;
  const end = exitReason ?? exitCode;
  return end !== undefined && hasStopped(status) && reason.endsWith(`${end}`) ? `${status} (${end})` : status;
}

/** Returns the number of restarts. While the workload runs, adds the reason for the last restart in parentheses. */
export function restartsText({ status, restarts, exitReason }: WorkloadJson): string {
  return exitReason === undefined || hasStopped(status) ? String(restarts) : `${restarts} (${exitReason})`;
}

function hasStopped(status: string): boolean {
  return ["backing-off", "completed", "failed"].includes(status);
}

/** Returns the next due time of a schedule, and the result of its last run. */
function scheduleText({ nextRunAt, lastRunAt, lastStatus }: ScheduleJson): string {
  const next = `next run ${nextRunAt?.replace("T", " ").replace(/:00\.000Z$/, " UTC") ?? "never"}`;
  return lastRunAt === undefined ? next : `${next}, last ${lastStatus ?? "removed"}`;
}
