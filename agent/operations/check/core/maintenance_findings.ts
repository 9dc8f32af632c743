/**
 * Findings about automatic work that the cluster has stopped doing: certificate renewals, scheduled jobs, and
 * settings that a revocation has quarantined.
 *
 * @module
 */
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { RECOVERED_WRITER } from "../../../cluster/records/core/record.ts";
import { hasEnded } from "../../../cluster/core/instances.ts";
import type { ListedInstance } from "../../../cluster/core/reads.ts";
import { siblingsOf } from "../../../network/certificates/domain_routes.ts";
import type { DomainStatus } from "../../../network/certificates/domain_statuses.ts";
import { RENEW_AFTER } from "../../../network/certificates/renewal_time.ts";
import type { LastRun, ScheduleRecords } from "../../../scheduling/cron/schedule_records.ts";
import type { UnconfirmedItem } from "../../admin/unconfirmed_records.ts";
import { explained, type Finding } from "./finding.ts";
import { durationText } from "./snapshot.ts";

/**
 * Fraction of a certificate's lifetime by which its renewal may be late before it is reported. This is 3 of
 * 90 days, which is longer than an outage of the certificate authority.
 */
const RENEWAL_GRACE = 1 / 30;
/** Number of consecutive runs of a schedule that must fail or be missed before it is reported. */
const MIN_FAILED_RUNS = 2;
/**
 * How long a job's run may keep later runs from starting before it is reported, in milliseconds. It is long,
 * because many jobs occasionally take longer than a short interval.
 */
const MAX_OVERLAP_MS = 86_400_000;
/** Maximum number of quarantined items that a finding names. */
export const MAX_NAMED_ITEMS = 12;

/**
 * Returns a finding for each certificate that is in use and whose renewal is overdue, and for each domain whose
 * first order has failed. The finding is critical once a certificate has expired.
 */
export function renewalFindings(statuses: readonly DomainStatus[], nowMs: number): Finding[] {
  const siblings = siblingsOf(new Set(statuses.flatMap(({ name, used }) => used ? name! : [])));
  return statuses.flatMap((status): Finding[] => {
    const { name = "", used, problem, notAfterMs, nextAttemptMs } = status;
    const retry = used
      ? `run "${commandLine`hypercore certificates renew ${name}`}"`
      : "wait for the next attempt";
    const about = { topic: "certificate", subject: name, remedy: `correct the cause, and ${retry}` } as const;
    // Without a certificate authority, a domain has a problem but no next attempt. Plain HTTP is a valid choice.
    if (used && !notAfterMs && problem && nextAttemptMs) {
      return [{ ...about, status: "warning", ...explained("it has no certificate yet", problem) }];
    }
    // Skip the certificates of domains that no workload uses, which may simply expire. The exception is a
    // domain that redirects to a used one, such as its `www.` form, if its renewal has reported a problem.
    if (!notAfterMs || !(used || (siblings.has(name) && problem))) return [];
    const endMs = Number(notAfterMs);
    const lifetimeMs = endMs - Number(status.notBeforeMs);
    const dueMs = Number(status.renewsAtMs) || endMs - (1 - RENEW_AFTER) * lifetimeMs;
    if (nowMs < Math.min(endMs, dueMs + RENEWAL_GRACE * lifetimeMs)) return [];
    const expiry = nowMs < endMs
      ? `expires in ${durationText(endMs - nowMs)}`
      : `expired ${durationText(nowMs - endMs)} ago`;
    return [{
      ...about,
      status: nowMs < endMs ? "warning" : "critical",
      claim: `its certificate ${expiry}`,
      text: `its certificate ${expiry}, and the renewal is overdue${problem ? `: ${problem}` : ""}`,
    }];
  });
}

/**
 * Returns a finding for each schedule that keeps failing, or whose run hangs. `instances` are the workload
 * instances of the whole cluster.
 */
