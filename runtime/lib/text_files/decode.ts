/**
 * Text that people have saved or piped. Secrets, configs and mounted files are not text: they stay bytes.
 *
 * @module
 */

import { legacyHookDecode } from "@exodus/bytes/encoding-lite.js";

/** The replacement character U+FFFD, which stands for bytes that cannot be decoded. */
export const UNDECODED = "\uFFFD";
/** Why a text with {@linkcode UNDECODED} is rejected. Follows the text's name. */
export const UNDECODED_REASON = "has a character that is not valid UTF-8 (U+FFFD); save the file as UTF-8";
/** Why a text with a NUL character is rejected. Follows the text's name. */
export const NUL_REASON =
  "has a NUL character, as in UTF-32, or in UTF-16 without a byte-order mark; save it as UTF-8";

/**
 * Decodes UTF-8, or the encoding that a byte-order mark names. Invalid bytes become {@linkcode UNDECODED},
 * which a parser accepts in comments and rejects in values.
 */
export function decodeText(bytes: Uint8Array): string {
  return legacyHookDecode(bytes);
}

/** Replaces the line ends CR LF and CR by LF. */
export function withLineFeeds(text: string): string {
  return text.replace(/\r\n?/g, "\n");
}

/** A mistake in a line of a text file. */
export class LineError extends Error {
  constructor(readonly line: number, readonly reason: string, options?: ErrorOptions) {
    super(`line ${line}: ${reason}`, options);
  }

  /** Returns the message in the form `FILE:LINE: REASON`. */
  messageIn(file: string): string {
    return `${file}:${this.line}: ${this.reason}`;
  }
}

/** Returns the number of the line that contains an index. The first line has the number 1. */
export function lineAt(text: string, index: number): number {
  return withLineFeeds(text.slice(0, index)).split("\n").length;
}

/** Throws {@linkcode LineError} for a NUL character, which no format of ours allows. */
export function rejectNul(text: string): void {
  const index = text.indexOf("\0");
  if (index !== -1) throw new LineError(lineAt(text, index), `the file ${NUL_REASON}`);
}

/** Throws {@linkcode LineError} for a NUL or {@linkcode UNDECODED}, in a format without comments. */
export function rejectUndecoded(text: string): void {
  rejectNul(text);
  const index = text.indexOf(UNDECODED);
  if (index !== -1) throw new LineError(lineAt(text, index), `the line ${UNDECODED_REASON}`);
}

/** Characters that web pages and word processors put in place of plain ones. */
const LOOKALIKES: readonly (readonly [RegExp, string])[] = [
  [/[\u00A0\u2007\u202F]/, "a no-break space; replace it with a plain space"],
  [/[\u200B\uFEFF]/, "an invisible character (U+200B or U+FEFF); delete it"],
  [/[\u2018\u2019\u201C-\u201E]/, "typographic quotes; replace them with plain quotes"],
];

/** Returns the reason for a syntax error, and adds a cause that is hard to see in the error's line. */
export function withHiddenCause(reason: string, { text, line }: { text: string; line: number }): string {
  const content = withLineFeeds(text).split("\n", line)[line - 1] ?? "";
  const [, cause] = LOOKALIKES.find(([pattern]) => pattern.test(content)) ?? [];
  return cause === undefined ? reason : `${reason}. The line has ${cause}`;
}
