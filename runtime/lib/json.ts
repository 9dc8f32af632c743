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

/** Maximum nesting depth that {@linkcode parseStrictJson} accepts. The API answers a deeper message with `invalid_argument`. */
export const MAX_JSON_DEPTH = 32;

/**
 * Parses JSON more strictly than `JSON.parse`: rejects invalid UTF-8, deep nesting, and duplicate keys, which would silently
 * replace earlier entries. Throws an Error with the reason.
 */
export function parseStrictJson(bytes: Uint8Array): unknown {
  let text: string;
  try {
    text = new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch (error) {
    throw new Error("it is not valid UTF-8", { cause: error });
  }
  let value: unknown;
  try {
    value = JSON.parse(text);
  } catch (error) {
    throw new Error("it is not valid JSON", { cause: error });
  }
  refuseDuplicates(text);
  return value;
}

/** Throws an Error for duplicate keys or deep nesting. The text must be valid JSON. */
function refuseDuplicates(text: string): void {
  const scopes: (Set<string> | undefined)[] = [];
  const token = /"(?:[^"\\]|\\.)*"|[{}[\]]/gs;
  for (let match = token.exec(text); match !== null; match = token.exec(text)) {
    const [found] = match;
    if (found === "{" || found === "[") {
      scopes.push(found === "{" ? new Set() : undefined);
      if (scopes.length > MAX_JSON_DEPTH) throw new Error(`it is nested deeper than ${MAX_JSON_DEPTH}`);
    } else if (found === "}" || found === "]") scopes.pop();
    else if (isKey(text, token.lastIndex)) {
      const key = JSON.parse(found) as string;
      const keys = scopes.at(-1)!;
      if (keys.has(key)) throw new Error(`the key ${JSON.stringify(key.slice(0, 100))} is listed twice`);
      keys.add(key);
    }
  }
}

/** Reports whether the string that ends at `end` is an object key. A key is followed by a colon. */
function isKey(text: string, end: number): boolean {
  let at = end;
  while (" \t\r\n".includes(text[at])) at++;
  return text[at] === ":";
}

/** Reports whether a parsed JSON value is an object, and neither an array nor null. */
export function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}
