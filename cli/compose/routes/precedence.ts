import { claimOf, compareRules, openRule } from "../../../agent/proxy/rules/path_rule.ts";
import { invalid } from "../value.ts";
import type { LabelRoute } from "./labels.ts";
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
  const rivals = routes.flatMap((route) => onEachHost(route, routes));
  const winners = [...Map.groupBy(rivals, ({ rule }) => claimOf(rule)).values()].map(winnerOf);
  const reached = winners.filter((route) => !winners.some((other) => shadows(other, route)));
  const open = reached.filter(({ obstacle }) => obstacle === undefined);
  const barriers = reached.filter(({ obstacle }) => obstacle !== undefined).flatMap((route) =>
    barrierFor(route, open)
  );
  const refused = routes.filter((route) => !open.includes(route)).flatMap((route) => {
    if (route.obstacle !== undefined) return route;
    const winner = open.find(({ rule }) => claimOf(rule) === claimOf(route.rule));
    // Many files have one router for HTTP, and the same for HTTPS.
    if (winner?.target === route.target && JSON.stringify(winner?.rule) === JSON.stringify(route.rule)) {
      return [];
    }
    return { ...route, obstacle: "another route for the same host takes precedence" };
  });
  return { served: [...open, ...barriers], refused };
}

/** Reports whether a route only redirects to HTTPS, where another one serves or refuses the requests. */
function isDispensable(route: LabelRoute, all: readonly LabelRoute[]): boolean {
  return route.leadsToHttps === true &&
    all.some((other) => !other.leadsToHttps && ["", other.rule.domain].includes(route.rule.domain));
}

/** A protection for unknown hosts counts for all hosts of its service. */
function onEachHost(route: LabelRoute, all: readonly LabelRoute[]): LabelRoute[] {
  if (route.rule.domain !== "") return [route];
  if (route.restriction !== "protection") return [];
  const domains = new Set(all.filter(({ target }) => target === route.target).map(({ rule }) => rule.domain));
  return [...domains].filter(Boolean).map((domain) => ({ ...route, rule: { ...route.rule, domain } }));
}

/** Chooses one of the routes for the same path. */
function winnerOf(rivals: readonly LabelRoute[]): LabelRoute {
  const usable = rivals.filter(({ obstacle }) => obstacle === undefined);
  // A route that is only a further way to the same service can be left out.
  const blocking = rivals.filter(({ obstacle, restriction, target }) =>
    obstacle !== undefined && (restriction === "protection" || !usable.some((each) => each.target === target))
  );
  const [winner, ...others] = (blocking.length > 0 ? blocking : usable).toSorted((a, b) =>
    Number(isGuarded(b)) - Number(isGuarded(a)) || Number(b.isTls ?? false) - Number(a.isTls ?? false) ||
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
  if (other.rule.domain !== route.rule.domain || !covers(other.rule, route.rule)) return false;
  if (other.priority <= route.priority || route.obstacle !== undefined) return false;
  if (isGuarded(other)) return true;
  return other.obstacle === undefined && !isGuarded(route) && other.isTls === route.isTls;
}

/** Returns a route that keeps the path of a refused one from the service that would otherwise get its requests. */
function barrierFor(
  { rule: { domain, path, match }, label }: LabelRoute,
  open: readonly LabelRoute[],
): LabelRoute[] {
  const [wider] = open.filter(({ rule }) => rule.domain === domain && covers(rule, { path, match }))
    .sort((a, b) => compareRules(a.rule, b.rule));
  return wider ? [{ ...wider, label, rule: { ...openRule(domain), path, match, isRefused: true } }] : [];
}

function isGuarded({ restriction }: LabelRoute): boolean {
  return restriction === "protection";
}
