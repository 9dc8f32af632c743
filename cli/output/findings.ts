/**
 * The lines of `hypercore check`: each cause once, its effects below it, and like findings in one line.
 *
 * @module
 */
import type { Finding } from "../../proto/gen/hypercore/v1/loss_pb.ts";
import { likeGroups, someOf } from "../../runtime/lib/wording/repeats.ts";
import {
  type Cause,
  causesOf,
  sharedOf,
  STATUSES,
  worstStatus,
} from "../../agent/operations/loss/list/grouping.ts";
import { printable } from "./mod.ts";

/** Maximum number of lines with the same status and topic, and of the effects of one cause with the same topic. */
const MAX_SIMILAR = 10;
/** Maximum length of the text of a finding, and of its remedy. */
const MAX_TEXT_LENGTH = 2_000;

/** Formats a summary that counts the causes, and then these. With `isWhole`, each finding is counted and printed by itself. */
export function findingsText(findings: readonly Finding[], { isWhole }: { isWhole: boolean }): string {
  const causes = isWhole
    ? findings.map((each): Cause => ({ status: worstStatus([each]), findings: [each], effects: [] }))
    : causesOf(findings);
  const counts = STATUSES.map((each) => `${causes.filter(({ status }) => status === each).length} ${each}`);
  const kinds = Map.groupBy(causes, ({ status, findings: [{ topic }] }) => `${status} ${topic}`);
  const rows = [...kinds.values()].flatMap((all) => {
    const [{ status, findings: [{ topic }] }] = all;
    const shown = isWhole ? all : all.slice(0, MAX_SIMILAR);
    return [
      ...shown.flatMap(({ findings, effects }) => [
        [status, labelOf(findings), adviceText(wordingOf(findings))],
        ...effectRows(effects),
      ]),
      ...moreRows(all.length - shown.length, [status, topic]),
    ];
  });
  const [first, second] = [0, 1].map((at) => rows.reduce((width, row) => Math.max(width, row[at].length), 0));
  return `${worstStatus(findings).toUpperCase()}: ${counts.join(", ")}\n` +
    rows.map(([status, label, text]) =>
      `${status.padEnd(first)}  ${printable(label).padEnd(second)}  ${text}\n`
    )
      .join("");
}

/** Formats a text with its remedy, and the commands to which that refers in further lines. */
export function adviceText(
  { text, remedy, commands }: Pick<Finding, "text" | "remedy" | "commands">,
): string {
  const shown = (parts: string[]) =>
    parts.filter((part) => part !== "").map((part) => printable(part, MAX_TEXT_LENGTH));
  return [shown([text, remedy]).join(". Remedy: "), ...shown(commands)].join("\n    ");
}

/** An effect ends with its cause, and so needs no remedy of its own. */
function effectRows(effects: readonly Finding[]): string[][] {
  return [...Map.groupBy(effects, ({ topic }) => topic)].flatMap(([topic, same]) => {
    const groups = likeGroups(same, (each) => sharedOf(each).text);
    return [
      ...groups.slice(0, MAX_SIMILAR).map((
        like,
      ) => ["", `- ${labelOf(like)}`, printable(wordingOf(like).text, MAX_TEXT_LENGTH)]),
      ...moreRows(groups.length - MAX_SIMILAR, ["", `- ${topic}`]),
    ];
  });
}

function moreRows(count: number, head: string[]): string[][] {
  return count > 0 ? [[...head, `and ${count} more, which --all shows`]] : [];
}

function labelOf(like: readonly Finding[]): string {
  return `${like[0].topic} ${like.length === 1 ? like[0].subject : `(${like.length})`}`;
}

function wordingOf(like: readonly Finding[]): Pick<Finding, "text" | "remedy" | "commands"> {
  if (like.length === 1) return like[0];
  const { text, remedy } = sharedOf(like[0]);
  const names = someOf(like.map(({ subject }) => subject));
  const sentence = text.startsWith("it ") ? `each of ${names}${text.slice(2)}` : `${names}: ${text}`;
  return { text: sentence, remedy, commands: like[0].commands };
}
