import {
  type Alias,
  isAlias,
  isMap,
  isScalar,
  isSeq,
  LineCounter,
  type Node,
  parseAllDocuments,
  type Scalar as YamlScalar,
  visit,
  type YAMLMap,
} from "yaml";
import {
  lineAt,
  LineError,
  rejectNul,
  UNDECODED,
  UNDECODED_REASON,
  withHiddenCause,
  withLineFeeds,
} from "../../../runtime/lib/text_files/decode.ts";
import { UsageError } from "../../exit.ts";
import { printable } from "../../output/mod.ts";
import { MAX_DEPTH, MAX_VALUES } from "../limits.ts";
import { invalid, type List, type Mapping, type Scalar, type Source, type Value } from "../value.ts";

/** Interpolates the variables in a value. Throws an Error with the reason. */
type Interpolate = (value: Scalar) => string;

/**
 * Parses the YAML documents of a Compose file. Resolves aliases and merge keys (`<<`), and interpolates variables. Does not
 * interpolate root keys with the prefix `x-`, because they only provide anchors.
 */
export function parseYaml(saved: string, source: Source, interpolate: Interpolate): Mapping[] {
  // In YAML, CR alone ends a line too, but not for the library.
  const text = withLineFeeds(saved);
  try {
    rejectNul(text);
    return parseDocuments(text, source, interpolate);
  } catch (cause) {
    throw cause instanceof LineError
      ? new UsageError(cause.messageIn(printable(source.file)), { cause })
      : cause;
  }
}

function parseDocuments(text: string, source: Source, interpolate: Interpolate): Mapping[] {
  const lines = new LineCounter();
  // Duplicate keys are detected in #mapping, because the library's check takes quadratic time.
  const options = { schema: "failsafe", uniqueKeys: false, logLevel: "silent", prettyErrors: false } as const;
  const documents = parseAllDocuments(text, { ...options, lineCounter: lines }).flatMap(
    ({ errors: [error], contents }) => {
      if (error !== undefined) {
        const { line, col } = lines.linePos(error.pos[0]);
        const reason = withHiddenCause(reasonOf(error), { text, line });
        throw new UsageError(
          `${printable(source.file)}:${line}:${col}: Cannot parse the file as YAML: ${reason}`,
        );
      }
      return contents === null || isEmpty(contents) ? [] : [contents];
    },
  );
  if (documents.length === 0) {
    throw new UsageError(`${printable(source.file)}: Cannot read the file: it is empty`);
  }
  return documents.map((contents) => new TreeBuilder({ text, source, lines, interpolate }).root(contents));
}

function reasonOf({ message }: Error): string {
  return /call stack/.test(message) ? "it is nested too deeply" : printable(message);
}

function isEmpty(contents: Node): boolean {
  return isScalar(contents) && contents.value === "" && contents.type === "PLAIN";
}

/** Source position and key path of a value. */
interface Origin {
  source: Source;
  line: number;
  column: number;
  path: string;
}

/** Converts the nodes of a YAML document to values. */
class TreeBuilder {
  readonly #targets = new Map<Alias, Node>();
  #values = 0;
  #depth = 0;

  constructor(
    private readonly file: { text: string; source: Source; lines: LineCounter; interpolate: Interpolate },
  ) {}

  root(contents: Node): Mapping {
    this.#resolveAliases(contents);
    const origin = { source: this.file.source, line: 1, column: 1, path: "the file" };
    if (!isMap(contents)) {
      throw new UsageError(
        `${
          printable(this.file.source.file)
        }:1:1: Cannot read the file: it must be a mapping with the key services`,
      );
    }
    return this.#mapping(contents, { ...origin, path: "" });
  }

