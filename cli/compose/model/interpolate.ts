import { printable } from "../../output/printable.ts";

/** Returns the value of a variable; undefined if it is not set. */
export type Lookup = (name: string) => string | undefined;

const NAME = /[A-Za-z_][A-Za-z0-9_]*/y;
/** Maximum nesting depth of `${…}` expressions. */
const MAX_NESTED = 32;
/** Maximum length of a text after interpolation. */
const MAX_TEXT_LENGTH = 1_048_576;

/**
 * Interpolates `$X`, `${X}`, `${X:-default}`, `${X-default}`, `${X:?error}`, `${X?error}`, `${X:+value}`, `${X+value}` and `$$` as
 * Docker Compose does. Operators with a colon treat an empty variable as unset. Defaults, values and errors may contain variables.
 *
 * An unset variable without an operator becomes empty, and its name is passed to `onMissing`. Throws an Error if an expression is
 * invalid, a required variable is unset or a limit is exceeded.
 */
export function interpolate(
  text: string,
  lookup: Lookup,
  { onMissing, depth = 0 }: { onMissing: (name: string) => void; depth?: number },
): string {
  if (!text.includes("$")) return text;
  if (depth > MAX_NESTED) throw new Error(`more than ${MAX_NESTED} variables are nested`);
  const inner = (part: string) => interpolate(part, lookup, { onMissing, depth: depth + 1 });
  const read = (name: string) => {
    const value = lookup(name);
    if (value === undefined) onMissing(name);
    return value ?? "";
  };
  let result = "";
  let at = 0;
  while (at < text.length) {
    const dollar = text.indexOf("$", at);
    if (dollar === -1) break;
    if (result.length > MAX_TEXT_LENGTH) {
      throw new Error(`its variables make it longer than ${MAX_TEXT_LENGTH} characters`);
    }
    result += text.slice(at, dollar);
    const next = text[dollar + 1];
    const name = nameAt(text, dollar + 1);
    if (next === "$") {
      result += "$";
      at = dollar + 2;
    } else if (name !== "") {
      result += read(name);
      at = dollar + 1 + name.length;
    } else if (next === "{") {
      const end = closingBrace(text, dollar + 2);
      result += substitute(text.slice(dollar + 2, end), { lookup, read, inner });
      at = end + 1;
    } else {
      result += "$";
      at = dollar + 1;
    }
  }
  return result + text.slice(at);
}

function nameAt(text: string, at: number): string {
  NAME.lastIndex = at;
  return NAME.exec(text)?.[0] ?? "";
}

/** Returns the position of the brace that closes the `${…}` expression. */
function closingBrace(text: string, start: number): number {
  let open = 1;
  for (let at = start; at < text.length; at++) {
    if (text[at] === "{") open++;
    if (text[at] === "}" && --open === 0) return at;
  }
  throw new Error(`"${printable(text.slice(start - 2))}" has no closing brace; a $ itself is written $$`);
}

/** Returns the value of a `${…}` expression, given without `${` and `}`. */
function substitute(
  expression: string,
  { lookup, read, inner }: {
    lookup: Lookup;
    read: (name: string) => string;
    inner: (part: string) => string;
  },
): string {
  const name = nameAt(expression, 0);
  const [, colon, operator, operand] = /^(:?)([-?+])([^]*)$/.exec(expression.slice(name.length)) ?? [];
  if (name === "" || (operator === undefined && name !== expression)) {
    throw new Error(`"\${${printable(expression)}}" is no variable; a $ itself is written $$`);
  }
  if (operator === undefined) return read(name);
  const value = lookup(name);
  const isSet = value !== undefined && (colon === "" || value !== "");
  if (operator === "+") return isSet ? inner(operand) : "";
  if (isSet) return value;
  if (operator === "-") return inner(operand);
  const reason = inner(operand);
  throw new Error(`the variable ${name} is not set${reason === "" ? "" : `: ${printable(reason)}`}`);
}
