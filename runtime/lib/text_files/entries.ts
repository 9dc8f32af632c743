/**
 * Files with the lines `NAME=VALUE`.
 *
 * @module
 */

import { excerpt } from "../text.ts";
import { LineError, rejectNul, UNDECODED, UNDECODED_REASON, withLineFeeds } from "./decode.ts";

const MAX_SHOWN_NAME_LENGTH = 100;

/**
 * Calls `read` with each line that is neither empty nor a comment. Throws the errors of `read`, and those about
 * the encoding, as {@linkcode LineError}.
 */
export function forEachEntry(text: string, read: (line: string) => void): void {
  rejectNul(text);
  for (const [index, line] of withLineFeeds(text).split("\n").entries()) {
    if (/^\s*(#|$)/.test(line)) continue;
    try {
      rejectUndecodedEntry(line);
      read(line);
    } catch (cause) {
      throw new LineError(index + 1, (cause as Error).message, { cause });
    }
  }
}

/** Throws an Error if `NAME=VALUE` or `NAME` has bytes that were not decoded. It never quotes the value. */
export function rejectUndecodedEntry(entry: string): void {
  if (!entry.includes(UNDECODED)) return;
  const [name] = entry.split("=", 1);
  const what = name.includes(UNDECODED) ? "a name" : `the value of ${excerpt(name, MAX_SHOWN_NAME_LENGTH)}`;
  throw new Error(`${what} ${UNDECODED_REASON}`);
}
