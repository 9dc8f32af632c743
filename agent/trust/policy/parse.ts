import leven from "leven";
import { Ajv, type ErrorObject, type ValidateFunction } from "ajv";
import { type LineError, rejectUndecoded } from "../../../runtime/lib/text_files/decode.ts";
import schema from "../../../docs/policy.schema.json" with { type: "json" };
import { convertPolicy, type PolicyFile, policyNotes } from "./convert.ts";
import { MAX_POLICY_BYTES, MAX_PROBLEMS, type Policy, PolicyError, type Problem } from "./policy.ts";
import { escapePointer, pathText, readSource, type SourceText } from "./source_text.ts";

/** A parsed policy. */
export interface ParsedPolicy {
  policy: Policy;
  /** JSON text from which the policy was parsed. */
  text: string;
  /** Warnings about rules of the policy that are valid, but probably not what the author intended. */
  notes: readonly string[];
}

/**
 * Parses and validates policies. The constructor compiles the JSON schema, which is slow: import this module on demand and reuse
 * the parser.
 */
export class PolicyParser {
  readonly #validate: ValidateFunction<PolicyFile>;

  constructor() {
    const ajv = new Ajv({
      allErrors: true,
      strict: true,
      strictRequired: false,
      allowUnionTypes: true,
      verbose: true,
    });
    this.#validate = ajv.compile<PolicyFile>(schema);
  }

  /**
   * Parses a policy. Throws {@linkcode PolicyError} with the line and key of each problem; `source` names the policy in the
   * message.
   */
  parse(text: string, source: string): ParsedPolicy {
    const size = new TextEncoder().encode(text).length;
    if (size > MAX_POLICY_BYTES) {
      throw new PolicyError(source, [{
        path: "",
        message: `it has ${size} bytes, the limit is ${MAX_POLICY_BYTES}`,
      }]);
    }
    const read = readSource(text);
    if (Array.isArray(read)) throw new PolicyError(source, ordered(read));
    const { value } = read;
    if (!this.#validate(value)) {
      throw new PolicyError(
        source,
        ordered((this.#validate.errors ?? []).map((error) => problemOf(error, read))),
      );
    }
    const problems: Problem[] = [];
    const policy = convertPolicy(value, (pointer, message) => {
      problems.push({ ...read.placeOf(pointer), path: pathText(pointer), message });
    });
    if (problems.length > 0) throw new PolicyError(source, ordered(problems));
    return { policy, text, notes: policyNotes(value) };
  }

  /** Like {@linkcode parse}, but also rejects what was not decoded. A stored policy may contain U+FFFD. */
  parseFile(text: string, path: string): ParsedPolicy {
    try {
      rejectUndecoded(text);
    } catch (cause) {
      const { line, reason } = cause as LineError;
      throw new PolicyError(path, [{ line, path: "", message: reason }], { cause });
    }
    return this.parse(text, path);
  }
}

function problemOf(error: ErrorObject, source: SourceText): Problem {
  const { instancePath, keyword, params } = error;
  if (keyword === "additionalProperties" || keyword === "propertyNames") {
    const key = String(keyword === "propertyNames" ? params.propertyName : params.additionalProperty);
    const pointer = `${instancePath}/${escapePointer(key)}`;
    const near = keyword === "propertyNames" ? undefined : nearest(key, error.parentSchema);
    const message = keyword === "propertyNames"
      ? "is not a valid key here"
      : `is not a known key${near === undefined ? "" : `; did you mean ${near}?`}`;
    return { ...source.placeOfKey(pointer), path: pathText(pointer), message };
  }
  return { ...source.placeOf(instancePath), path: pathText(instancePath), message: words(error) };
}

function words({ keyword, params, message, instancePath, schemaPath }: ErrorObject): string {
  switch (keyword) {
    case "type": {
      const types = [params.type].flat() as string[];
      return `must be ${types.map((type) => TYPES[type] ?? type).join(" or ")}`;
    }
    case "enum":
      return `must be ${
        (params.allowedValues as string[]).map((value) => JSON.stringify(value)).join(" or ")
      }`;
    case "required":
      return `${instancePath === "" ? "the policy" : "it"} has no ${params.missingProperty}`;
    case "minimum":
      return `must be at least ${params.limit}`;
    case "maximum":
      return `must be at most ${params.limit}`;
    case "maxItems":
      return `has more than ${params.limit} entries`;
    case "minItems":
    case "minLength":
      return "must not be empty";
    case "minProperties":
      return params.limit === 1 ? "must not be empty" : "must set at least one maximum";
    case "maxProperties":
      return `has more than ${params.limit} keys`;
    case "maxLength":
      return `is longer than ${params.limit} characters`;
    case "pattern":
      return patternWords(schemaPath, instancePath);
    default:
      return message ?? "is not allowed";
  }
}

/** Returns the error message for a value that does not match a `pattern` of the schema. */
function patternWords(schemaPath: string, instancePath: string): string {
  if (schemaPath.includes("/port/")) return "must be a port from 1 to 65535, or a range such as 8000-8100";
  if (/digest/.test(schemaPath + instancePath)) return "must be sha256: and 64 lower-case hex digits";
  if (schemaPath.includes("/cidr/")) return "must be a network such as 10.0.0.0/8 or 2001:db8::/32";
  if (instancePath === "/name") return "must be 1 to 128 of letters, digits, ., _ and -";
  if (schemaPath.includes("/label/")) return "must be a label's key: letters, digits, ., _, / and -";
  return "holds a control character";
}

const TYPES: Record<string, string> = {
  number: "a number",
  integer: "a whole number",
  string: "a string",
  boolean: "true or false",
  array: "a list",
  object: "an object",
};

/** Returns a suggestion for a misspelled key: the closest key in the schema, with an edit distance of at most two. */
function nearest(key: string, within: unknown): string | undefined {
  const known = Object.keys(
    (within as { properties?: Record<string, unknown> } | undefined)?.properties ?? {},
  );
  if (key.length > 64) return undefined;
  const [best] = known.map((candidate) => ({ candidate, distance: leven(key, candidate) }))
    .sort((a, b) => a.distance - b.distance);
  return best !== undefined && best.distance <= 2 ? best.candidate : undefined;
}

/** Deduplicates problems, sorts them by position, and returns the first {@linkcode MAX_PROBLEMS}. */
function ordered(problems: readonly Problem[]): Problem[] {
  const seen = new Set<string>();
  return problems.filter(({ line, path, message }) => {
    const key = `${line} ${path} ${message}`;
    return !seen.has(key) && seen.add(key) !== undefined;
  }).sort((a, b) => (a.line ?? 0) - (b.line ?? 0) || (a.column ?? 0) - (b.column ?? 0)).slice(
    0,
    MAX_PROBLEMS,
  );
}
