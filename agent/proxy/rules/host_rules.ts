import { trustedProxies } from "../routing/forwarded.ts";
import { lenientReadings } from "./path.ts";
import {
  appliesTo,
  compareRules,
  isProtected,
  matchesPath,
  type PathRule,
  type Paths,
  stripPrefix,
} from "./path_rule.ts";

/** A rule, prepared for requests, with the workload or service to which it leads. */
export interface BoundRule<Target> {
  rule: PathRule;
  target: Target;
  /** Reports whether an IP address is in one of the rule's networks. */
  allows(address: string): boolean;
  /** The rule's paths as a lenient application reads them: as they are requested, and as they are forwarded. */
  requested: Paths;
  forwarded: Paths;
}

/** The rules that apply to a request. */
export interface RuleMatch<Target> {
  /** The rule with the longest matching path. */
  chosen: BoundRule<Target>;
  /** The rules whose protections the request must pass: the chosen one, and those whose paths it reaches in another way. */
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
    const bound = {
      rule,
      target,
      allows: (address: string) => (allows ??= trustedProxies(rule.allow))(address),
      requested: lenient(rule),
      forwarded: lenient({ ...rule, path: stripPrefix(rule, rule.path).rest }),
    };
    this.#rules.splice(this.#rules.findLastIndex((each) => compareRules(each.rule, rule) <= 0) + 1, 0, bound);
    this.#hasProtections ||= isProtected(rule);
  }

  /** Returns the rules for a path in its normal form; undefined if there is none. Throws like {@linkcode lenientReadings}. */
  match(path: string): RuleMatch<Target> | undefined {
    const index = this.#rules.findIndex(({ rule }) => appliesTo(rule, path));
    if (index < 0) return undefined;
    const chosen = this.#rules[index];
    if (this.#mayBeWithheld(chosen.rule, path)) return undefined;
    if (!this.#hasProtections) return { chosen, guards: [] };
    const { rest } = stripPrefix(chosen.rule, path);
    const mayBeRequested = matcherOf(path);
    const mayBeForwarded = rest === path ? mayBeRequested : matcherOf(rest);
    const guards = this.#rules.filter(({ rule, target, requested, forwarded }, at) =>
      isProtected(rule) && (at === index || (at < index && mayBeRequested(requested)) ||
        // With a stripped prefix, the service gets the same path by two routes.
        (target === chosen.target && compareRules(forwarded, chosen.forwarded) < 0 &&
          mayBeForwarded(forwarded)))
    );
    return { chosen, guards };
  }

  /** Reports whether a lenient application may take a path for one that a rule excludes, and that no other rule serves to everybody. */
  #mayBeWithheld({ excluded }: PathRule, path: string): boolean {
    if (excluded === undefined) return false;
    const mayBe = matcherOf(path);
    return excluded.filter((each) => mayBe(lenient(each))).some((each) => {
      const other = this.#rules.find(({ rule }) => appliesTo(rule, each.path));
      return other === undefined || isProtected(other.rule);
    });
  }
}

/** Returns a function that reports whether a lenient application may take a path for one of some paths. */
function matcherOf(path: string): (paths: Paths) => boolean {
  const readings = lenientReadings(path).flatMap((reading) => [reading, reading.replace(/\/$/, "")]);
  return (paths) => readings.some((reading) => matchesPath(paths, reading));
}

function lenient({ path: given, match }: Paths): Paths {
  const [path] = lenientReadings(given);
  if (path === "/" || !path.endsWith("/")) return { path, match };
  // Many applications take /admin and /admin/ for the same.
  return { path: path.slice(0, -1), match: match === "exact" ? match : "segments" };
}
