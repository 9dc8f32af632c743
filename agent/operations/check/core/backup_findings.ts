import { ageText } from "../../../../runtime/lib/wording/amounts.ts";
import { withoutVolumes } from "../../../../runtime/lib/wording/repeats.ts";
import { DEFAULT_BACKUPS } from "../../../spec/backup_plan.ts";
import { explained, type Finding } from "./finding.ts";
import { backupCommand, durationText, type Snapshot, type WorkloadInfo } from "./snapshot.ts";

/** Number of backup intervals without a backup after which the backup counts as late. */
const LATE_INTERVALS = 2;
/**
 * How long the webhook leaves a failed backup to its retries, in milliseconds. A backup fails while a node that it
 * needs reboots, and the retries follow after 1, 3, 7 and 15 minutes.
 */
export const BACKUP_GRACE_MS = 1_200_000;

/** Returns the health check's results for the workloads on live nodes whose backups are late or failing. */
export function lateBackups({ nowMs, nodes, workloads, headcount, offsite }: Snapshot): Finding[] {
  // A single-node cluster has no other node to store backups on. It has only offsite backups, which are
  // checked separately.
  if (offsite !== undefined && headcount.known === 1) return [];
  const volumeNames = workloads.flatMap(({ volumes }) => volumes.map(({ register }) => register.name));
  return workloads.flatMap(({ name, nodeId = "", state, request, volumes }): Finding[] => {
    const { backup } = state.sourceRequest!;
    if (backup === undefined || volumes.length === 0 || nodes.get(nodeId)?.life !== "live") return [];
    const everyMs = (backup.everySeconds || DEFAULT_BACKUPS.everySeconds) * 1000;
    const ageMs = nowMs - Number(state.backupAtMs || state.createdAtMs);
    if (ageMs <= LATE_INTERVALS * everyMs && state.backupProblem === "") return [];
    const age = state.backupAtMs === 0n
      ? "there is no backup yet"
      : `the last backup is ${ageText(ageMs)} old`;
    const lateness = `${age}, and one is due every ${durationText(everyMs)}`;
    const command = backupCommand(request, volumes[0].register.name);
    return [{
      status: "warning",
      topic: "backup",
      subject: name,
      graceMs: graceOf(state.backupAtMs === 0n ? 0 : ageMs - everyMs),
      ...backupWording(lateness, { problem: state.backupProblem }),
      remedy: backupRemedy(`"${command}"`, state.backupProblem),
      summary: {
        text: backupSummary(state, volumeNames),
        remedy: backupRemedy(
          `"hypercore backup APP" or "hypercore volume backup VOLUME"`,
          state.backupProblem,
        ),
      },
      blamed: [...nodes.values()].filter(({ name }) => state.backupProblemNodes.includes(name))
        .map(({ id }) => id),
    }];
  });
}

/** Returns the {@linkcode Finding.graceMs} for a backup that has been due for `overdueMs`. */
function graceOf(overdueMs: number): number | undefined {
  return overdueMs <= BACKUP_GRACE_MS ? BACKUP_GRACE_MS : undefined;
}

function backupWording(lateness: string, { problem, where = "" }: { problem: string; where?: string }) {
  return problem === ""
    ? explained(`it has no recent backup${where}`, lateness)
    : explained(`it cannot be backed up${where}`, `${lateness}. The error is: ${problem}`);
}

function backupRemedy(command: string, problem: string): string {
  return problem === ""
    ? `run ${command}, which makes a backup now or shows why it cannot`
    : `correct the cause of that error, and then run ${command} to try again`;
}

/**
 * Returns a summary that says that a backup is late or, if it has a problem, is failing. The text is the
 * same for all workloads and volumes with the same cause.
 */
function backupSummary(
  { backupProblem, backupReasonOffset }: WorkloadInfo["state"],
  volumes: readonly string[],
): string {
  if (backupProblem === "") return "it has no recent backup";
  return `it cannot be backed up: ${withoutVolumes(backupProblem.slice(backupReasonOffset), volumes)}`;
}

/** Returns a finding if offsite backups are late or failing. */
export function lateOffsite({ nowMs, offsite }: Snapshot): Finding[] {
  if (offsite === undefined || (!offsite.isLate && offsite.problem === "")) return [];
  const { completeAtMs, everyMs, problem } = offsite;
  const age = completeAtMs === undefined
    ? "no offsite backup is complete"
    : `the last complete offsite backup is ${ageText(nowMs - completeAtMs)} old`;
  return [{
    status: "warning",
    topic: "offsite",
    subject: "cluster",
    graceMs: graceOf(completeAtMs === undefined ? Infinity : nowMs - completeAtMs - everyMs),
    ...backupWording(`${age}, and one is due every ${durationText(everyMs)}`, { problem, where: " offsite" }),
    remedy: backupRemedy(`"hypercore backup offsite backup"`, problem),
  }];
}
