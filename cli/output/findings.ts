/**
 * Formats the output of `hypercore check`. It first answers three questions: Is everything running? Was data
 * lost? How old is the last backup? Then it lists each problem once, with its effects and its fix.
 *
 * @module
 */
import type { CheckResponse, Finding } from "../../proto/gen/hypercore/v1/loss_pb.ts";
import { countOf } from "../../runtime/lib/wording/amounts.ts";
import { groupSimilar } from "../../runtime/lib/wording/repeats.ts";
import { type Cause, causesOf, sharedOf, worstStatus } from "../../agent/operations/check/list/grouping.ts";
import { statementOf } from "../../agent/operations/check/list/sentences.ts";
import { printable } from "./mod.ts";

/**
 * Maximum number of similar items that are listed: problems with the same status and topic, or effects of one
 * cause with the same topic.
 */
const MAX_SIMILAR = 10;
/** Maximum length of the text of a finding, and of its remedy. */
const MAX_TEXT_LENGTH = 2_000;
/**
 * Maximum length of the worst problem's description in the first line. If the description is longer, the line
 * only gives the number of problems.
 */
const MAX_HEADLINE_LENGTH = 80;

/**
 * Formats the report of `hypercore check`. With `isWhole`, lists every finding separately, including
 * forecasts and details that need no action.
 */
export function checkText(
  { findings, answers }: Pick<CheckResponse, "findings" | "answers">,
  { isWhole }: { isWhole: boolean },
): string {
  const problems = problemsOf(findings);
  const remarks = findings.filter(({ status }) => status === "ok");
  const notes = remarks.filter(({ isNote }) => isNote);
  const [running = "", ...others] = [answers?.running, answers?.data, answers?.backup]
    .flatMap((answer) => answer === undefined ? [] : shown(answer.text));
  const first = [`${worstStatus(findings).toUpperCase()}:`, headline(problems), running];
  const summary = [first.filter((part) => part !== "").join(" "), ...others];
  const blocks = isWhole
    ? findings.filter(({ status }) => status !== "ok")
      .map((each) => problemLines({ status: worstStatus([each]), findings: [each], effects: [] }))
    : shortened(problems, {
      keyOf: ({ status, findings: [{ topic }] }) => `${status} ${topic}`,
      linesOf: (each) => problemLines(each),
    });
  const last = isWhole
    ? [...notes, ...remarks.filter(({ isNote }) => !isNote)].flatMap((each) => remarkLines([each]))
    : shortened([...Map.groupBy(notes, ({ topic, text }) => `${topic} ${text}`).values()], {
      keyOf: ([{ topic }]) => topic,
      linesOf: remarkLines,
    }).flat();
  if (!isWhole && remarks.length > notes.length) last.push("Add --all to see forecasts and details.");
  const paragraphs = problems.length === 0 && !isWhole ? [[...summary, ...last]] : [summary, ...blocks, last];
  return paragraphs.filter(({ length }) => length > 0).map((lines) => `${lines.join("\n")}\n`).join("\n");
}

/**
 * Formats the status summary (what runs, data loss, last backup), and then each problem with its fix. Each
 * paragraph ends with an empty line.
 */
export function statusSummaryText(
  { answers, findings = [] }: { answers: readonly string[]; findings?: readonly Finding[] },
): string {
  const advice = `Run "hypercore check --all"`;
  const problems = shortened(problemsOf(findings), {
    keyOf: ({ status, findings: [{ topic }] }) => `${status} ${topic}`,
    linesOf: (each) => problemLines(each, advice),
    advice,
  });
  return [answers.map(shown), ...problems].filter(({ length }) => length > 0)
    .map((lines) => `${lines.join("\n")}\n\n`).join("");
}

/** Formats a finding's text and remedy, followed by the remedy's commands on indented lines. */
export function adviceText(
  { text, remedy, commands }: Pick<Finding, "text" | "remedy" | "commands">,
): string {
  const parts = [text, remedy].filter((part) => part !== "").map(shown);
  return [parts.join(". Fix: "), ...commands.map(shown)].join("\n    ");
}

