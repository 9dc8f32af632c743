/** The text of log lines as the dashboard shows it. Nodes and browsers search this same text. */

/** Maximum length of the text of a search, in characters. */
export const MAX_SEARCH_LENGTH = 256;

/** The control sequences and characters of ECMA-48, except tab, line feed and carriage return. None spans two lines. */
const CONTROLS = new RegExp(
  [
    /* colours and cursor movements */ "\\x1b\\[[0-?]*[ -/]*[@-~]",
    /* strings, such as window titles and links */ "\\x1b[\\]PX^_][^\\x07\\x1b\\n]*(?:\\x07|\\x1b\\\\)",
    /* other escapes, such as the choice of a character set */ "\\x1b[ -/]*[0-~]",
    /* single characters */ "[\\x00-\\x08\\x0b\\x0c\\x0e-\\x1f\\x7f-\\x9f]",
  ].join("|"),
  "g",
);

/** Removes terminal escapes and control characters from any number of lines. */
export function withoutControls(text: string): string {
  return text.replace(CONTROLS, "");
}

/** Returns a log line as plain text. A carriage return within the line becomes a line break, so that it hides nothing. */
export function plainLine(line: string): string {
  return withoutControls(line).split(/[\r\n]/).filter(Boolean).join("\n");
}

/** Returns a pattern that finds `text` literally, in any case. Its only group is the match. */
export function searchPattern(text: string): RegExp {
  // RegExp.escape is missing from browsers that are still in use.
  return new RegExp(`(${text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")})`, "iu");
}
