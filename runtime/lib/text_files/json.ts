import { parse } from "@humanwhocodes/momoa";
import { lineAt, LineError, rejectUndecoded, withHiddenCause } from "./decode.ts";

/** Parses a JSON file. Throws {@linkcode LineError}, which quotes nothing, because the file may hold a password. */
export function parseJsonFile(text: string): unknown {
  rejectUndecoded(text);
  try {
    return JSON.parse(text);
  } catch {
    // The error has no position, and its message quotes the file.
    const line = lineOfMistake(text);
    throw new LineError(line, withHiddenCause("it is not valid JSON", { text, line }));
  }
}

/** Returns the line of the first syntax error in a text that `JSON.parse` has rejected. */
function lineOfMistake(text: string): number {
  // The parser below accepts control characters in strings.
  const broken = [...text.matchAll(/"(?:[^"\\]|\\.)*"/gs)].find(([string]) => /[^ -\uffff]/.test(string));
  const lines = [lineAt(text, broken?.index ?? text.trimEnd().length)];
  try {
    parse(text, { mode: "json" });
  } catch (error) {
    lines.push((error as { line?: number }).line ?? Infinity);
  }
  return Math.min(...lines);
}
