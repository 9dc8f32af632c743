/**
 * Credentials without what editors and pipelines add to them.
 *
 * @module
 */

import { withLineFeeds } from "./decode.ts";

/** Removes the byte-order mark and the final line ends that a value brings from its file. Spaces stay. */
export function withoutLineEnd(text: string): string {
  return text.replace(/^\uFEFF|(?<![\r\n])[\r\n]+$/g, "");
}

/** Returns a token without the white space and byte-order mark around it. Throws an Error that does not quote it. */
export function bareToken(text: string): string {
  const token = text.trim();
  if (/\s/.test(token)) throw new Error("the token has a space or line break in its middle; copy it again");
  if (/[^!-~]/.test(token)) {
    throw new Error(
      "the token has a character that is not printable ASCII; copy it again, or save it as UTF-8",
    );
  }
  return token;
}

/**
 * Returns keys or certificates in PEM as every parser reads them: with line feeds, and without indentation or
 * byte-order marks, which files also have in their middle after `cat`.
 */
export function normalizePem(text: string): string {
  const lines = withLineFeeds(text).replace(/(?<=-----)\uFEFF?(?=-----BEGIN )/g, "\n").trim().split("\n");
  return lines.map((line) => `${line.trim()}\n`).join("");
}
