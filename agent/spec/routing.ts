import type {
  HttpRedirect,
  HttpRoute,
  VmSpawnRequest,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { reasonOf, RuntimeError } from "../../runtime/lib/errors.ts";
import { excerpt } from "../../runtime/lib/text.ts";
import { latin1 } from "../proxy/http1/bytes.ts";
import { HTTPS_PORT, PLAIN_HTTP_PORT } from "../proxy/limits.ts";
import { parseNetwork } from "../proxy/routing/forwarded.ts";
import { checkUser } from "../proxy/rules/password_hash.ts";
import { lenientReadings, normalPath } from "../proxy/rules/path.ts";
import { claimOf, type PathRule, type Redirect, stripPrefix } from "../proxy/rules/path_rule.ts";
import { parseDomain } from "./domain.ts";
import { MAX_ROUTE_ENTRIES, MAX_ROUTE_REDIRECTS, MAX_ROUTE_TEXT_LENGTH, MAX_ROUTES } from "./limits.ts";

/** Returns the ports of a request that the HTTP proxy serves: the container's port by the host's. */
export function httpPortsOf(
  { ports, routing }: Pick<VmSpawnRequest, "ports" | "routing">,
): VmSpawnRequest["ports"] {
  return routing === undefined ? ports : { [PLAIN_HTTP_PORT]: routing.port, [HTTPS_PORT]: routing.port };
}

/** Returns the routing of a request without its routes, which are large and contain hashes. It leads nowhere. */
export function withoutRoutes({ routing }: Pick<VmSpawnRequest, "routing">): VmSpawnRequest["routing"] {
  return routing && { ...routing, routes: [] };
}

/** Validates the routes of a request; undefined if it has none. Throws `invalid`, and never names a hash. */
export function parseRouting(
  { routing, ports, domains, http2Ports }: VmSpawnRequest,
  { isService }: { isService: boolean },
): PathRule[] | undefined {
  if (routing === undefined) return undefined;
  try {
    if (!isService) throw new Error("only a service of an application can have routes");
    if (Object.keys(ports).length + domains.length + http2Ports.length > 0) {
      throw new Error(
        "a service with routes can have no other domains or HTTP ports, which would bypass them",
      );
    }
    const rules = limited(routing.routes, MAX_ROUTES, "routes").map(parseRoute);
    const twice = rules.map(claimOf).find((claim, index, all) => all.indexOf(claim) < index);
    if (twice !== undefined) throw new Error(`two routes have the path "${twice || "/"}"`);
    return rules;
  } catch (cause) {
    throw new RuntimeError("invalid", `Cannot accept routing: ${reasonOf(cause)}`, { cause });
  }
}

/** Validates a route, and returns it with its domain and paths in their normal forms. Throws an Error with the reason. */
export function parseRoute(route: HttpRoute): PathRule {
  const { isRefused, removesAuthorization, users, allow } = route, match = route.match || "segments";
  if (match !== "segments" && match !== "prefix" && match !== "exact") {
    throw new Error(`the match "${excerpt(match, 64)}" is not segments, prefix or exact`);
  }
  limited(users, MAX_ROUTE_ENTRIES, "users").forEach(checkUser);
  limited(allow, MAX_ROUTE_ENTRIES, "allowed networks").forEach((text) => parseNetwork(excerpt(text, 64)));
  const path = parsePath(route.path || "/");
  const rule: PathRule = {
    domain: route.domain && parseRouteDomain(route.domain),
    path: match === "segments" ? path.replace(/(?<=.)\/$/, "") : path,
    ...{ match, allow, users, isRefused, removesAuthorization },
    redirects: limited(route.redirects, MAX_ROUTE_REDIRECTS, "redirects").map(parseRedirect),
    stripPrefixes: limited(route.stripPrefixes, MAX_ROUTE_ENTRIES, "prefixes to strip").map(parsePath),
  };
  parsePath(stripPrefix(rule, rule.path).rest);
  return rule;
}

function parseRouteDomain(text: string): string {
  try {
    return parseDomain(text);
  } catch (cause) {
    throw new Error(`"${excerpt(text, 64)}" is not a domain: ${reasonOf(cause)}`, { cause });
  }
}

function parsePath(text: string): string {
  const bytes = new TextEncoder().encode(text);
  try {
    if (bytes.length > MAX_ROUTE_TEXT_LENGTH) {
      throw new Error(`it has more than ${MAX_ROUTE_TEXT_LENGTH} bytes`);
    }
    if (!/^\/[^?#;*{}\\\p{Cc}]*$/u.test(text)) {
      throw new Error("it must begin with /, and contain no pattern or query");
    }
    const path = normalPath(latin1(bytes, 0, bytes.length).replaceAll(" ", "%20"));
    lenientReadings(path); // the proxy needs them
    return path;
  } catch (cause) {
    throw new Error(`"${excerpt(text, 64)}" is not a path: ${reasonOf(cause)}`, { cause });
  }
}

/** `checkApplication` compiles the pattern: the library for it would slow down the start of every command. */
function parseRedirect({ pattern, location, isPermanent }: HttpRedirect): Redirect {
  if (Math.max(pattern.length, location.length) > MAX_ROUTE_TEXT_LENGTH) {
    throw new Error(`a redirect has more than ${MAX_ROUTE_TEXT_LENGTH} characters`);
  }
  if (
    !(pattern === "" ? /^(?!.*[?#])(https?:\/\/[^/]|\/(?![/\\]))/ : /^/).test(location) ||
    /[^!-~]/.test(location)
  ) {
    throw new Error(
      `cannot redirect to "${excerpt(location, 64)}": give a URL or path in ASCII, without a query`,
    );
  }
  return { pattern, location, isPermanent };
}

function limited<T>(items: readonly T[], max: number, what: string): readonly T[] {
  if (items.length > max) throw new Error(`there are more than ${max} ${what}`);
  return items;
}
