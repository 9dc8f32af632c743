/** Matches unquoted integers: decimal, hexadecimal (`0x1f`), binary (`0b101`) or octal (`0o17` or `017`). */
const INTEGER = /^[-+]?(0[xX][0-9a-fA-F_]+|0[bB][01_]+|0[oO]?[0-7_]*|[1-9][0-9_]*)$/;
const FLOAT = /^[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?$/;

/**
 * Parses a plain YAML scalar as Docker Compose does: by YAML 1.2, but with the octal numbers of YAML 1.1 (`0440`). Dates remain
 * text.
 */
export function plainScalar(text: string): string | number | boolean | null {
  if (["", "~", "null", "Null", "NULL"].includes(text)) return null;
  if (["true", "True", "TRUE"].includes(text)) return true;
  if (["false", "False", "FALSE"].includes(text)) return false;
  const number = INTEGER.test(text) ? integer(text) : FLOAT.test(text) ? Number(text) : NaN;
  // Larger numbers stay text, because they would lose digits.
  return Number.isNaN(number) || Math.abs(number) > Number.MAX_SAFE_INTEGER ? text : number;
}

function integer(text: string): number {
  const [, sign, digits] = /^([-+]?)(.*)$/.exec(text.replaceAll("_", ""))!;
  const value = Number(/^0[0-7]+$/.test(digits) ? `0o${digits.slice(1)}` : digits.toLowerCase());
  return sign === "-" ? -value : value;
}
