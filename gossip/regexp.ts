import { RE2JS, RE2JSException } from "re2js";

/**
 * Maximum size of a regular expression, in estimated instructions of the compiled program. A filter with a larger one matches
 * no node.
 */
export const MAX_EXPRESSION_SIZE = 4_000;
/** Estimated size of a Unicode class such as `\pL`, in instructions. High, because such a class compiles slowly. */
const UNICODE_CLASS_SIZE = 100;

/** Thrown for a regular expression that is not valid RE2 or exceeds the maximum size. */
export class RegExpError extends Error {
  override readonly name = "RegExpError";
}

/** Compiles a regular expression in Go's syntax (RE2). Throws {@linkcode RegExpError}. */
export function compileRegExp(source: string): RE2JS {
  // Limit the size to bound the compilation time, because the expressions come from peers.
  if (sizeOf(source) > MAX_EXPRESSION_SIZE) throw new RegExpError("expression is too large");
  try {
    return RE2JS.compile(source);
  } catch (error) {
    if (!(error instanceof RE2JSException)) throw error;
    throw new RegExpError(error.message.replace(/^error parsing regexp: /, ""), { cause: error });
  }
}

/**
 * Estimates the size of the program that a regular expression compiles to, without parsing the expression.
 * The estimate is at least half the actual size.
 *
 * Without parsing, the start of a group is unknown. So a repetition count after a group, such as `(ab){3}`,
 * multiplies the estimate for everything before it. A count after `\E` is treated the same way, because it
 * can apply to a group: in `(ab)\Q\E{3}`, the quoted text is empty.
 */
function sizeOf(source: string): number {
  let size = 0;
  for (const [text, group, min, max] of source.matchAll(/(\)|\\E)?\{(\d+)(?:,(\d*))?\}|\\[pP]|./gs)) {
    const count = Math.max(1, Number(min ?? 0), Number(max ?? 0));
    if (group !== undefined) size = (size + 1) * count;
    else if (/^\\[pP]/.test(text)) size += UNICODE_CLASS_SIZE;
    else size += count;
  }
  return size;
}