  /** Resolves each alias to the nearest preceding anchor with its name. */
  #resolveAliases(contents: Node): void {
    const anchors = new Map<string, Node>();
    visit(contents, {
      Alias: (_, alias) => {
        const target = anchors.get(alias.source);
        if (target !== undefined) this.#targets.set(alias, target);
      },
      Value: (_, node) => {
        if (node.anchor !== undefined) anchors.set(node.anchor, node);
      },
    });
  }

  #value(node: Node | null, origin: Origin): Value {
    if (++this.#values > MAX_VALUES) {
      throw invalid(
        { kind: "scalar", value: null, ...origin },
        `the file has more than ${MAX_VALUES} values`,
      );
    }
    if (this.#depth > MAX_DEPTH) {
      throw invalid(
        { kind: "scalar", value: null, ...origin },
        `it is nested more than ${MAX_DEPTH} levels deep, or contains itself`,
      );
    }
    this.#depth++;
    try {
      if (node === null) return { kind: "scalar", value: null, ...origin };
      if (isAlias(node)) return this.#value(this.#target(node, origin), origin);
      const tag = tagOf(node, origin);
      if (isMap(node)) return { ...this.#mapping(node, origin), ...tag };
      if (isSeq(node)) return { ...this.#list(node.items as Node[], origin), ...tag };
      return { ...this.#scalar(node as YamlScalar, origin), ...tag };
    } finally {
      this.#depth--;
    }
  }

  #target(alias: Alias, origin: Origin): Node {
    const target = this.#targets.get(alias);
    if (target !== undefined) return target;
    throw invalid(
      { kind: "scalar", value: null, ...origin },
      `there is no anchor &${printable(alias.source)} before it`,
    );
  }

  #scalar(node: YamlScalar, origin: Origin): Scalar {
    this.#rejectUndecoded(node, `the value of ${printable(origin.path)}`);
    const text = String(node.value ?? "");
    const isPlain = node.type === "PLAIN" && node.tag !== "tag:yaml.org,2002:str";
    const value = isPlain ? plainScalar(text) : text;
    const scalar: Scalar = { kind: "scalar", value, ...origin };
    if (typeof value !== "string" || !value.includes("$")) return scalar;
    try {
      return { ...scalar, value: this.file.interpolate(scalar) };
    } catch (error) {
      throw invalid(scalar, (error as Error).message, { cause: error });
    }
  }

  /** Throws {@linkcode LineError} if a scalar has bytes that were not decoded. Accepts the escape `\uFFFD`. */
  #rejectUndecoded({ value, range }: YamlScalar, what: string): void {
    if (typeof value !== "string" || !value.includes(UNDECODED)) return;
    const [start, end] = range!;
    const index = this.file.text.slice(start, end).indexOf(UNDECODED);
    if (index !== -1) {
      throw new LineError(lineAt(this.file.text, start + index), `${what} ${UNDECODED_REASON}`);
    }
  }

  #list(items: readonly Node[], origin: Origin): List {
    return {
      kind: "list",
      items: items.map((item, index) =>
        this.#value(item, { ...this.#originOf(item, origin), path: `${origin.path}[${index}]` })
      ),
      ...origin,
    };
  }

  #mapping(node: YAMLMap, origin: Origin): Mapping {
    const entries = new Map<string, Value>();
    const merged: Mapping[] = [];
    for (const { key, value } of node.items as { key: Node; value: Node | null }[]) {
      if (isScalar(key)) this.#rejectUndecoded(key, "a key");
      const name = isScalar(key) ? keyText(key) : "";
      const isMerge = name === "<<" && (key as YamlScalar).type === "PLAIN";
      const own = {
        ...this.#originOf(key, origin),
        path: origin.path === "" ? name : `${origin.path}.${name}`,
      };
      if (!isScalar(key)) throw invalid({ kind: "mapping", entries, ...own }, "its keys must be text");
      if (key.type === "PLAIN" && /^\s/.test(name)) {
        const { text } = this.file;
        throw new LineError(
          own.line,
          withHiddenCause("only spaces can indent a key", { text, line: own.line }),
        );
      }
      if (isMerge) {
        merged.push(...this.#mergedMappings(this.#value(value, { ...own, path: origin.path })));
      } else if (entries.has(name)) {
        throw invalid({ kind: "mapping", entries, ...own }, "the key is listed twice");
      } else if (origin.path !== "" || !name.startsWith("x-")) {
        entries.set(name, this.#value(value, own));
      }
    }
    for (const [name, value] of merged.flatMap((each) => [...each.entries])) {
      entries.getOrInsert(name, value);
    }
    return { kind: "mapping", entries, ...origin };
  }

  #mergedMappings(value: Value): Mapping[] {
    if (value.kind === "mapping") return [value];
    if (value.kind === "list" && value.items.every((item) => item.kind === "mapping")) {
      return value.items as Mapping[];
    }
    throw invalid(value, "<< needs a mapping, or a list of mappings");
  }

  /** Returns the position of a YAML node in the file. Empty nodes have the position of their parent. */
  #originOf(node: Node | null, parent: Origin): Origin {
    if (!node?.range) return parent;
    const { line, col } = this.file.lines.linePos(node.range[0]);
    return { ...parent, line, column: col };
  }
}

/** Returns the text of a mapping key. The YAML library represents a key with the tag `!!merge` as a symbol instead of a string. */
function keyText({ value }: YamlScalar): string {
  return typeof value === "symbol" ? value.description! : String(value ?? "");
}

function tagOf(node: Node, origin: Origin): Pick<Value, "tag"> {
  const { tag } = node as { tag?: string };
  if (tag === "!reset") return { tag: "reset" };
  if (tag === "!override") return { tag: "override" };
  if (tag === undefined || tag.startsWith("tag:yaml.org,2002:")) return {};
  throw invalid(
    { kind: "scalar", value: null, ...origin },
    `the tag ${printable(tag)} is neither !reset nor !override`,
  );
}

/** Matches unquoted integers: decimal, hexadecimal (`0x1f`), binary (`0b101`) or octal (`0o17` or `017`). */
const INTEGER = /^[-+]?(0[xX][0-9a-fA-F_]+|0[bB][01_]+|0[oO]?[0-7_]*|[1-9][0-9_]*)$/;
const FLOAT = /^[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?$/;

/**
 * Parses a plain YAML scalar as Docker Compose does: by YAML 1.2, but with the octal numbers of YAML 1.1 (`0440`). Dates remain
 * text.
 */
function plainScalar(text: string): string | number | boolean | null {
  if (["", "~", "null", "Null", "NULL"].includes(text)) return null;
  if (["true", "True", "TRUE"].includes(text)) return true;
  if (["false", "False", "FALSE"].includes(text)) return false;
  const number = INTEGER.test(text) ? integer(text) : FLOAT.test(text) ? Number(text) : NaN;
  // Keep the value as text if it is not a number, or is too large for a JavaScript number to hold all its
  // digits.
  return Number.isNaN(number) || Math.abs(number) > Number.MAX_SAFE_INTEGER ? text : number;
}

function integer(text: string): number {
  const [, sign, digits] = /^([-+]?)(.*)$/.exec(text.replaceAll("_", ""))!;
  const value = Number(/^0[0-7]+$/.test(digits) ? `0o${digits.slice(1)}` : digits.toLowerCase());
  return sign === "-" ? -value : value;
}
