import { isDeepStrictEqual } from "node:util";
import {
  claimOf,
  compareRules,
  isProtected,
  openRule,
  type PathRule,
  type Paths,
} from "../../../agent/proxy/rules/path_rule.ts";
import { coversDomain } from "../../../agent/spec/domain.ts";
import { invalid } from "../value.ts";
import { type LabelRoute, restricts } from "./labels.ts";
import { covers } from "./traefik_rule.ts";

/** The routes of labels after their conflicts are resolved. */
export interface Settled {
  /** At most one for each path. They include routes that refuse the paths of those with an obstacle. */
  served: LabelRoute[];
  /** Each has an obstacle. */
  refused: LabelRoute[];
}

/**
 * Chooses among routes so that the longest path leads where the highest priority does in Traefik, and so that no other route serves a path
 * whose protection is missing. In doubt the protected route wins. Throws if two services claim the same path.
 */
export function settleRoutes(given: readonly LabelRoute[]): Settled {
  const routes = given.filter((route) => !isDispensable(route, given));
  const placed = routes.flatMap((route) => onEachHost(route, routes));
  const heirs = placed.flatMap((route) => heirsOf(route, placed));
  const rivals = [...placed, ...heirs];
  const winners = [...Map.groupBy(rivals, ({ rule }) => claimOf(rule)).values()].map(winnerOf);
  const stronger = [...winners, ...rivals.filter(isGuarded)];
  const reached = winners.filter((route) => !stronger.some((other) => shadows(other, route)));
  const open = reached.filter(({ obstacle }) => obstacle === undefined);
  const barriers = reached.filter(({ obstacle }) => obstacle !== undefined).flatMap((route) =>
    barrierFor(route, open)
  );
  const refused = routes.filter((route) => !open.includes(route)).flatMap((route) => {
    if (route.obstacle !== undefined) return route;
    if (heirs.some((heir) => open.includes(heir) && heir.label === route.label)) return [];
    const winner = open.find(({ rule }) => claimOf(rule) === claimOf(route.rule));
    // Many files have one router for HTTP, and the same for HTTPS.
    if (winner && winner.target === route.target && doesAllOf(winner.rule, route.rule)) return [];
    return { ...route, obstacle: "another route for the same host takes precedence" };
  });
  return { served: [...open, ...barriers], refused };
}

/** Reports whether a rule equals another, except for optional parts that only it has. */
function doesAllOf(rule: PathRule, other: PathRule): boolean {
  return isDeepStrictEqual(rule, { ...rule, ...other });
}

/**
 * Returns copies of other routes for the paths that a route excludes, because they may lose their own path to it. An open route for plain
 * HTTP does not get what one for HTTPS excludes.
 */
function heirsOf(route: LabelRoute, all: readonly LabelRoute[]): LabelRoute[] {
  const { domain, excluded = [] } = route.rule;
  const others = all.filter((other) =>
    other.rule.domain === domain && (isGuarded(other) || tlsRank(other) >= tlsRank(route))
  );
  return excluded.flatMap((paths) => {
    const owners = all.filter(({ rule }) => claimOf(rule) === claimOf({ domain, ...paths }));
    return others.filter((other) =>
      reaches(other.rule, paths) && (owners.length === 0 || owners.some((owner) => shadows(other, owner)))
    )
      .map((other) => ({ ...other, hasPriority: true, rule: { ...other.rule, ...paths } }));
  });
}

/** Reports whether some paths are below that of a rule, which does not exclude all of them. */
function reaches(rule: PathRule, paths: Paths): boolean {
  return covers(rule, paths) && !rule.excluded?.some((each) => covers(each, paths));
}

/** Reports whether a route only redirects to HTTPS, where another one serves or refuses the requests. */
function isDispensable(route: LabelRoute, all: readonly LabelRoute[]): boolean {
  return route.leadsToHttps === true &&
    all.some((other) =>
      !other.leadsToHttps &&
      (["", other.rule.domain].includes(route.rule.domain) || restricts(other, route.target) ||
        (isGuarded(other) && isForHost(other, route.rule.domain)))
    );
}

/**
 * Returns a route, and for a protection without a single host, a refused copy for each domain on which it may apply. On those of other
 * services it does not apply if one of their routes takes all its requests.
 */
function onEachHost(route: LabelRoute, all: readonly LabelRoute[]): LabelRoute[] {
  const { rule, target } = route;
  const own = rule.domain === "" ? [] : [route];
  if (!isGuarded(route)) return own;
  const copies = [...Map.groupBy(all, (each) => each.rule.domain)].filter(([domain, others]) => {
    if (domain === "" || domain === rule.domain) return false;
    if (rule.domain === "" && others.some((other) => other.target === target)) return true;
    return isForHost(route, domain) && !isOnOtherPort(route, others) &&
      !others.some((other) => takesAllRequests(other, route));
  }).map(([domain]) => ({
    ...route,
    rule: { ...rule, domain },
    obstacle: "it is for several hosts",
    target: undefined,
  }));
  return [...own, ...copies];
}

