import { type ObjectNode, parse, type ValueNode } from "@humanwhocodes/momoa";
import { excerpt } from "../../../runtime/lib/text.ts";
import { withHiddenCause } from "../../../runtime/lib/text_files/decode.ts";
import { MAX_POLICY_DEPTH, type Problem } from "./policy.ts";

/** Parsed JSON with source positions. */
export interface SourceText {
  value: unknown;
  /**
   * Returns the position of the value at a JSON pointer. If there is no such value, returns the position of
   * the closest ancestor.
   */
  placeOf(pointer: string): TextPosition;
  /** Returns the position of the key at a JSON pointer. */
  placeOfKey(pointer: string): TextPosition;
}

/** A position in a text. Line and column start at 1. */
export interface TextPosition {
  line: number;
  column: number;
}

/**
 * Parses JSON and records source positions. Returns a list of problems instead if there are syntax errors, duplicate keys or
 * excessive nesting.
 */
export function readSource(text: string): SourceText | Problem[] {
  const tooDeep = lineTooDeep(text);
  if (tooDeep !== undefined) {
    return [{ line: tooDeep, path: "", message: `it is nested deeper than ${MAX_POLICY_DEPTH}` }];
  }
  let root: ValueNode;
  try {
    root = parse(text, { mode: "json" }).body;
    // Also run `JSON.parse`, because it rejects some invalid strings that the parser above accepts.
    JSON.parse(text);
  } catch (error) {
    return [syntaxProblem(error as Error & Partial<TextPosition>, text)];
  }
  const reader = new SourceReader();
  const value = reader.read(root, "");
  return reader.problems.length > 0 ? reader.problems : { value, ...reader.lookup() };
}

function syntaxProblem({ message, line, column }: Error & Partial<TextPosition>, text: string): Problem {
  const reason = message.replace(/ found\. \(.*\)$/, "").replace(/^Unexpected/, "unexpected");
  return {
    ...(line !== undefined && { line, column }),
    path: "",
    message: `it is not valid JSON: ${line === undefined ? reason : withHiddenCause(reason, { text, line })}`,
  };
}

/** Converts a syntax tree to a value, and records positions and problems. */
class SourceReader {
  readonly problems: Problem[] = [];
  readonly #places = new Map<string, TextPosition>();
  readonly #keyPlaces = new Map<string, TextPosition>();

  lookup(): Pick<SourceText, "placeOf" | "placeOfKey"> {
    const places = this.#places;
    return {
      placeOf(pointer) {
        for (let at = pointer; at !== ""; at = at.slice(0, at.lastIndexOf("/"))) {
          const place = places.get(at);
          if (place !== undefined) return place;
        }
        return places.get("")!;
      },
      placeOfKey: (pointer) => this.#keyPlaces.get(pointer) ?? places.get("")!,
    };
  }

  read(node: ValueNode, pointer: string): unknown {
    const place = placeAt(node.loc.start);
    this.#places.set(pointer, place);
    switch (node.type) {
      case "Object":
        return this.#object(node, pointer);
      case "Array":
        return node.elements.map(({ value }, index) => this.read(value, `${pointer}/${index}`));
      case "Null":
        return null;
      case "String":
        if (!node.value.isWellFormed()) this.#report(place, pointer, "holds half a surrogate pair");
        return node.value;
      case "Number":
      case "Boolean":
        return node.value;
      default:
        this.#report(place, pointer, "is not JSON");
    }
  }

  #object(node: ObjectNode, pointer: string): Record<string, unknown> {
    const object: Record<string, unknown> = {};
    for (const { name, value } of node.members) {
      const key = name.type === "String" ? name.value : name.name;
      const at = `${pointer}/${escapePointer(key)}`;
      const place = placeAt(name.loc.start);
      if (this.#keyPlaces.has(at)) this.#report(place, at, "is listed twice");
      // Rejects `__proto__` here. The schema cannot detect this key, because assigning it would set the
      // object's prototype.
      if (key === "__proto__") this.#report(place, at, "is not allowed as a key");
      if (!key.isWellFormed()) this.#report(place, at, "holds half a surrogate pair");
      this.#keyPlaces.set(at, place);
      if (key !== "__proto__") object[key] = this.read(value, at);
    }
    return object;
  }

  #report(place: TextPosition, pointer: string, message: string): void {
    this.problems.push({ ...place, path: pathText(pointer), message });
  }
}

function placeAt({ line, column }: TextPosition): TextPosition {
  return { line, column };
}

/** Formats a JSON pointer (RFC 6901) for messages: `rules.nodes[0]`. */
export function pathText(pointer: string): string {
  return pointer.split("/").slice(1)
    .map((part) => part.replaceAll("~1", "/").replaceAll("~0", "~"))
    .map((part) => excerpt(part, MAX_SHOWN))
    .reduce(
      (path, part) => /^\d+$/.test(part) ? `${path}[${part}]` : path === "" ? part : `${path}.${part}`,
      "",
    );
}

/** Escapes a segment of a JSON pointer. */
export function escapePointer(key: string): string {
  return key.replaceAll("~", "~0").replaceAll("/", "~1");
}

/** Maximum length at which a key of a policy file is shown in messages. */
const MAX_SHOWN = 100;

/**
 * Returns the line on which nesting exceeds the limit. Iterative, because recursion could exhaust the stack.
 */
function lineTooDeep(text: string): number | undefined {
  let [depth, line, inString] = [0, 1, false];
  for (let at = 0; at < text.length; at++) {
    const character = text[at];
    if (character === "\n") line++;
    if (inString) {
      if (character === "\\") at++;
      else if (character === '"') inString = false;
    } else if (character === '"') inString = true;
    else if (character === "{" || character === "[") {
      if (++depth > MAX_POLICY_DEPTH) return line;
    } else if (character === "}" || character === "]") depth--;
  }
  return undefined;
}
