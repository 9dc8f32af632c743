import canonicalize from "canonicalize";

/**
 * JSON value that can be encoded in canonical form (RFC 8785). Numbers must be safe integers, and strings must be valid Unicode.
 */
export type CanonicalValue =
  | string
  | number
  | boolean
  | null
  | readonly CanonicalValue[]
  | { readonly [key: string]: CanonicalValue };

/** Maximum nesting depth of a {@linkcode CanonicalValue}. */
export const MAX_CANONICAL_DEPTH = 16;

/** Encodes a value as canonical JSON (RFC 8785). Throws a TypeError if the value is not a {@linkcode CanonicalValue}. */
export function canonicalJson(value: CanonicalValue): string {
  const problem = problemOf(value, 0);
  if (problem !== undefined) throw new TypeError(`Cannot write canonical JSON: ${problem}`);
  return canonicalize(value) as string;
}

/** Encodes a value as canonical JSON (RFC 8785) in UTF-8. */
export function canonicalBytes(value: CanonicalValue): Uint8Array<ArrayBuffer> {
  return new TextEncoder().encode(canonicalJson(value)) as Uint8Array<ArrayBuffer>;
}

/**
 * Parses canonical JSON (RFC 8785). If the text is invalid or not byte-identical to its canonical form, returns the reason instead
 * of a value.
 */
export function parseCanonical(text: string): { value: CanonicalValue } | { reason: string } {
  let value: CanonicalValue;
  try {
    value = JSON.parse(text);
  } catch {
    return { reason: "it is not JSON" };
  }
  const problem = problemOf(value, 0);
  if (problem !== undefined) return { reason: problem };
  return canonicalize(value) === text ? { value } : { reason: "it is not in canonical form (RFC 8785)" };
}

function problemOf(value: unknown, depth: number): string | undefined {
  if (depth > MAX_CANONICAL_DEPTH) return `it is nested deeper than ${MAX_CANONICAL_DEPTH}`;
  switch (typeof value) {
    case "string":
      return value.isWellFormed() ? undefined : "it holds half a surrogate pair";
    case "number":
      return Number.isSafeInteger(value) && !Object.is(value, -0) ? undefined : `${value} is not an integer`;
    case "boolean":
      return undefined;
    case "object": {
      if (value === null) return undefined;
      if (!Array.isArray(value) && Object.getPrototypeOf(value) !== Object.prototype) {
        return "not a plain object";
      }
      const entries = Array.isArray(value) ? [...value.entries()] : Object.entries(value);
      for (const [key, each] of entries) {
        const problem = problemOf(each, depth + 1) ??
          (typeof key === "string" ? problemOf(key, depth) : undefined);
        if (problem !== undefined) return problem;
      }
      return undefined;
    }
    default:
      return `it holds ${typeof value}`;
  }
}
