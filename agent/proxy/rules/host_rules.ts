import { trustedProxies } from "../routing/forwarded.ts";
import { lenientReadings } from "./path.ts";
import { compareRules, isProtected, matchesPath, type PathRule } from "./path_rule.ts";

/** A rule, prepared for requests, with the workload or service to which it leads. */
export interface BoundRule<Target> {
  rule: PathRule;
  target: Target;
  /** Reports whether an IP address is in one of the rule's networks. */
  allows(address: string): boolean;
  /** The rule's path as a lenient application reads it. */
  lenient: Pick<PathRule, "path" | "match">;
}

/** The rules that apply to a request. */
export interface RuleMatch<Target> {
  /** The rule with the longest matching path. */
  chosen: BoundRule<Target>;
  /** The rules whose protections the request must pass: the chosen one, and those whose paths it spells in another way. */
  guards: readonly BoundRule<Target>[];
}

/** The rules of one host name. */
export class HostRules<Target> {
  /** In order of precedence. */
  readonly #rules: BoundRule<Target>[] = [];
  #hasProtections = false;

  /** Adds a rule. Among rules for the same path, the first one counts. */
  add(rule: PathRule, target: Target): void {
    let allows: BoundRule<Target>["allows"] | undefined;
    const [path] = lenientReadings(rule.path);
    this.#rules.push({
      rule,
      target,
      allows: (address) => (allows ??= trustedProxies(rule.allow))(address),
      // Many applications take /admin and /admin/ for the same.
      lenient: path.length > 1 && path.endsWith("/")
        ? { path: path.slice(0, -1), match: rule.match === "exact" ? "exact" : "segments" }
        : { path, match: rule.match },
    });
    this.#rules.sort((a, b) => compareRules(a.rule, b.rule));
    this.#hasProtections ||= isProtected(rule);
  }

  /** Returns the rules for a path in its normal form; undefined if there is none. Throws like {@linkcode lenientReadings}. */
  match(path: string): RuleMatch<Target> | undefined {
    const index = this.#rules.findIndex(({ rule }) => matchesPath(rule, path));
    if (index < 0) return undefined;
    const chosen = this.#rules[index];
    if (!this.#hasProtections) return { chosen, guards: [] };
    const readings = lenientReadings(path).flatMap((reading) => [reading, reading.replace(/\/$/, "")]);
    const respelled = this.#rules.slice(0, index).filter(({ lenient }) =>
      readings.some((reading) => matchesPath(lenient, reading))
    );
    return { chosen, guards: [...respelled, chosen].filter(({ rule }) => isProtected(rule)) };
  }
}
