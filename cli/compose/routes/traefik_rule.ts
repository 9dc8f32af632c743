import { matchesPath, type Paths } from "../../../agent/proxy/rules/path_rule.ts";
import { coversDomain } from "../../../agent/spec/domain.ts";

/** One of the alternatives of a rule. With a `condition` it covers more requests than the rule does. */
export interface RuleTerm {
  /** Absent for any host. */
  host?: string;
  /** Argument of `HostRegexp`. Of several that must all match, it is one. */
  hostPattern?: string;
  path: string;
  match: "prefix" | "exact";
  /** Paths below `path` that it does not match. */
  excluded?: Paths[];
  /** Name of a matcher that routes cannot express, such as `ClientIP`, or `!` before anything but paths. */
  condition?: string;
}

/** Maximum length of a rule, which bounds the depth of its parentheses. */
export const MAX_RULE_LENGTH = 4_096;
/** Maximum number of alternatives of a rule. */
export const MAX_TERMS = 256;

const ANY: RuleTerm = { path: "/", match: "prefix" };
const TOKEN = /&&|\|\||`[^`]*`|"[^"]*"|\w+|\S/g;

/** Parses the rule of a router of Traefik 2 or 3 into its alternatives. Throws an Error if it is malformed or too large. */
export function parseRule(rule: string): RuleTerm[] {
  if (rule.length > MAX_RULE_LENGTH) throw new Error("the rule is too long");
  const tokens = rule.match(TOKEN) ?? [];
  const terms = alternatives(tokens);
  if (tokens.length > 0) throw malformed();
  return terms;
}

function alternatives(tokens: string[]): RuleTerm[] {
  const terms = conjunction(tokens);
  while (take(tokens, "||")) terms.push(...conjunction(tokens));
  return bounded(terms);
}

function conjunction(tokens: string[]): RuleTerm[] {
  let terms = operand(tokens);
  while (take(tokens, "&&")) {
    const others = operand(tokens);
    terms = bounded(terms.flatMap((a) => others.flatMap((b) => intersection(a, b))));
  }
  return terms;
}

function operand(tokens: string[]): RuleTerm[] {
  if (take(tokens, "!")) return [negation(operand(tokens))];
  const terms = take(tokens, "(") ? alternatives(tokens) : matcher(tokens);
  if (!take(tokens, ")")) throw malformed();
  return terms;
}

function negation(terms: readonly RuleTerm[]): RuleTerm {
  const hasOnlyPaths = terms.every(({ host, hostPattern, condition, excluded = [] }) =>
    (host ?? hostPattern ?? condition) === undefined && excluded.length === 0
  );
  return hasOnlyPaths
    ? { ...ANY, excluded: terms.map(({ path, match }) => ({ path, match })) }
    : { ...ANY, condition: "!" };
}

/** Reads a matcher up to its closing parenthesis. Version 2 allows several arguments, of which one must match. */
function matcher(tokens: string[]): RuleTerm[] {
  const name = tokens.shift() ?? "";
  const terms: RuleTerm[] = [];
  if (!/^\w+$/.test(name) || !take(tokens, "(")) throw malformed();
  do {
    const text = /^[`"](.*)[`"]$/s.exec(tokens.shift() ?? "")?.[1];
    if (text === undefined) throw malformed();
    terms.push(termOf(name, text));
  } while (take(tokens, ",") && tokens[0] !== ")");
  return bounded(terms);
}

function termOf(name: string, text: string): RuleTerm {
  if (/^host(header)?$/i.test(name)) return { ...ANY, host: text.toLowerCase() };
  if (/^hostregexp$/i.test(name)) return { ...ANY, hostPattern: text };
  if (!/^path(prefix)?$/i.test(name)) return { ...ANY, condition: name };
  const [literal] = /^\/[^?#;*{}\\%]*/.exec(text) ?? ["/"];
  if (literal !== text) return { ...ANY, path: literal, condition: `${name} with a pattern` };
  return { path: text, match: /^path$/i.test(name) ? "exact" : "prefix" };
}

function intersection(a: RuleTerm, b: RuleTerm): RuleTerm[] {
  const hosts = [a.host, b.host].filter((host) => host !== undefined);
  const host = hosts.find((each) => hosts.every((other) => coversDomain(other, each)));
  const narrower = covers(a, b) ? b : covers(b, a) ? a : undefined;
  if (narrower === undefined || (host === undefined && hosts.length > 0)) return [];
  const excluded = [...a.excluded ?? [], ...b.excluded ?? []];
  if (excluded.some((each) => covers(each, narrower))) return [];
  return [{
    ...narrower,
    excluded: excluded.filter((each) => covers(narrower, each)),
    host,
    hostPattern: a.hostPattern ?? b.hostPattern,
    condition: a.condition ?? b.condition,
  }];
}

/**
 * Reports whether the argument of `HostRegexp` may match a domain or wildcard. Versions 2 and 3 read it differently, so only the plain
 * labels at its two ends count.
 */
export function mayMatchHost(pattern: string, domain: string): boolean {
  const hasAlternatives = pattern.replaceAll(/\([^()]*\)|\{[^{}]*\}/g, "").includes("|");
  if (hasAlternatives || domain.startsWith("*")) return true;
  const text = pattern.toLowerCase().replaceAll("\\.", ".");
  const [start, end] = [/^\^?((?:[\w-]+\.)*)/, /((?:\.[\w-]+)*)\$?$/].map((part) => part.exec(text)![1]);
  // A dot may stand for any character. That after the start may be optional, but that before the end rules out the parent domain.
  return [start.slice(0, -1), end].every((part) => new RegExp(part).test(domain));
}

/** Reports whether all paths of `b` are paths of `a`. */
export function covers(...[a, b]: Paths[]): boolean {
  return matchesPath(a, b.path) && (a.match !== "exact" || b.match === "exact");
}

function take(tokens: string[], token: string): boolean {
  return tokens[0] === token && tokens.shift() !== undefined;
}

function bounded(terms: RuleTerm[]): RuleTerm[] {
  if (terms.length > MAX_TERMS) throw new Error("the rule has too many alternatives");
  return terms;
}

function malformed(): Error {
  return new Error("the rule is malformed");
}
