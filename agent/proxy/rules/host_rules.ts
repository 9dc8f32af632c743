import { trustedProxies } from "../routing/forwarded.ts";
import { isPlainSpelling, lenientReadings } from "./path.ts";
import {
  appliesTo,
  compareRules,
  isProtected,
  matchesPath,
  type PathRule,
  type Paths,
  stripPrefix,
} from "./path_rule.ts";

/** A path rule that is prepared for matching, with the workload or service that the rule routes to. */
export interface BoundRule<Target> {
  rule: PathRule;
  target: Target;
  /** Reports whether an IP address is on the rule's allow list. */
  allows(address: string): boolean;
  /**
   * The rule's paths, normalized as a lenient web application would read them. `requested` has the paths as
   * the client sends them, and `forwarded` has them after the proxy has stripped any prefix.
   */
  requested: Paths;
  forwarded: Paths;
}

/** The proxy's routing rules that apply to an HTTP request. */
export interface RuleMatch<Target> {
  /** The routing rule with the longest path that matches the request. */
  chosen: BoundRule<Target>;
  /**
   * The rules whose protections the request must pass: the chosen rule, and any rule whose path the request
   * could reach through an alternative spelling or a stripped prefix.
   */
  guards: readonly BoundRule<Target>[];
}

/** The rules of one host name. */
export class HostRules<Target> {
  /** The host name's routing rules, in order of precedence. */
  readonly #rules: BoundRule<Target>[] = [];
  #hasProtections = false;

  /** The parameters are as in `Destination`. */
  constructor(readonly isPrivate: boolean = false, readonly staysPrivate: boolean = false) {}

  /** Adds a rule. If several rules have the same path, the first rule added wins. */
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

  /**
   * Returns the routing rules that apply to a normalized request path, or undefined if no rule matches.
   * Throws the errors of {@linkcode lenientReadings}.
   */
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
        // Also apply the protections of another rule of the same service if it matches the path that the
        // service receives. Rules can strip prefixes, so two different request paths can reach the same path
        // in the service.
        (target === chosen.target && compareRules(forwarded, chosen.forwarded) < 0 &&
          mayBeForwarded(forwarded)))
    );
    return { chosen, guards };
  }

  /**
   * Returns the path that the service receives, without any stripped prefix. `match` is the match of `path`,
   * which is the normal form of the client's spelling `sent`. The client's spelling is kept only if it gets the
   * same rule and the same protections, because the service may route by that spelling.
   */
  forwardedPath(match: RuleMatch<Target>, { sent, path }: { sent: string; path: string }): string {
    const normal = stripPrefix(match.chosen.rule, path);
    if (sent === path) return normal.rest;
    const { rest, prefix } = stripPrefix(match.chosen.rule, sent);
    if (prefix !== normal.prefix || !isPlainSpelling(sent) || !isPlainSpelling(rest)) return normal.rest;
    const { chosen, guards = [] } = this.match(sent) ?? {};
    const isSame = chosen === match.chosen && guards.length === match.guards.length &&
      guards.every((guard, at) => guard === match.guards[at]);
    return isSame ? rest : normal.rest;
  }

  /**
   * Reports whether a request path could bypass one of the rule's exclusions. That is so if a web application
   * that normalizes paths leniently could read it as an excluded path, and no other rule makes that path
   * public anyway.
   */
  #mayBeWithheld({ excluded }: PathRule, path: string): boolean {
    if (excluded === undefined) return false;
    const mayBe = matcherOf(path);
    return excluded.filter((each) => mayBe(lenient(each))).some((each) => {
      const other = this.#rules.find(({ rule }) => appliesTo(rule, each.path));
      return other === undefined || isProtected(other.rule);
    });
  }
}

/**
 * Returns a predicate that tests whether a rule's paths match the request path `path` in any of the ways in
 * which a lenient web application might normalize it.
 */
function matcherOf(path: string): (paths: Paths) => boolean {
  const readings = lenientReadings(path).flatMap((reading) => [reading, reading.replace(/\/$/, "")]);
  return (paths) => readings.some((reading) => matchesPath(paths, reading));
}

function lenient({ path: given, match }: Paths): Paths {
  const [path] = lenientReadings(given);
  if (path === "/" || !path.endsWith("/")) return { path, match };
  // Drops the trailing slash, because many applications treat /admin and /admin/ as the same path.
  return { path: path.slice(0, -1), match: match === "exact" ? match : "segments" };
}
