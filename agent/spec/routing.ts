import type {
  HttpCookie,
  HttpCors,
  HttpHeader,
  HttpRedirect,
  HttpRoute,
  VmSpawnRequest,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { excerpt } from "../../runtime/lib/text.ts";
import { latin1 } from "../proxy/http1/bytes.ts";
import { HTTPS_PORT, PLAIN_HTTP_PORT } from "../proxy/limits.ts";
import { parseNetwork } from "../proxy/routing/forwarded.ts";
import { isEditable } from "../proxy/rules/header_rules.ts";
import { checkUser } from "../proxy/rules/password_hash.ts";
import { lenientReadings, normalPath } from "../proxy/rules/path.ts";
import {
  claimOf,
  type Cors,
  type HeaderRule,
  type PathRule,
  type Paths,
  type Redirect,
  type StickyCookie,
  stripPrefix,
} from "../proxy/rules/path_rule.ts";
import { parseDomain } from "./domain.ts";
import {
  MAX_ORIGIN_PATTERNS,
  MAX_ROUTE_ENTRIES,
  MAX_ROUTE_HEADER_BYTES,
  MAX_ROUTE_HEADERS,
  MAX_ROUTE_REDIRECTS,
  MAX_ROUTE_TEXT_LENGTH,
  MAX_ROUTES,
} from "./limits.ts";
import { isWebPort } from "./ports.ts";
import { invalid } from "./invalid.ts";

/** Returns the ports of a request that the HTTP proxy serves, as a map from host port to container port. */
export function httpPortsOf(
  { ports, routing }: Pick<VmSpawnRequest, "ports" | "routing">,
): VmSpawnRequest["ports"] {
  return routing === undefined ? ports : { [PLAIN_HTTP_PORT]: routing.port, [HTTPS_PORT]: routing.port };
}

/**
 * Reports whether a service's host names on an HTTP host port are private while no base URL is set. That is so
 * for a bare port, which has no host port in the Compose file, of a service without a domain. Docker would open
 * it on a high port that most firewalls close, whereas the proxy serves it on the shared ports 80 and 443.
 */
export function isPrivatePort(
  hostPort: number,
  { ownPorts, domains }: { ownPorts: readonly number[]; domains: readonly string[] },
): boolean {
  return isWebPort(hostPort) && !ownPorts.includes(hostPort) && domains.length === 0;
}

/** Returns the container port behind a service's private host names, if it has any; see {@linkcode isPrivatePort}. */
export function privateUrlPort(template: VmSpawnRequest): number | undefined {
  if (template.routing?.hasHostPort) return undefined;
  const service = { ownPorts: template.ownPorts, domains: allDomainsOf(template) };
  return Object.entries(httpPortsOf(template)).find(([hostPort]) => isPrivatePort(Number(hostPort), service))
    ?.[1];
}

/** Returns a request's domains, including those of its routes. */
export function allDomainsOf({ domains, routing }: Pick<VmSpawnRequest, "domains" | "routing">): string[] {
  return [...domains, ...routing?.routes.flatMap(({ domain }) => domain || []) ?? []];
}

/**
 * Returns a request's routing with the list of routes emptied, because routes are large and contain password
 * hashes. The result routes no requests.
 */
export function withoutRoutes({ routing }: Pick<VmSpawnRequest, "routing">): VmSpawnRequest["routing"] {
  return routing && { ...routing, routes: [] };
}

/**
 * Validates the routes of a request. Returns undefined if it has none. Throws `invalid`; the message never
 * contains a password hash.
 */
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
    throw invalid("routing", undefined, reasonOf(cause));
  }
}

/** Validates a route, and returns it with its domain and paths in their normal forms. Throws an Error with the reason. */
export function parseRoute(route: HttpRoute): PathRule {
  const { isRefused, removesAuthorization, users, allow } = route;
  limited(users, MAX_ROUTE_ENTRIES, "users").forEach(checkUser);
  limited(allow, MAX_ROUTE_ENTRIES, "allowed networks").forEach((text) => parseNetwork(excerpt(text, 64)));
  const excluded = limited(route.excluded, MAX_ROUTE_ENTRIES, "excluded paths").map(parsePaths);
  const rule: PathRule = {
    domain: route.domain && parseRouteDomain(route.domain),
    ...parsePaths(route),
    ...excluded.length > 0 && { excluded },
    ...parseRouteHeaders(route),
    ...{ allow, users, isRefused, removesAuthorization },
    redirects: limited(route.redirects, MAX_ROUTE_REDIRECTS, "redirects").map(parseRedirect),
    stripPrefixes: limited(route.stripPrefixes, MAX_ROUTE_ENTRIES, "prefixes to strip").map(parsePath),
  };
  parsePath(stripPrefix(rule, rule.path).rest);
  return rule;
}

