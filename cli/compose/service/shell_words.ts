/**
 * Splits a command into words as a shell does: at spaces, unless they are quoted or escaped with a backslash. Does not expand
 * variables or patterns. Throws an Error if a quote is not closed.
 */
export function shellWords(text: string): string[] {
  const words: string[] = [];
  let word: string | undefined;
  for (
    const [part, escaped, single, double] of text.matchAll(/\\([^])|'([^']*)'|"((?:[^"\\]|\\[^])*)"|\s+|[^]/g)
  ) {
    if (/^\s+$/.test(part)) {
      if (word !== undefined) words.push(word);
      word = undefined;
      continue;
    }
    if (part === "'" || part === '"') throw new Error("a quote is not closed");
    const content = single ?? double?.replace(/\\(["\\$`\n])/g, "$1") ?? escaped ?? part;
    word = (word ?? "") + content;
  }
  if (word !== undefined) words.push(word);
  return words;
}
