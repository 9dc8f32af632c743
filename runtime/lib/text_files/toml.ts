import { parse, TomlError } from "smol-toml";
import {
  LineError,
  rejectNul,
  UNDECODED,
  UNDECODED_REASON,
  withHiddenCause,
  withLineFeeds,
} from "./decode.ts";

/** Parses a TOML file. Throws {@linkcode LineError}, which quotes nothing, because the file may hold a token. */
export function parseToml(text: string): Record<string, unknown> {
  rejectNul(text);
  // The parser reports no positions of values, so each undecoded character gets the number of its line.
  const lines = withLineFeeds(text).split("\n")
    .map((line, index) => line.replaceAll(UNDECODED, `${UNDECODED}${index + 1};`));
  let table: Record<string, unknown>;
  try {
    table = parse(lines.join("\n"));
  } catch (cause) {
    if (!(cause instanceof TomlError)) throw cause;
    const reason = lines[cause.line - 1][cause.column - 1] === UNDECODED
      ? `the line ${UNDECODED_REASON}`
      : withHiddenCause(cause.message.split("\n")[0], { text, line: cause.line });
    throw new LineError(cause.line, reason, { cause });
  }
  const [, line] = new RegExp(`${UNDECODED}(\\d+);`).exec(JSON.stringify(table)) ?? [];
  if (line !== undefined) throw new LineError(Number(line), `a value ${UNDECODED_REASON}`);
  return table;
}
