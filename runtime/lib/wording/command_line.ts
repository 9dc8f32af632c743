/** A value in a command line: one word, or a list of words. */
type Words = string | number | bigint | readonly (string | number)[];

/**
 * Builds a command for a POSIX shell, to print as advice or to run. The template's own text is shell syntax, and stays as it is. Each
 * value reaches the program as one word, and each list as its words, whatever they contain. Plain words get no quotes.
 *
 * Put no quotes around a value. Pass optional flags as a list, which may be empty.
 *
 * ```ts
 * import assert from "node:assert/strict";
 *
 * const flags = ["--to", "n2"];
 * assert.equal(commandLine`hypercore move ${"my app"} ${flags}`, "hypercore move 'my app' --to n2");
 * ```
 */
export function commandLine(syntax: TemplateStringsArray, ...values: readonly Words[]): string {
  let line = syntax[0];
  for (const [at, value] of values.entries()) {
    const words = [value].flat().map((word) => quote(String(word)));
    line = words.length === 0 ? line.replace(/ $/, "") : line + words.join(" ");
    line += syntax[at + 1];
  }
  return line;
}

/** Quotes a word if it needs that. The patterns are local, because creating their Unicode classes would delay every start. */
function quote(word: string): string {
  // A word that no shell interprets. zsh expands a leading `=`.
  const plain = /^(?!=)[\p{L}\p{M}\p{N}_/.,:=@%+-]+$/u;
  if (plain.test(word)) return word;
  // Characters that a terminal would obey or hide. A line feed is excepted, because `$(…)` drops it.
  const invisible = /(?:(?!\n)[\p{Cc}\p{Cf}\p{Zl}\p{Zp}])+/gu;
  const inQuotes = word.replaceAll("'", "'\\''").replace(
    invisible,
    (text) => `'"$(printf '${octal(text)}')"'`,
  );
  return `'${inQuotes}'`;
}

/** Returns the UTF-8 bytes of a text as escapes for `printf`. */
function octal(text: string): string {
  return [...new TextEncoder().encode(text)].map((byte) => `\\${byte.toString(8).padStart(3, "0")}`).join("");
}
