/** Finds the advice in the output of a rejected command. This module is pure. */

/** Something that a message tells its reader to do before repeating the command. */
export type Advice =
  | { kind: "command"; line: string }
  | { kind: "flag"; flag: string }
  | { kind: "image"; version: 1 | 2 }
  | { kind: "wait" };

const PATTERN = new RegExp(
  [
    /"(?<line>(?:hypercore|docker compose) [^"]+)"/,
    /(?<=[ (])(?<flag>--[a-z-]+(?: \S+=\w+)?)/,
    /[wW]rite "?\S*ledger:(?<version>[12])"? in/,
    /try again|wait for|repeat (?:it|this|the)/,
  ].map(({ source }) => source).join("|"),
  "g",
);
/** Advice that gives up data, only shows something, or has a placeholder. */
const NOT_FOLLOWED =
  /=switch|node lost|--lost|--purge|--verbose|--dry-run|--help|hypercore (apps|check|logs|events|backups|volume list)\b|\b[A-Z]{3,}\b/;

/** Returns the advice in an error message, in its order. `command` is the rejected command line. */
export function adviceIn(output: string, command: string): Advice[] {
  const error = output.slice(Math.max(0, output.search(/^hypercore: /m)));
  return [...error.matchAll(PATTERN)].filter(([text]) => !NOT_FOLLOWED.test(text)).flatMap(
    ({ groups }): Advice[] => {
      const { line, flag, version } = groups!;
      if (line !== undefined) return [{ kind: "command", line }];
      if (flag !== undefined) return command.includes(flag) ? [] : [{ kind: "flag", flag }];
      if (version !== undefined) return [{ kind: "image", version: version === "1" ? 1 : 2 }];
      return [{ kind: "wait" }];
    },
  );
}