/** Groups the findings that need action by cause. Current problems come first, and then forecasts. */
function problemsOf(findings: readonly Finding[]): Cause[] {
  const wrong = findings.filter(({ status }) => status !== "ok");
  // Leave out the findings about nodes, which mostly repeat those about applications and workloads. Keep them
  // if they have a worse status than all others.
  const own = wrong.filter(({ topic }) => topic !== "node");
  const causes = causesOf(worstStatus(own) === worstStatus(wrong) ? own : wrong);
  return [...causes.filter((each) => !isForecast(each)), ...causes.filter(isForecast)];
}

function isForecast({ findings }: Cause): boolean {
  return findings[0].isForecast;
}

/**
 * Returns the sentence for the report's first line that says why the status is not `ok`. Returns an empty
 * string if there are no problems.
 */
function headline(problems: readonly Cause[]): string {
  if (problems.length === 0) return "";
  const current = problems.filter((each) => !isForecast(each));
  if (current.length === 0) {
    return "Nothing has failed, but the cluster is not prepared for the loss of a node.";
  }
  // The line begins with the worst status. If only a forecast has that status, say so before the current problems.
  const isLesser = current[0].status !== "critical" && problems.some((each) => each.status === "critical");
  const forecast = isLesser ? "The cluster is not prepared for the loss of a node. Warning: " : "";
  return forecast + claimOf(current);
}

/** Returns a sentence that names the first of the current problems, and counts the others. */
function claimOf(current: readonly Cause[]): string {
  const claims = current[0].findings.map((each) =>
    each.claim ? { ...each, text: each.claim, summary: undefined } : each
  );
  const claim = sentence(statementOf(claims).text);
  if (claim.length > MAX_HEADLINE_LENGTH) return `${countOf(current.length, "problem")} found.`;
  return current.length === 1
    ? claim
    : `${claim.slice(0, -1)} (and ${countOf(current.length - 1, "more problem")} below).`;
}

function problemLines(cause: Cause, advice?: string): string[] {
  const { status, findings, effects } = cause;
  const { text, remedy, commands } = statementOf(findings);
  const severity = status === "critical" ? "Critical" : "Warning";
  return [
    `${isForecast(cause) ? `Forecast (${status})` : severity}: ${sentence(text)}`,
    ...effectLines(effects, advice).map((line) => `  ${line}`),
    ...remedy === "" ? [] : [`  Fix: ${sentence(remedy)}`],
    ...commands.map((command) => `    ${shown(command)}`),
  ];
}

/**
 * Formats the consequences of a problem for `hypercore check`, one per line. The lines suggest no remedies,
 * because fixing the problem also ends its consequences.
 */
function effectLines(effects: readonly Finding[], advice?: string): string[] {
  const ordered = effects.toSorted((a, b) => Number(a.isForecast) - Number(b.isForecast));
  return shortened(groupSimilar(ordered, (each) => `${each.topic} ${sharedOf(each).text}`), {
    keyOf: ([{ topic, isForecast }]) => `${topic} ${isForecast}`,
    linesOf: (like) => [`${like[0].isForecast ? "Forecast: " : ""}${sentence(statementOf(like).text)}`],
    advice,
  }).flat();
}

function remarkLines(like: readonly Finding[]): string[] {
  const { text, remedy } = statementOf(like);
  const label = like[0].isNote ? "Note" : like[0].isForecast ? "Forecast" : "Detail";
  return [[`${label}:`, sentence(text), ...remedy === "" ? [] : [sentence(remedy)]].join(" ")];
}

/**
 * Formats items for output, as one list of lines per item. Of the items with the same key, only the first
 * {@linkcode MAX_SIMILAR} are shown, followed by a line with the number of omitted items.
 */
function shortened<T>(
  items: readonly T[],
  { keyOf, linesOf, advice = "Add --all" }: {
    keyOf: (item: T) => string;
    linesOf: (item: T) => string[];
    advice?: string;
  },
): string[][] {
  return [...Map.groupBy(items, keyOf).values()].flatMap((similar) => {
    const omitted = similar.length - MAX_SIMILAR;
    const more = omitted > 0 ? [[`${advice} to see ${omitted} more of this kind.`]] : [];
    return [...similar.slice(0, MAX_SIMILAR).map(linesOf), ...more];
  });
}

function sentence(text: string): string {
  return `${shown(text).replace(/^[a-z]/, (letter) => letter.toUpperCase()).replace(/\.$/, "")}.`;
}

function shown(text: string): string {
  return printable(text, MAX_TEXT_LENGTH);
}
