/** Finds the advice in the output of a rejected command. This module is pure. */

/** Something that a message tells its reader to do before repeating the command. */
export type Advice =
  | { kind: "command"; line: string; node?: string }
  | { kind: "flag"; flag: string }
  | { kind: "image"; version: 1 | 2 }
  | { kind: "repeat" };

/** A quoted text with the node on which to run it, or a flag outside of quotes. */
const PART =
  /"(?<quoted>[^"]*)"(?: as root on (?<node>n\d))?|(?<=[ (])(?<flag>--grant earlier-image|--[a-z-]+(?: \S+=\w+)?)/g;
const COMMAND = /^(hypercore|docker compose|tar) /;
const IMAGE = /[wW]rite "?\S*ledger:([12])"? in/;
const REPEAT = /again|[wW]ait|[rR]epeat/;
/** Advice that gives up data, only shows something, or has a placeholder. */
const NOT_FOLLOWED =
  /=switch|node lost|volume acknowledge|--(lost|verbose|dry-run|help)|hypercore (apps|check|logs|events|backup list|volume list)\b|\b[A-Z]{3,}\b/;

/** Returns the advice in the error at the end of `output`, in the order in which to try it. `command` is the rejected command line. */
export function adviceIn(output: string, command: string): Advice[] {
  const start = output.search(/^hypercore: /m);
  const error = start === -1 ? output.trimEnd().split("\n").at(-1)! : output.slice(start);
  const advice: Advice[] = [];
  const version = IMAGE.exec(error)?.[1];
  if (version !== undefined) advice.push({ kind: "image", version: version === "1" ? 1 : 2 });
  for (const { 0: text, groups } of error.matchAll(PART)) {
    const { quoted = "", node, flag } = groups!;
    if (NOT_FOLLOWED.test(text) || (text.includes("--purge") && !command.includes("--purge"))) continue;
    // An owner chooses for each volume whether to import it.
    const lines = COMMAND.test(quoted) ? quoted.split(/; (?=tar )/) : [];
    for (const line of lines) advice.push({ kind: "command", line, node });
    if (flag !== undefined && !command.includes(flag)) advice.push({ kind: "flag", flag });
  }
  if (REPEAT.test(error)) advice.push({ kind: "repeat" });
  return advice;
}
