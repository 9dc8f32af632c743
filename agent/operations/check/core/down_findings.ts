/**
 * Findings about services and workloads that should be serving but are not. For applications, the findings
 * reuse the text of `hypercore apps`, so that the two commands cannot disagree.
 *
 * @module
 */
import { isOneOf } from "../../../../runtime/lib/one_of.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { mergeSentences, withoutVolumes } from "../../../../runtime/lib/wording/repeats.ts";
import type { ListedInstance } from "../../../cluster/core/reads.ts";
import { failsToWake } from "../../../cluster/core/workload_change.ts";
import {
  absenceOf,
  type AppReport,
  isKnownToServe,
  isOnlyUnhealthy,
  type Problem,
} from "../../../apps/core/problems.ts";
import { requestedVolumes } from "../../../spec/mounts.ts";
import { explained, type Finding } from "./finding.ts";

const DOWN = { status: "critical", outcome: "down" } as const;
const UNHEALTHY = { status: "critical", outcome: "unhealthy" } as const;
/** Maximum number of services whose problems are described in one finding of `hypercore check`. */
const MAX_CAUSES = 3;

/**
 * Returns a finding for each application that has a service without a healthy replica, and for each
 * standalone workload that is not healthy.
 */
export function downFindings(
  applications: readonly AppReport[],
  instances: readonly ListedInstance[],
): Finding[] {
  return [...applications.flatMap(ofApplication), ...instances.flatMap(ofWorkload)];
}

/**
 * Returns warnings about applications that are serving, but have too few healthy replicas or are not running
 * the revision that was last deployed.
 */
export function degradedFindings(applications: readonly AppReport[]): Finding[] {
  return applications.flatMap((application) => {
    const { name: subject, status, problem, problems, revision } = application;
    if (isOneOf(status, ["failed", "rolling out", "removing"])) return [];
    const found: Finding[] = [];
    const lesser = problems.filter((each) => !isAboutDownService(each, application));
    if (lesser.length > 0) {
      found.push({ status: "warning", topic: "replicas", subject, ...wordingOf(application, lesser) });
    }
    if (problem !== "") {
      const wording = explained("its last update failed", problem);
      const meanwhile = status === "down" ? "" : `; revision ${revision} keeps running until then`;
      const remedy = `correct the cause and deploy again${meanwhile}`;
      found.push({ status: "warning", topic: "rollout", subject, ...wording, remedy });
    }
    return found;
  });
}

/**
 * Merges two lists of check results about applications and workloads: `forecasts` of what a node's failure
 * would cause, and reports of what is `down` now. A report replaces the forecast for the same subject. The
 * exception is a forecast that already says that the subject is down: it is kept because it names the missing
 * nodes, and the report's other causes are appended.
 */
export function withDown(forecasts: readonly Finding[], down: readonly Finding[]): Finding[] {
  const keyOf = ({ topic, subject }: Finding) => `${topic} ${subject}`;
  const lines = new Map(forecasts.map((each) => [keyOf(each), each]));
  for (const each of down) {
    const known = lines.get(keyOf(each));
    if (known?.outcome !== "down") lines.set(keyOf(each), each);
    else if (addsNews(each, known)) {
      const mayServe = known.mayServe || each.mayServe;
      lines.set(keyOf(each), {
        ...known,
        text: `${known.text} (${each.text})`,
        summary: each.summary,
        mayServe,
      });
    }
  }
  return [...lines.values()];
}

/**
 * Returns whether a report of why a service is down adds information to an existing verdict. It does if it names
 * a cause other than an unreachable node, or if only one of the two says that the service may still serve.
 */
function addsNews(report: Finding, verdict: Finding): boolean {
  return !report.namesOnlyUnreachable || Boolean(report.mayServe) !== Boolean(verdict.mayServe);
}

function ofApplication(application: AppReport): Finding[] {
  const { name, status, problem, problems } = application;
  const line = { ...status === "unhealthy" ? UNHEALTHY : DOWN, topic: "application", subject: name } as const;
  if (status === "failed") {
    return [{
      ...line,
      ...explained("its first deploy has failed", problem),
      remedy: "correct the cause and deploy again, or remove the application",
    }];
  }
  const down = problems.filter((each) => isAboutDownService(each, application));
  return down.length === 0 ? [] : [{ ...line, ...wordingOf(application, down) }];
}

function isAboutDownService({ service, isFailedJob }: Problem, { services }: AppReport): boolean {
  return !isFailedJob && services.some(({ name, ready }) => ready === 0 && name === service);
}

function wordingOf(
  { name, services }: AppReport,
  problems: readonly Problem[],
): Omit<Finding, "status" | "topic" | "subject"> {
  const volumes = services.flatMap(({ volumes }) => Object.keys(volumes));
  const causes = mergeSentences(problems.map(({ text }) => text), { volumes });
  const reasons = new Set(problems.map(({ predicate }) => withoutVolumes(predicate, volumes)));
  const more = causes.length > MAX_CAUSES ? `; and ${causes.length - MAX_CAUSES} more` : "";
  const remedy =
    `look for the cause with "${commandLine`hypercore apps ${name}`}" and "${commandLine`hypercore logs ${name}`}"`;
  const summary = {
    text: `it has a service that ${[...reasons].slice(0, MAX_CAUSES).join("; or ")}`,
    remedy: `look for the cause with "hypercore apps APP" and "hypercore logs APP"`,
  };
  return {
    text: causes.slice(0, MAX_CAUSES).join("; ") + more,
    remedy,
    summary,
    mayServe: problems.some(({ mayServe }) => mayServe),
    namesOnlyUnreachable: more === "" && problems.every(({ isNodeUnreachable }) => isNodeUnreachable),
  };
}

function ofWorkload(instance: ListedInstance): Finding[] {
  if (!instance.isLive || !shouldServe(instance)) return [];
  if (isKnownToServe(instance) && !failsToWake(instance.workload)) return [];
  const subject = instance.workload.sourceRequest!.name || instance.workload.id;
  const remedy =
    `look for the cause with "${commandLine`hypercore inspect ${subject}`}" and "${commandLine`hypercore logs ${subject}`}"`;
  if (isOnlyUnhealthy(instance)) {
    return [{
      ...UNHEALTHY,
      topic: "workload",
      subject,
      text: `it gets requests although ${absenceOf(instance)}`,
      remedy,
    }];
  }
  const reason = absenceOf(instance);
  const volumes = requestedVolumes(instance.workload.sourceRequest!);
  const summary = { text: `it is down now: ${withoutVolumes(reason, volumes)}`, remedy };
  return [{ ...DOWN, topic: "workload", subject, ...explained("down now", reason), remedy, summary }];
}

/**
 * Returns whether a standalone workload is expected to be serving: it is past its first start, is not a job,
 * and was not meant to exit.
 */
function shouldServe({ workload }: ListedInstance): boolean {
  const { sourceRequest: request, status, health, restarts, generation } = workload;
  if (request === undefined || request.replica !== undefined || request.job !== undefined) return false;
  if (status === "starting" || health === "starting") return restarts > 0 || generation > 1n;
  return status === "failed"
    ? request.restart !== "no"
    : !isOneOf(status, ["stopped", "stopping", "completed"]);
}
