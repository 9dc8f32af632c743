import { compileRegExp } from "../../../gossip/regexp.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { MAX_CONSTRAINT_LENGTH, MAX_CONSTRAINTS, MAX_EXPRESSION_LENGTH } from "../core/limits.ts";
import { TAG } from "../core/tags.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";

/** Properties of a node that constraints refer to. */
export interface NodeAttributes {
  id: string;
  name: string;
  tags: Readonly<Record<string, string>>;
}

/** A parsed constraint. */
export interface Constraint {
  /** The constraint as the user wrote it. */
  text: string;
  holds(node: NodeAttributes): boolean;
}

const SHAPE = /^([A-Za-z0-9][A-Za-z0-9._/-]{0,127})\s*(?:(!=|=~|=)\s*(.*))?$/s;

/**
 * Parses constraints: `key=value`, `key!=value`, `key=~regexp` or `key`. The regular expression has RE2 syntax and matches anywhere
 * in the value. A `key` alone requires that the node has this key, with any value. Throws an `Error` with the invalid constraint
 * and the reason.
 */
export function parseConstraints(texts: readonly string[]): Constraint[] {
  if (texts.length > MAX_CONSTRAINTS) {
    throw new Error(
      `Cannot read the constraints: there are ${texts.length}, at most ${MAX_CONSTRAINTS} are allowed`,
    );
  }
  return texts.map(parseConstraint);
}

/** Returns the text of the first constraint that a node violates; undefined if there is none. */
export function brokenConstraint(
  constraints: readonly Constraint[],
  node: NodeAttributes,
): string | undefined {
  return constraints.find((constraint) => !constraint.holds(node))?.text;
}

/** Why placement excludes a node for a workload, and how to make the node eligible. */
export interface Exclusion {
  kind: "constraint" | "cordon";
  reason: string;
  remedy: string;
}

/**
 * Returns a function that checks whether a cordon or a constraint excludes a node from running these
 * workloads together. The function returns undefined for an eligible node, which may still reject the
 * workloads at admission. Throws like {@linkcode parseConstraints}.
 */
export function exclusionOf(
  requests: readonly { constraints: readonly string[] }[],
): (node: NodeAttributes & { cordoned: boolean }) => Exclusion | undefined {
  const constraints = requests.flatMap((request) => parseConstraints(request.constraints));
  return (node) => {
    if (node.cordoned) {
      return {
        kind: "cordon",
        reason: "it is cordoned",
        remedy: `run "${commandLine`hypercore node uncordon ${node.name}`}"`,
      };
    }
    const broken = brokenConstraint(constraints, node);
    if (broken === undefined) return undefined;
    return {
      kind: "constraint",
      reason: `constraint "${broken}" is not met`,
      remedy: "add a node that meets it",
    };
  };
}

function parseConstraint(text: string): Constraint {
  const refuse = (reason: string) => new Error(`Cannot read constraint "${text.slice(0, 128)}": ${reason}`);
  if (text.length > MAX_CONSTRAINT_LENGTH) {
    throw refuse(`it is longer than ${MAX_CONSTRAINT_LENGTH} characters`);
  }
  const match = SHAPE.exec(text.trim());
  if (match === null) throw refuse("write key=value, key!=value, key=~regexp or key");
  const [, key, operator, operand = ""] = match;
  switch (operator) {
    case "=":
      return { text, holds: (node) => valueOf(key, node) === operand };
    case "!=":
      return { text, holds: (node) => valueOf(key, node) !== operand };
    case "=~": {
      if (operand.length > MAX_EXPRESSION_LENGTH) {
        throw refuse(`the expression is longer than ${MAX_EXPRESSION_LENGTH} characters`);
      }
      const expression = compile(operand, refuse);
      return {
        text,
        holds(node) {
          const value = valueOf(key, node);
          return value !== undefined && expression.test(value);
        },
      };
    }
    default:
      return { text, holds: (node) => valueOf(key, node) !== undefined };
  }
}

function compile(source: string, refuse: (reason: string) => Error) {
  try {
    return compileRegExp(source);
  } catch (error) {
    throw refuse(reasonOf(error));
  }
}

/** Returns the value of a tag or a built-in property. */
function valueOf(key: string, { id, name, tags }: NodeAttributes): string | undefined {
  switch (key) {
    case "node.id":
      return id;
    case "node.name":
      return name;
    case "node.arch":
      return tags[TAG.arch];
    default:
      return Object.hasOwn(tags, key) ? tags[key] : undefined;
  }
}
