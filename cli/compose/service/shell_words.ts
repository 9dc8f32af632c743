/** A part of a command: an escaped character, quoted text, a command substitution, or any other character. */
const PART = /\\[^]|'[^']*'|"(?:[^"\\]|\\[^])*"|`[^`]*`|\$\([^)]*\)|[^]/g;

/**
 * Splits a command into words as Docker Compose does: at spaces, unless they are quoted or escaped with a
 * backslash. Expands nothing. The command is cut off at the first shell operator, which is returned as
 * `operator`. Throws an Error if a quote is not closed.
 */
export function shellWords(text: string): { words: string[]; operator?: string } {
  const words: string[] = [];
  let word: string | undefined;
  let operator: string | undefined;
  for (const [part] of text.matchAll(PART)) {
    if (/^['"]$/.test(part)) throw new Error("a quote is not closed");
    if (/^[;&|<>]$/.test(part)) {
      operator = part;
      // In `2>`, the number is part of the shell's redirection operator, so it is not a word.
      if (part === ">" && /^\d+$/.test(word ?? "")) word = undefined;
      break;
    }
    if (/^[ \t\r\n]$/.test(part)) {
      if (word !== undefined) words.push(word);
      word = undefined;
    } else word = (word ?? "") + contentOf(part);
  }
  return { words: word === undefined ? words : [...words, word], operator };
}

function contentOf(part: string): string {
  if (part.startsWith("'")) return part.slice(1, -1);
  if (part.startsWith('"')) return unescaped(part.slice(1, -1));
  return part.startsWith("\\") ? unescaped(part) : part;
}

/**
 * Removes backslash escapes. Unlike a shell, Compose removes every backslash even between double quotes, and
 * interprets `\n` and `\t`.
 */
function unescaped(text: string): string {
  return text.replace(/\\([^])/g, (_, next) => next === "n" ? "\n" : next === "t" ? "\t" : next);
}
