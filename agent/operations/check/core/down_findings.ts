/**
 * Findings about services and workloads that should be serving but are not. For applications, the findings
 * reuse the text of `hypercore apps`, so that the two commands cannot disagree.
 *
 * @module
 */
import type { AppState } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { mergeSentences, withoutVolumes } from "../../../../runtime/lib/wording/repeats.ts";
import type { ListedInstance } from "../../../cluster/core/reads.ts";
import { failsToWake } from "../../../cluster/core/workload_change.ts";
import { absenceOf, isKnownToServe, isOnlyUnhealthy } from "../../../apps/core/problems.ts";
import type { Finding } from "./finding.ts";

const DOWN = { status: "critical", outcome: "down" } as const;
const UNHEALTHY = { status: "critical", outcome: "unhealthy" } as const;
/** Maximum number of services whose problems are described in one finding of `hypercore check`. */
const MAX_CAUSES = 3;

/**
 * Returns a finding for each application that has a service without a healthy replica, and for each
 * standalone workload that is not healthy.
 */
export function downFindings(
  applications: readonly AppState[],
  instances: readonly ListedInstance[],
): Finding[] {
  return [...applications.flatMap(ofApplication), ...instances.flatMap(ofWorkload)];
}

/**
 * Returns warnings about applications that are serving, but have too few healthy replicas or are not running
 * the revision that was last deployed.
 */
export function degradedFindings(applications: readonly AppState[]): Finding[] {
  return applications.flatMap((application) => {
    const { name: subject, status, problem, troubles, revision } = application;
    if (["failed", "rolling out", "removing"].includes(status)) return [];
    const found: Finding[] = [];
    const sentences = troubles.filter((text) => !isAboutDownService(text, application));
    if (sentences.length > 0) {
      found.push({ status: "warning", topic: "replicas", subject, ...wordingOf(subject, sentences) });
    }
    if (problem !== "") {
      const text = `its last update failed: ${problem}`;
      const meanwhile = status === "down" ? "" : `; revision ${revision} keeps running until then`;
      const remedy = `correct the cause and deploy again${meanwhile}`;
      found.push({ status: "warning", topic: "rollout", subject, text, remedy });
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
    else if (addsNews(each.text, known.text)) {
      lines.set(keyOf(each), { ...known, text: `${known.text} (${each.text})`, summary: each.summary });
    }
  }
  return [...lines.values()];
}

/**
 * Returns whether the text `causes`, which explains why a service is down, adds information to the existing
 * text `verdict`. It does if it names a cause other than an unreachable node, or if exactly one of the two
 * texts says "may be down".
 */
function addsNews(causes: string, verdict: string): boolean {
  return causes.includes("may be down") !== verdict.includes("may be down") ||
    causes.split("; ").some((cause) => !cause.endsWith('" is unreachable'));
}

function ofApplication(application: AppState): Finding[] {
  const { name, status, problem, troubles } = application;
  const line = { ...status === "unhealthy" ? UNHEALTHY : DOWN, topic: "application", subject: name };
  if (status === "failed") {
    return [{
      ...line,
      text: `its first deploy has failed: ${problem}`,
      remedy: "correct the cause and deploy again, or remove the application",
    }];
  }
  const sentences = troubles.filter((text) => isAboutDownService(text, application));
  return sentences.length === 0 ? [] : [{ ...line, ...wordingOf(name, sentences) }];
}

function isAboutDownService(sentence: string, { services }: AppState): boolean {
  return services.some(({ name, ready }) => ready === 0 && sentence.startsWith(`"${name}" `));
}

function wordingOf(name: string, sentences: readonly string[]): Pick<Finding, "text" | "remedy" | "summary"> {
  const causes = mergeSentences(sentences);
  const reasons = new Set(sentences.map((text) => withoutVolumes(text.replace(/^\S+ /, ""))));
  const more = causes.length > MAX_CAUSES ? `; and ${causes.length - MAX_CAUSES} more` : "";
  const remedy =
    `look for the cause with "${commandLine`hypercore apps ${name}`}" and "${commandLine`hypercore logs ${name}`}"`;
  const summary = {
    text: `it has a service that ${[...reasons].slice(0, MAX_CAUSES).join("; or ")}`,
    remedy: `look for the cause with "hypercore apps APP" and "hypercore logs APP"`,
  };
  return { text: causes.slice(0, MAX_CAUSES).join("; ") + more, remedy, summary };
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
  const summary = { text: `it is down now: ${withoutVolumes(reason)}`, remedy };
  return [{ ...DOWN, topic: "workload", subject, text: `down now: ${reason}`, remedy, summary }];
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
    : !["stopped", "stopping", "completed"].includes(status);
}