export function scheduleFindings(
  schedules: Pick<ScheduleRecords, "all" | "lastRun">,
  instances: readonly ListedInstance[],
): Finding[] {
  const runs = Map.groupBy(instances, ({ workload }) => workload.sourceRequest?.job?.scheduleId);
  return schedules.all().filter(({ isStopped }) => !isStopped).flatMap(({ id, request }): Finding[] => {
    const last = schedules.lastRun(id);
    const failure = last && failureOf(last, runs.get(id) ?? []);
    return failure ? [{ status: "warning", topic: "schedule", subject: request.name || id, ...failure }] : [];
  });
}

/** Returns a finding for each revoked node whose records are still quarantined. */
export function quarantineFindings(unconfirmed: readonly UnconfirmedItem[]): Finding[] {
  const byNode = Map.groupBy(unconfirmed.filter(({ suspended }) => suspended), ({ node }) => node);
  return Array.from(byNode, ([node, items]) => {
    // List the kinds of records with the fewest items first. The list is truncated, and a hundred tokens must
    // not crowd out a single schedule.
    const kinds = [...Map.groupBy(items, ({ subject }) => subject.split("/")[0]).values()];
    const names = kinds.sort((a, b) => a.length - b.length).flat().slice(0, MAX_NAMED_ITEMS).map(itemName);
    const more = items.length > names.length ? ` and ${items.length - names.length} more` : "";
    const [origin, condition] = node === RECOVERED_WRITER
      ? ["were recovered from a backup", "if you have removed none of them since"]
      : ["were last changed on this former member", "unless the node was compromised"];
    return {
      status: "warning",
      topic: "suspended",
      subject: node,
      ...explained(
        "it has quarantined settings",
        `they ${origin}, and have no effect until you confirm them: ${names.join(", ")}${more}`,
      ),
      remedy: `see "${commandLine`hypercore node review ${node}`}"; ` +
        `${condition}, run "${commandLine`hypercore node confirm ${node}`}"`,
    };
  });
}

/** Returns the display name of a quarantined record. Leaves out an invalid name, which a hostile node may have written. */
function itemName({ subject, name = "" }: UnconfirmedItem): string {
  return /^[\w.-]{1,64}$/.test(name) ? `${subject} (${name})` : subject;
}

function failureOf(
  last: LastRun,
  instances: readonly ListedInstance[],
): Pick<Finding, "text" | "remedy"> | undefined {
  const dueOf = ({ workload }: ListedInstance) => Number(workload.sourceRequest!.job!.dueMs);
  const nameOf = ({ workload }: ListedInstance) => workload.sourceRequest!.name || workload.id;
  // Ignore scheduled runs that are due after `settledMs`, the time up to which the schedule has been
  // processed. Such runs exist only if a node started them while its clock was ahead.
  const runs = instances.filter((run) => dueOf(run) <= last.settledMs).sort((a, b) => dueOf(a) - dueOf(b));
  const running = runs.find(({ isLive, workload }) => isLive && !hasEnded(workload));
  if (running !== undefined && last.settledMs - dueOf(running) >= MAX_OVERLAP_MS) {
    const name = nameOf(running);
    const age = durationText(last.settledMs - dueOf(running));
    return {
      text: `its runs are skipped, because ${name} is still running after ${age}`,
      remedy:
        `see "${commandLine`hypercore logs ${name}`}", and stop it with "${commandLine`hypercore stop ${name}`}"`,
    };
  }
  const ended = runs.filter(({ workload }) => hasEnded(workload));
  const failed = ended.slice(ended.findLastIndex(({ workload }) => workload.status === "completed") + 1);
  if (failed.length + last.missed < MIN_FAILED_RUNS) return undefined;
  const remedy = "correct the cause; the next successful run clears this warning";
  if (last.missed > 0) {
    const reason = last.problem && `: ${last.problem}`;
    return { text: `its runs keep failing; the last one did not start${reason}`, remedy };
  }
  const newest = failed.at(-1)!;
  const { exitCode } = newest.workload;
  return {
    text: `its runs keep failing${exitCode ? `; the last one exited with code ${exitCode}` : ""}`,
    remedy: `see "${commandLine`hypercore logs ${nameOf(newest)}`}", and ${remedy}`,
  };
}