/** Reports whether clients reach all these routes of a domain at another port than that of a protected one. */
function isOnOtherPort(guard: LabelRoute, routes: readonly LabelRoute[]): boolean {
  if (guard.hasPublicEntryPoint === false) {
    return routes.every(({ hasPublicEntryPoint, obstacle }) => hasPublicEntryPoint || obstacle !== undefined);
  }
  // A router for all hosts of the HTTP port usually redirects, by a middleware of a configuration file.
  return guard.isTls === false && !isProtected(guard.rule) &&
    routes.every(({ target, rule }) =>
      routes.some((twin) => twin.isTls && twin.target === target && claimOf(twin.rule) === claimOf(rule))
    );
}

/** Reports whether a route leaves none of its domain's requests to a protected one for several hosts, such as a fallback with error pages. */
function takesAllRequests(route: LabelRoute, guard: LabelRoute): boolean {
  if (route.obstacle !== undefined || route.rule.excluded || !covers(route.rule, guard.rule)) return false;
  return !overrides(guard, route) ||
    (!guard.isTls && !isProtected(guard.rule) && guard.priority < route.priority);
}

function isForHost({ rule, mayMatch }: LabelRoute, domain: string): boolean {
  return rule.domain === "" ? mayMatch?.(domain) === true : coversDomain(rule.domain, domain);
}

/** Chooses one of the routes for the same path. */
function winnerOf(rivals: readonly LabelRoute[]): LabelRoute {
  const usable = rivals.filter(({ obstacle }) => obstacle === undefined);
  // A route that is only a further way to the same service can be left out.
  const blocking = rivals.filter(({ obstacle, restriction, target }) =>
    obstacle !== undefined && (restriction === "protection" || !usable.some((each) => each.target === target))
  );
  const [winner, ...others] = (blocking.length > 0 ? blocking : usable).toSorted((a, b) =>
    Number(isGuarded(b)) - Number(isGuarded(a)) || tlsRank(b) - tlsRank(a) ||
    b.priority - a.priority
  );
  const rival = blocking.length > 0 ? undefined : others.find((other) =>
    other.target !== winner.target &&
    (other.priority === winner.priority || !(other.hasPriority || winner.hasPriority))
  );
  if (rival === undefined) return winner;
  throw invalid(
    rival.label,
    `${claimOf(rival.rule)} is also a route of the service ${
      winner.target!.key
    }; give one of them another path`,
  );
}

/** Reports whether `route` gets no requests, because `other` has a shorter path but a higher priority. */
function shadows(other: LabelRoute, route: LabelRoute): boolean {
  if (other.rule.domain !== route.rule.domain || !reaches(other.rule, route.rule)) return false;
  if (claimOf(other.rule) === claimOf(route.rule) || route.obstacle !== undefined) return false;
  if (isGuarded(other)) return overrides(other, route);
  return other.priority > route.priority && other.obstacle === undefined && !isGuarded(route) &&
    other.isTls === route.isTls;
}

/** Reports whether a protected route may get requests that another matches too. Among protections, that for HTTPS counts. */
function overrides(guard: LabelRoute, route: LabelRoute): boolean {
  const lead = tlsRank(guard) - tlsRank(route);
  if (!isGuarded(route)) return lead > 0 || guard.priority >= route.priority;
  return (lead > 0 && route.isTls === false) || (lead >= 0 && guard.priority > route.priority);
}

/** Orders routes by how certain it is that they take requests by HTTPS. */
function tlsRank({ isTls }: LabelRoute): number {
  return [false, undefined, true].indexOf(isTls);
}

/**
 * Returns a route that keeps the path of a refused one from the service that would otherwise get its requests. That can be one without
 * labels, or one of another application, so a protected path is always kept.
 */
function barrierFor(route: LabelRoute, open: readonly LabelRoute[]): LabelRoute[] {
  const { rule: { domain, path, match }, label } = route;
  const [wider] = open.filter(({ rule }) => rule.domain === domain && covers(rule, { path, match }))
    .sort((a, b) => compareRules(a.rule, b.rule));
  const wildcard = open.find(({ rule }) => rule.domain !== domain && coversDomain(rule.domain, domain));
  const holder = wider ?? wildcard ?? (isGuarded(route) && path !== "/" ? route : undefined);
  return holder ? [{ ...holder, label, rule: { ...openRule(domain), path, match, isRefused: true } }] : [];
}

function isGuarded({ restriction }: LabelRoute): boolean {
  return restriction === "protection";
}
