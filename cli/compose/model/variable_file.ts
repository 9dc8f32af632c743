import { isOwnVariable } from "../../own_variables.ts";
import { printable } from "../../output/printable.ts";
import { interpolate, type Lookup } from "./interpolate.ts";

const ESCAPES: Readonly<Record<string, string>> = {
  n: "\n",
  r: "\r",
  t: "\t",
  '"': '"',
  "\\": "\\",
  $: "$$",
};

/**
 * Parses a variable file such as `.env` as Docker Compose does. Supports `KEY=value` lines, comments, `export`, and quoted values
 * that may span lines.
 *
 * - Variables in values are interpolated, except in single quotes. `lookup` takes precedence over variables from earlier lines,
 *   and these over `before`, the variables of earlier files.
 * - A `KEY` without a value takes its value from `lookup`. So do the variables of Hypercore, whatever the file says.
 *
 * Throws an Error whose message begins with the line number.
 */
export function parseVariableFile(
  text: string,
  lookup: Lookup,
  before?: ReadonlyMap<string, string>,
): Map<string, string> {
  const variables = new Map<string, string>();
  const find: Lookup = (name) => lookup(name) ?? variables.get(name) ?? before?.get(name);
  const source = text.replace(/^\uFEFF/, "").replaceAll("\r\n", "\n");
  let at = 0;
  while (at < source.length) {
    const end = endOfLine(source, at);
    const line = source.slice(at, end);
    if (/^\s*(#|$)/.test(line)) {
      at = end + 1;
      continue;
    }
    const [prefix, key, separator] = /^\s*(?:export\s+)?([^=:#]*?)\s*([=:]|$|#)/.exec(line)!;
    try {
      if (!/^[^\s"'\0]+$/.test(key)) throw new Error(`"${printable(key)}" is not the name of a variable`);
      if (separator !== "=" && separator !== ":") {
        const value = lookup(key);
        if (value !== undefined) variables.set(key, value);
        at = end + 1;
        continue;
      }
      const value = readValue(source, at + prefix.length, find);
      const given = isOwnVariable(key) ? lookup(key) : value.text;
      if (given !== undefined) variables.set(key, given);
      at = value.end;
    } catch (error) {
      const number = source.slice(0, at).split("\n").length;
      throw new Error(`${number}: ${(error as Error).message}`, { cause: error });
    }
  }
  return variables;
}

/** Parses a variable file in the `raw` format of Compose, in which quotes, `$` and `#` are literal characters of a value. */
export function parseRawVariableFile(text: string, lookup: Lookup): Map<string, string> {
  const variables = new Map<string, string>();
  text.split(/\r?\n/).forEach((line, index) => {
    if (/^\s*(#|$)/.test(line)) return;
    const [key] = line.split("=", 1);
    if (!/^\S+$/.test(key)) {
      throw new Error(`${index + 1}: "${printable(key)}" is not the name of a variable`);
    }
    const value = line.includes("=") && !isOwnVariable(key) ? line.slice(key.length + 1) : lookup(key);
    if (value !== undefined) variables.set(key, value);
  });
  return variables;
}

/** Parses the value that begins at `start`. The returned `end` is the start of the next line. */
function readValue(source: string, start: number, find: Lookup): { text: string; end: number } {
  const expand = (text: string) => interpolate(text, find, { onMissing: () => {} });
  const from = start + /^[ \t]*/.exec(source.slice(start, endOfLine(source, start)))![0].length;
  const quote = source[from];
  if (quote !== '"' && quote !== "'") {
    const end = endOfLine(source, from);
    // As in Docker Compose, only " #" begins a comment after a value, so that a password can begin with #.
    const text = source.slice(from, end).replace(/ #.*$/, "").trim();
    return { text: expand(text), end: end + 1 };
  }
  for (let at = from + 1; at < source.length; at++) {
    if (source[at] === "\\") at++;
    else if (source[at] === quote) {
      const text = source.slice(from + 1, at);
      const end = endOfLine(source, at) + 1;
      if (quote === "'") return { text: text.replaceAll("\\'", "'"), end };
      return { text: expand(text.replace(/\\([^])/g, (all, letter) => ESCAPES[letter] ?? all)), end };
    }
  }
  throw new Error("a quote is not closed");
}

function endOfLine(source: string, at: number): number {
  const end = source.indexOf("\n", at);
  return end === -1 ? source.length : end;
}
