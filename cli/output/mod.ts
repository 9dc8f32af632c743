/**
 * Text for terminals: tables, times and sizes, and the sanitizing of what agents and files say.
 * json.ts has the objects that several commands print with `--json`.
 * progress.ts shows the progress of pulls and uploads.
 */

import type { Io } from "../io.ts";

export { formatBytes } from "../../runtime/lib/wording/progress_text.ts";

const GAP = "  ";
/** Maximum length of a line of {@linkcode formatLines}. */
const MAX_LINE_LENGTH = 2_000;
/** Maximum length of an invalid value in an error message. */
const MAX_SHOWN = 200;

/** Sanitizes untrusted text for one line of a terminal: truncates it, and replaces control characters by `?`. */
export function printable(text: string, maxLength = MAX_SHOWN): string {
  // deno-lint-ignore no-control-regex
  return text.slice(0, maxLength).replace(/[\x00-\x1f\x7f-\x9f]/g, "?");
}

/** Formats untrusted texts, one per line; see {@linkcode printable}. */
export function formatLines(texts: readonly string[]): string {
  return texts.map((text) => `${printable(text, MAX_LINE_LENGTH)}\n`).join("");
}

/** Limit for the width of a table. */
export interface TableFit {
  /** Maximum width in characters; undefined for no limit. */
  width: number | undefined;
  /** Headers of the columns that may be omitted, in descending order of importance. */
  optional: readonly string[];
}

/** Returns the width of the terminal on standard output; undefined for files and pipes, which receive all columns. */
export function terminalWidth(io: Pick<Io, "stdoutIsTerminal" | "windowSize">): number | undefined {
  return io.stdoutIsTerminal ? io.windowSize()?.columns : undefined;
}

/**
 * Formats a table with aligned columns. Omits optional columns that do not fit into the maximum width. Replaces control characters
 * in cells.
 */
export function formatTable(
  header: readonly string[],
  rows: readonly (readonly string[])[],
  fit: TableFit = { width: undefined, optional: [] },
): string {
  const cells = [header, ...rows.map((row) => row.map((cell) => cell === "" ? "-" : printable(cell)))];
  const widths = header.map((_, column) => Math.max(...cells.map((row) => row[column].length)));
  const shown = columnsThatFit(header, widths, fit);
  return cells.map((row) =>
    shown.map((column, i) => i === shown.length - 1 ? row[column] : row[column].padEnd(widths[column]))
      .join(GAP) + "\n"
  ).join("");
}

function columnsThatFit(header: readonly string[], widths: readonly number[], { width, optional }: TableFit) {
  const shown = new Set(header.keys().filter((column) => !optional.includes(header[column])));
  let left = (width ?? Infinity) + GAP.length;
  for (const column of shown) left -= widths[column] + GAP.length;
  for (const name of optional) {
    const column = header.indexOf(name);
    if (widths[column] + GAP.length > left) continue;
    left -= widths[column] + GAP.length;
    shown.add(column);
  }
  return [...shown].sort((a, b) => a - b);
}

/** Formats names and values as two aligned columns. Omits empty values. */
export function formatAttributes(attributes: readonly (readonly [name: string, value: string])[]): string {
  const shown = attributes.filter(([, value]) => value !== "");
  const width = Math.max(...shown.map(([name]) => name.length));
  return shown.map(([name, value]) => `${name.padEnd(width)}${GAP}${value}\n`).join("");
}

/** Formats an API timestamp, in milliseconds since the epoch, as ISO 8601. */
export function formatTime(ms: bigint): string {
  return new Date(Number(ms)).toISOString();
}

/** Formats a duration in its largest unit: `12s`, `5m`, `3h`, `9d`. */
export function formatAge(ms: number): string {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  if (seconds < 60) return `${seconds}s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)}m`;
  if (seconds < 86_400) return `${Math.floor(seconds / 3600)}h`;
  return `${Math.floor(seconds / 86_400)}d`;
}

/** Formats a URL for a table, and marks a private one. */
export function urlText({ url, isUrlPrivate }: { url: string; isUrlPrivate?: boolean }): string {
  return isUrlPrivate ? `${url} (private)` : url;
}
