import { resolve } from "node:path";
import { lineAt, LineError, rejectNul } from "../../../runtime/lib/text_files/decode.ts";
import { forEachEntry, rejectUndecodedEntry } from "../../../runtime/lib/text_files/entries.ts";
import { isOwnVariable } from "../../options/settings.ts";
import { printable } from "../../output/mod.ts";
import type { AccessCollector } from "../external_access.ts";

/** Environment variables that only identify the project, and so can be used without the user's consent. */
const OF_PROJECT = ["PWD", "COMPOSE_PROJECT_NAME"];

/** The user's environment variables, with a record of how the Compose files use them. */
export interface UserEnvironment {
  values: ReadonlyMap<string, string>;
  reaches: AccessCollector;
  /**
   * Names of Hypercore's own variables that the Compose files referred to. Their values are never revealed.
   */
  withheld: Set<string>;
  /** Set once a file has used `~` or `${HOME}`. */
  usesHome?: boolean;
}

/** The variables that Compose files can use: those of the user's environment, and those of variable files. */
export class Variables {
  readonly #environment: UserEnvironment;
  readonly #values: ReadonlyMap<string, string>;

  constructor(environment: UserEnvironment, values = environment.values) {
    this.#environment = environment;
    this.#values = values;
  }

  /**
   * Returns the value of a variable. `user` is the Compose key or file that refers to it. A value from the
   * user's environment is recorded as needing consent. Hypercore's own variables always read as unset.
   */
  get(name: string, user: string): string | undefined {
    const { values, reaches, withheld } = this.#environment;
    if (isOwnVariable(name)) {
      withheld.add(name);
      return undefined;
    }
    if (name === "HOME") this.#environment.usesHome = true;
    if (values.has(name) && !OF_PROJECT.includes(name)) reaches.add("variable", name, user);
    return this.#values.get(name);
  }

  /** Returns the value of a variable that the user's environment does not have, and that child processes therefore do not inherit. */
  ofFile(name: string): string | undefined {
    return this.#environment.values.has(name) ? undefined : this.#values.get(name);
  }

  /** Returns a variable that configures how the files are read. Its value is not passed to a service. */
  setting(name: `COMPOSE_${string}`): string | undefined {
    return this.#values.get(name);
  }

