/** Maximum nesting depth that {@linkcode parseStrictJson} accepts. */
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
