/**
 * Groups findings for `hypercore check` and the dashboard, so that each cause appears once, with its effects.
 * Also runs in browsers.
 *
 * @module
 */
import type { Finding } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";
import { groupSimilar, withoutSubject } from "../../../../runtime/lib/wording/repeats.ts";

/** Statuses of findings, the most severe first. */
export const STATUSES = ["critical", "warning", "ok"] as const;

type Status = typeof STATUSES[number];

/**
 * One or more similar findings, and the findings that they cause. `status` is the worst status among all of
 * them.
 */
export interface Cause {
  status: Status;
  findings: Finding[];
  effects: Finding[];
}

/** Groups findings by their cause, the most severe first. */
export function causesOf(findings: readonly Finding[]): Cause[] {
  const keyOf = ({ topic, subject }: Finding) => `${topic} ${subject}`;
  const roots = new Set(findings.filter(({ cause }) => cause === "").map(keyOf));
  const byCause = Map.groupBy(findings, ({ cause }) => roots.has(cause) ? cause : "");
  // Findings are grouped by severity and text. Ignore the severity for unreachable nodes: a node with volumes
  // gets a higher severity than one without, but both should appear in one group.
  const kindOf = (each: Finding) => `${each.topic === "unreachable" ? "" : each.status} ${likenessOf(each)}`;
  return groupSimilar(byCause.get("") ?? [], kindOf).map((like) => {
    const effects = like.flatMap((each) => byCause.get(keyOf(each)) ?? []);
    return { status: worstStatus([...like, ...effects]), findings: like, effects };
  }).sort((a, b) => STATUSES.indexOf(a.status) - STATUSES.indexOf(b.status));
}

/** Returns the worst status among the results of some health checks. */
export function worstStatus(findings: readonly Finding[]): Status {
  return STATUSES.find((each) => findings.some(({ status }) => status === each)) ?? "ok";
}

/**
 * Returns the text and remedy of a health check's finding, without the name of the node or workload that it
 * is about. Findings that then read the same can be shown as one.
 */
export function sharedOf(finding: Finding): { text: string; remedy: string } {
  const { text, remedy } = finding.summary ?? finding;
  return { text: withoutSubject(text, finding.subject), remedy: withoutSubject(remedy, finding.subject) };
}

/** Returns a finding's text as it follows the name of the subject, for which a leading "it" stands. */
export function afterSubject(text: string, pronoun = ""): string {
  return `: ${text}`.replace(/^: it /, pronoun === "" ? " " : `: ${pronoun} `);
}

function likenessOf(finding: Finding): string {
  return JSON.stringify([finding.topic, sharedOf(finding), finding.commands]);
}
