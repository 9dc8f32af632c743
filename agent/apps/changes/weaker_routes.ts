/**
 * Finds the protections of routes that one revision has and another lacks. The protections are those of
 * `protectionsVersion`: allow lists, passwords, blocked and excluded paths, and overwritten request headers.
 * Protective response headers, CORS and the privacy of a bare port's URL count too.
 */

import type { HttpRoute, VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { isPrivateAddress } from "../../../runtime/access/private_address.ts";
import { containsNetwork } from "../../proxy/rules/clients.ts";
import {
  appliesTo,
  claimOf,
  compareRules,
  matchesPath,
  openRule,
  type PathRule,
} from "../../proxy/rules/path_rule.ts";
import { coversDomain } from "../../spec/domain.ts";
import { isAnyAddress } from "../../spec/ports.ts";
import {
  allDomainsOf,
  httpPortsOf,
  isPrivatePort,
  parseRoute,
  privateUrlPort,
  usesHttp,
} from "../../spec/routing.ts";
import type { Current } from "./current.ts";
import { weakerResponses } from "./weaker_responses.ts";
import { MissingConsent } from "../validation/consent.ts";

/** Maximum number of weakened protections that an error names. The others are counted. */
const MAX_NAMED = 10;

/** A rule with the name of its service. */
type Route = PathRule & { service: string };

/**
 * Returns a warning for each protection that a rollback to the `restored` services weakens. Without consent,
 * throws `precondition` with the tag "weaker-routes" instead.
 */
export function checkRoutes(
  restored: readonly Service[],
  { current, action, hasPrivateUrl, acceptsWeakerRoutes }: {
    current: Current;
    hasPrivateUrl: (service: Service) => boolean;
    action: string;
    acceptsWeakerRoutes?: boolean;
  },
): string[] {
  const present = current.bases.map(({ services }) => services.map(({ service }) => service));
  const losses = [
    ...new Set(
      present.flatMap((
        services,
      ) => [...weakerRoutes(services, restored), ...openedUrls(services.filter(hasPrivateUrl), restored)]),
    ),
  ];
  if (losses.length === 0 || acceptsWeakerRoutes) return losses;
  const more = losses.length > MAX_NAMED ? `; and ${losses.length - MAX_NAMED} more` : "";
  const otherWay = "Deploy the earlier version with the present routes";
  const reason = `${losses.slice(0, MAX_NAMED).join("; ")}${more}. ` +
    `${otherWay}, or accept this with --yes (in the API, acceptsWeakerRoutes)`;
  throw new MissingConsent(action, reason, {
    tag: "weaker-routes",
    explanation: `${otherWay} to keep them protected.`,
  });
}

/**
 * Returns a sentence for each protection of the `present` services that some request would no longer meet
 * with the `restored` services. A route that vanishes is not weaker, unless another route gets its requests.
 */
export function weakerRoutes(present: readonly Service[], restored: readonly Service[]): string[] {
  const before = present.flatMap(routesOf);
  const after = restored.flatMap(routesOf);
  const sentences = new Set<string>();
  for (const route of after) {
    const hostAfter = routesOfHost(after, route);
    const hostsBefore = earlierHosts(before, route);
    for (const path of samplePaths([route, ...hostAfter, ...hostsBefore.flat()])) {
      if (chosen(hostAfter, path) !== route) continue;
      const losses = hostsBefore.map((host) => lossesAt(path, { host, route })).filter((each) =>
        each !== undefined
      );
      if (losses.every(({ length }) => length > 0)) losses.flat().forEach((each) => sentences.add(each));
    }
  }
  return [...sentences];
}

/**
 * Returns a sentence for each of the `present` services whose bare port is private, and would be open to the
 * internet with the `restored` services.
 */
export function openedUrls(present: readonly Service[], restored: readonly Service[]): string[] {
  return present.flatMap(({ name, template }) => {
    const port = privateUrlPort(template);
    const next = restored.find((each) => each.name === name)?.template;
    if (port === undefined || next === undefined || isPublic(template, port)) return [];
    const isOpened = allDomainsOf(next).length > 0 || isPublic(next, port);
    return isOpened ? `the service "${name}", whose URL is private, would be open to the internet` : [];
  });
}

/** Whether an explicit host port leads from the internet to a container port. */
function isPublic(template: VmSpawnRequest, port: number): boolean {
  const isProxied = Object.entries(httpPortsOf(template)).some(([hostPort, target]) =>
    target === port && (template.routing?.hasHostPort || !isPrivatePort(Number(hostPort), template))
  );
  return isProxied ||
    template.publish.some(({ protocol, hostAddress, port: first, count }) =>
      protocol !== "udp" && first <= port && port < first + (count || 1) &&
      (isAnyAddress(hostAddress) || !isPrivateAddress(hostAddress))
    );
}

/** Returns a service's routes. A service that is exposed without routes has open ones. */
function routesOf({ name: service, template }: Service): Route[] {
  const { routing, domains, publish, imagePortBelow } = template;
  const isExposed = usesHttp(template) || publish.length > 0 || imagePortBelow > 0;
  const rules = routing?.routes.flatMap(validRule) ?? [...isExposed ? [""] : [], ...domains].map(openRule);
  return rules.map((rule) => ({ ...rule, service }));
}

/** Parses a stored route. An invalid one serves nothing, and must not prevent a rollback. */
function validRule(route: HttpRoute): PathRule[] {
  try {
    return [parseRoute(route)];
  } catch {
    return [];
  }
}

/** Returns the routes that get the requests for the host name of `route`. */
function routesOfHost(routes: readonly Route[], { domain, service }: Route): Route[] {
  if (domain === "") return routes.filter((each) => each.domain === "" && each.service === service);
  const exact = routes.filter((each) => each.domain === domain);
  return exact.length > 0 ? exact : routes.filter((each) => coversDomain(each.domain, domain));
}

/**
 * Returns the lists of present routes with which a restored route is compared: those of its host name or, if
 * the host name is not in use, those of each host name of its service.
 */
function earlierHosts(before: readonly Route[], route: Route): Route[][] {
  const same = routesOfHost(before, route);
  if (same.length > 0) return [same];
  const ofService = before.filter(({ service }) => service === route.service);
  return [...Map.groupBy(ofService, ({ domain }) => domain).values()];
}

/** Returns a path for each set of paths that the routes tell apart. */
function samplePaths(routes: readonly Route[]): Set<string> {
  const patterns = routes.flatMap((route) => [route, ...route.excluded ?? []]);
  return new Set(patterns.flatMap(({ path }) => [path, `${path}/\0`, `${path}\0`]));
}

function chosen(routes: readonly Route[], path: string): Route | undefined {
  return routes.filter((each) => appliesTo(each, path)).sort(compareRules).at(0);
}

/**
 * Returns what a request for `path` loses if `route` replaces the routes of a `host`. Returns undefined if
 * those routes say nothing about the path.
 */
function lossesAt(
  path: string,
  { host, route }: { host: readonly Route[]; route: Route },
): string[] | undefined {
  const old = chosen(host, path) ?? host.find((each) => matchesPath(each, path));
  if (old === undefined) return undefined;
  if (route.isRefused) return [];
  const lost = appliesTo(old, path) ? lostProtections(old, route) : ["serve its excluded paths"];
  return lost.map((each) => `the route ${claimOf(old) || "/"} of "${old.service}" would ${each}`);
}

function lostProtections(old: PathRule, next: PathRule): string[] {
  if (old.isRefused) return ["no longer be blocked"];
  const lost = [];
  const widened = next.allow.filter((network) => !containsNetwork(old.allow, network));
  if (old.allow.length > 0 && next.allow.length === 0) lost.push("lose its allow list");
  if (old.allow.length > 0 && widened.length > 0) lost.push(`also admit ${widened.join(", ")}`);
  if (old.users.length > 0 && next.users.length === 0) lost.push("lose its password");
  if (old.users.length > 0 && next.users.some((line) => !old.users.includes(line))) {
    lost.push("accept an earlier user or password");
  }
  const namesOf = ({ requestHeaders = [] }: PathRule) =>
    new Set(requestHeaders.map(({ name }) => name.toLowerCase()));
  for (const name of namesOf(old).difference(namesOf(next))) lost.push(`let clients set the header ${name}`);
  return [...lost, ...weakerResponses(old, next)];
}