function parsePaths(given: { path: string; match: string }): Paths {
  const path = parsePath(given.path || "/");
  const match = given.match || "segments";
  if (match !== "segments" && match !== "prefix" && match !== "exact") {
    throw new Error(`the match "${excerpt(match, 64)}" is not segments, prefix or exact`);
  }
  return { path: match === "segments" ? path.replace(/(?<=.)\/$/, "") : path, match };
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
    lenientReadings(path); // Called only for validation. It throws if the proxy cannot compute the alternative spellings of the path that a lenient server could treat as the same path.
    return path;
  } catch (cause) {
    throw new Error(`"${excerpt(text, 64)}" is not a path: ${reasonOf(cause)}`, { cause });
  }
}

/**
 * Validates a redirect, except for its pattern. `checkApplication` compiles the pattern, because loading the
 * regex library here would slow down every command.
 */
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

/**
 * Validates a route's header, CORS and cookie settings, and returns the ones that are present. Throws an
 * Error whose message never contains a value, because values may be secret.
 */
function parseRouteHeaders(
  { requestHeaders, responseHeaders, cors, stickyCookie }: HttpRoute,
): Pick<PathRule, "requestHeaders" | "responseHeaders" | "cors" | "stickyCookie"> {
  if (requestHeaders.some(({ needsHttps }) => needsHttps)) {
    throw new Error("only a header of responses can depend on HTTPS");
  }
  return {
    ...requestHeaders.length > 0 && { requestHeaders: parseHeaders(requestHeaders) },
    ...responseHeaders.length > 0 && { responseHeaders: parseHeaders(responseHeaders) },
    ...cors && { cors: parseCors(cors) },
    ...stickyCookie && { stickyCookie: parseCookie(stickyCookie) },
  };
}

/** Whether `text` is allowed as an HTTP header value in a route. */
function isHeaderValue(text: string): boolean {
  return /^[ -~]*$/.test(text);
}

function parseHeaders(headers: readonly HttpHeader[]): HeaderRule[] {
  limited(headers, MAX_ROUTE_HEADERS, "headers");
  checkTexts(headers.map(({ name, value }) => name + value), "headers");
  return headers.map(({ name, value, needsHttps }) => {
    if (!isEditable(name)) throw new Error(`a route cannot change the header "${excerpt(name, 64)}"`);
    return { name, value: value.trim(), needsHttps };
  });
}

function parseCors({ $typeName: _, $unknown: __, ...cors }: HttpCors): Cors {
  const { origins, originPatterns, allowedMethods, allowedHeaders, exposedHeaders } = cors;
  limited(origins, MAX_ROUTE_ENTRIES, "origins");
  limited(originPatterns, MAX_ORIGIN_PATTERNS, "patterns of origins");
  checkTexts(
    [...origins, ...originPatterns, allowedMethods, allowedHeaders, exposedHeaders],
    "settings of CORS",
  );
  return cors;
}

function parseCookie({ name, attributes }: HttpCookie): StickyCookie {
  checkTexts([name, attributes], "settings of the cookie");
  if (/[ ;=,"]/.test(name)) throw new Error(`"${excerpt(name, 64)}" is not the name of a cookie`);
  return { name, attributes };
}

function checkTexts(texts: readonly string[], what: string): void {
  const whole = texts.join("");
  if (whole.length > MAX_ROUTE_HEADER_BYTES) {
    throw new Error(`the ${what} have more than ${MAX_ROUTE_HEADER_BYTES} bytes`);
  }
  if (!isHeaderValue(whole)) throw new Error(`the ${what} must be printable ASCII`);
}

function limited<T>(items: readonly T[], max: number, what: string): readonly T[] {
  if (items.length > max) throw new Error(`there are more than ${max} ${what}`);
  return items;
}

/** Reports whether a workload gets requests from the HTTP proxy. */
export function usesHttp({ ports, routing }: Pick<VmSpawnRequest, "ports" | "routing">): boolean {
  return Object.keys(ports).length > 0 || routing !== undefined;
}
