import { UsageError } from "../exit.ts";
import { printable } from "../output/mod.ts";
import type { Variables } from "./model/variables.ts";

/** A Compose file. */
export interface Source {
  /** Path as the user gave it, for messages. */
  file: string;
  /** Absolute path of the directory against which relative paths in the file are resolved. */
  folder: string;
  /** Directory of the project that the file belongs to. An included file is a project of its own, and an extended file is not. */
  projectFolder: string;
  /** The variables of that project. */
  variables: Variables;
}

/** Position and key path of a value in a Compose file, and its merge tag. */
interface Origin {
  source: Source;
  /** Line of the key or list item in the file, starting at 1. */
  line: number;
  column: number;
  /** The keys that lead to this value from the root of the Compose file, such as `services.web.ports`. */
  path: string;
  /** Merge tag of the value: `!override` replaces the value from an earlier file, `!reset` removes it. */
  tag?: "reset" | "override";
}

export interface Scalar extends Origin {
  kind: "scalar";
  value: string | number | boolean | null;
}

export interface List extends Origin {
  kind: "list";
  items: readonly Value[];
}

export interface Mapping extends Origin {
  kind: "mapping";
  entries: ReadonlyMap<string, Value>;
}

/** A value of a Compose file with its position. */
export type Value = Scalar | List | Mapping;

const NAMES = { scalar: "a single value", list: "a list", mapping: "a mapping" } as const;

/** Creates the error for an invalid value, with file, line, column and key. */
export function invalid(value: Value, reason: string, options?: ErrorOptions): UsageError {
  const key = value.path === "" ? "" : `${printable(value.path)}: `;
  return new UsageError(`${positionOf(value)}: ${key}${reason}`, options);
}

/** Returns `FILE:LINE:COLUMN` of a value. */
export function positionOf({ source, line, column }: Value): string {
  return `${printable(source.file)}:${line}:${column}`;
}

/** Returns the entries of a mapping. An empty value counts as a mapping without entries. */
export function entriesOf(value: Value | undefined): ReadonlyMap<string, Value> {
  if (value === undefined || isNull(value)) return new Map();
  if (value.kind !== "mapping") throw invalid(value, `it must be a mapping, not ${NAMES[value.kind]}`);
  return value.entries;
}

/** Returns the value at a key of a mapping; undefined if it is missing or empty. */
export function entryOf(value: Value | undefined, key: string): Value | undefined {
  const entry = entriesOf(value).get(key);
  return entry === undefined || isNull(entry) ? undefined : entry;
}

/** Returns the value at a key of a mapping. Throws {@linkcode UsageError} if it is missing or empty. */
export function requiredEntry(value: Value, key: string): Value {
  const entry = entryOf(value, key);
  if (entry === undefined) throw invalid(value, `${key} is missing`);
  return entry;
}

/** Returns the items of a list. An empty value counts as a list without items. */
export function itemsOf(value: Value | undefined): readonly Value[] {
  if (value === undefined || isNull(value)) return [];
  if (value.kind !== "list") throw invalid(value, `it must be a list, not ${NAMES[value.kind]}`);
  return value.items;
}

/** Returns a scalar as text. Numbers have their shortest form, as in Docker Compose. */
export function textOf(value: Value): string {
  if (value.kind !== "scalar") throw invalid(value, `it must be text, not ${NAMES[value.kind]}`);
  if (value.value === null) throw invalid(value, "it is empty");
  return String(value.value);
}

/** Returns the items of a list of texts. A single text counts as a list with one item. */
export function textsOf(value: Value): string[] {
  if (isNull(value)) return [];
  return value.kind === "scalar" ? [textOf(value)] : itemsOf(value).map(textOf);
}

/** Parses a boolean. Throws for other values. */
export function booleanOf(value: Value): boolean {
  const text = textOf(value);
  // Interpolated values are text instead of YAML booleans, so spellings such as `yes` and `1` are accepted too.
  if (/^(true|yes|on|y|1)$/i.test(text)) return true;
  if (/^(false|no|off|n|0|)$/i.test(text)) return false;
  throw invalid(value, `"${printable(text)}" is neither true nor false`);
}

/**
 * Parses the text of a value in a Compose file with `parse`. If that throws, adds the value's position in the
 * file to the error.
 */
export function parsedBy<T>(value: Value, parse: (text: string) => T): T {
  const text = textOf(value);
  try {
    return parse(text);
  } catch (error) {
    throw invalid(value, (error as Error).message, { cause: error });
  }
}

export function isNull(value: Value): boolean {
  return value.kind === "scalar" && value.value === null;
}

/** Converts a value to plain data without positions, for comparisons. */
export function plain(value: Value): unknown {
  switch (value.kind) {
    case "scalar":
      return value.value;
    case "list":
      return value.items.map(plain);
    case "mapping":
      return Object.fromEntries([...value.entries].map(([key, entry]) => [key, plain(entry)]));
  }
}