  /** The names of the variables that are set and not empty. */
  get names(): string[] {
    return [...this.#values].filter(([, value]) => value !== "").map(([name]) => name);
  }

  /**
   * Resolves a path from a Compose file against the base directory of `value`. As in Compose, the path may
   * begin with `~`.
   */
  localPath(path: string, value: { source: { folder: string } }): string {
    const expanded = path.replace(/^~(?=\/|$)/, () => {
      this.#environment.usesHome = true;
      return this.#values.get("HOME") ?? "~";
    });
    return resolve(value.source.folder, expanded);
  }

  /** The user's home directory, if a Compose file has referred to `~` or `${HOME}`. */
  get usedHome(): string | undefined {
    return this.#environment.usesHome ? this.#environment.values.get("HOME") : undefined;
  }

  /** Returns a copy in which unset variables take their values from `defaults`. */
  withDefaults(defaults: ReadonlyMap<string, string>): Variables {
    return new Variables(this.#environment, new Map([...defaults, ...this.#values]));
  }

  withProjectName(name: string): Variables {
    return new Variables(this.#environment, new Map([...this.#values, ["COMPOSE_PROJECT_NAME", name]]));
  }

  /**
   * Names of Hypercore's own environment variables that the Compose files refer to, and whose values are
   * withheld from them.
   */
  get withheld(): string[] {
    return [...this.#environment.withheld];
  }
}

const ESCAPES: Readonly<Record<string, string>> = {
  n: "\n",
  r: "\r",
  t: "\t",
  '"': '"',
  "\\": "\\",
  $: "$$",
};

/**
 * Parses a variable file such as `.env` as Docker Compose does. Supports `KEY=value` lines, comments,
 * `export`, and quoted values that may span lines.
 *
 * - Variables in values are interpolated, except in single quotes. They are searched in `lookup`, then in
 *   earlier lines, then in `before`, the variables of earlier files.
 * - A `KEY` without a value takes its value from `lookup`. So do Hypercore's own variables, whatever the file
 *   says.
 *
 * Throws {@linkcode LineError}.
 */
export function parseVariableFile(
  text: string,
  lookup: Lookup,
  before?: ReadonlyMap<string, string>,
): Map<string, string> {
  const variables = new Map<string, string>();
  const find: Lookup = (name) => lookup(name) ?? variables.get(name) ?? before?.get(name);
  rejectNul(text);
  // As in Compose, a CR between quotes belongs to the value, unless the file has no other line end.
  const source = text.replaceAll(text.includes("\n") ? "\r\n" : "\r", "\n");
  let at = 0;
  while (at < source.length) {
    const end = endOfLine(source, at);
    const line = source.slice(at, end);
    if (/^\s*(#|$)/.test(line)) {
      at = end + 1;
      continue;
    }
    const [prefix, key, separator] = /^\s*(?:export\s+)?([^=:#]*?)\s*([=:]|$|#)/.exec(line)!;
    try {
      rejectUndecodedEntry(key);
      if (!/^[^\s"']+$/.test(key)) throw new Error(`"${printable(key)}" is not the name of a variable`);
      if (separator !== "=" && separator !== ":") {
        const value = lookup(key);
        if (value !== undefined) variables.set(key, value);
        at = end + 1;
        continue;
      }
      const value = readValue(source, at + prefix.length, find);
      rejectUndecodedEntry(`${key}=${value.text}`);
      const given = isOwnVariable(key) ? lookup(key) : value.text;
      if (given !== undefined) variables.set(key, given);
      at = value.end;
    } catch (error) {
      throw new LineError(lineAt(source, at), (error as Error).message, { cause: error });
    }
  }
  return variables;
}

/** Parses a variable file in the `raw` format of Compose, in which quotes, `$` and `#` are literal characters of a value. */
export function parseRawVariableFile(text: string, lookup: Lookup): Map<string, string> {
  const variables = new Map<string, string>();
  forEachEntry(text, (line) => {
    const [key] = line.split("=", 1);
    if (!/^\S+$/.test(key)) throw new Error(`"${printable(key)}" is not the name of a variable`);
    const value = line.includes("=") && !isOwnVariable(key) ? line.slice(key.length + 1) : lookup(key);
    if (value !== undefined) variables.set(key, value);
  });
  return variables;
}

/** Parses the value that begins at `start`. The returned `end` is the start of the next line. */
function readValue(source: string, start: number, find: Lookup): { text: string; end: number } {
  const expand = (text: string) => interpolate(text, find, { onMissing: () => {} });
  const from = start + /^[ \t]*/.exec(source.slice(start, endOfLine(source, start)))![0].length;
  const quote = source[from];
  if (quote !== '"' && quote !== "'") {
    const end = endOfLine(source, from);
    // As in Docker Compose, only " #" begins a comment after a value, so that a password can begin with #.
    const text = source.slice(from, end).replace(/ #.*$/, "").trim();
    return { text: expand(text), end: end + 1 };
  }
  for (let at = from + 1; at < source.length; at++) {
    if (source[at] === "\\") at++;
    else if (source[at] === quote) {
      const text = source.slice(from + 1, at);
      const end = endOfLine(source, at) + 1;
      if (quote === "'") return { text: text.replaceAll("\\'", "'"), end };
      return { text: expand(text.replace(/\\([^])/g, (all, letter) => ESCAPES[letter] ?? all)), end };
    }
  }
  throw new Error("a quote is not closed");
}

const LINE_END = /[\r\n]/g;

function endOfLine(source: string, at: number): number {
  LINE_END.lastIndex = at;
  return LINE_END.exec(source)?.index ?? source.length;
}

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
  throw new Error(`"${printable(text.slice(start - 2))}" has no closing brace; write $$ for a literal $`);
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
    throw new Error(`"\${${printable(expression)}}" is not a valid variable; write $$ for a literal $`);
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
