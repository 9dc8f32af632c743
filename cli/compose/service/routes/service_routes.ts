import { create } from "@bufbuild/protobuf";
import {
  claimOf,
  compareRules,
  isProtected,
  matchesPath,
  openRule,
  type PathRule,
  stripPrefix,
} from "../../../../agent/proxy/rules/path_rule.ts";
import { parseRoute } from "../../../../agent/spec/routing.ts";
import {
  type HttpRoute,
  HttpRouteSchema,
  HttpRoutingSchema,
  PublishedPortSchema,
  type VmSpawnRequest,
} from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { isLoopback } from "../../../../runtime/lib/hosts.ts";
import { parseDomainName } from "../../../parse/values.ts";
import type { ReadService } from "../../dependencies.ts";
import { ownsUrlPort, servePortAtDomains, URL_PORTS, withdrawUrlNote } from "../ports.ts";
import type { ServiceDraft } from "../../service_draft.ts";
import type { Notes } from "../../notes.ts";
import {
  booleanOf,
  entriesOf,
  entryOf,
  invalid,
  itemsOf,
  parsedBy,
  textOf,
  textsOf,
  type Value,
} from "../../value.ts";

/** Keys of an item of `x-hypercore.routes`. */
const ROUTE_KEYS = ["domain", "path", "exact", "strip", "basic_auth", "allow", "redirect", "permanent"];

/**
 * Reads `x-hypercore.routes`. Call this after `domains` has been read. A route without a domain applies to
 * the service's domains or, if there are none, to the service's default URL. Paths that no route matches stay
 * open. Throws if a route is invalid, or would leave a protected service open under another host name.
 */
export function readRoutes(value: Value, draft: ServiceDraft): void {
  const { template } = draft;
  const given = itemsOf(value).map(ruleOf);
  if (given.length === 0) throw invalid(value, "there is no route");
  const own = template.domains.length > 0 || given.every(({ domain }) => domain !== "")
    ? template.domains
    : [""];
  const rules = given.flatMap((rule) =>
    rule.domain === "" ? own.map((domain) => ({ ...rule, domain })) : rule
  );
  const rest = own.filter((domain) => !rules.some((rule) => claimOf(rule) === domain)).map(openRule);
  checkNames(value, { given, own });
  servePortAtDomains(value, draft);
  if (!URL_PORTS.every((port) => port in template.ports)) {
    throw invalid(value, "routes need port 443, which the service publishes");
  }
  if (template.http2Ports.some((port) => URL_PORTS.includes(port))) {
    throw invalid(
      value,
      "routes reach a service by HTTP/1.1, so its port cannot have the app_protocol h2c or grpc",
    );
  }
  useRoutes(template, { rules: [...rules, ...rest], port: template.ports[URL_PORTS[0]] });
}

/**
 * Throws if a route without a domain exposes a path that the service protects under another host name. `own`
 * lists the host names to which routes without a domain apply.
 */
function checkNames(
  value: Value,
  { given, own }: { given: readonly PathRule[]; own: readonly string[] },
): void {
  const unnamed = given.filter(({ domain }) => domain === "");
  const named = given.filter(({ domain }) => domain !== "" && !own.includes(domain)).sort(compareRules);
  const itemOf = (rule: PathRule) => itemsOf(value)[given.indexOf(rule)];
  const guarded = named.filter(isProtected).find(({ path }) =>
    !unnamed.some((rule) => isProtected(rule) && rule.path === path)
  );
  if (guarded && own.includes("") && !unnamed.some((rule) => claimOf(rule) === "")) {
    throw invalid(
      itemOf(unnamed[0]),
      `without a domain, this route would open the service at its default URL, although ${
        claimOf(guarded)
      } is protected; ` +
        `add "domain: ${guarded.domain}" to it, or add a route with "path: /" for that URL`,
    );
  }
  for (const rule of unnamed.filter(isProtected)) {
    for (const [domain, rules] of Map.groupBy(named, ({ domain }) => domain)) {
      const paths = ["", ...rules.flatMap(({ stripPrefixes }) => stripPrefixes)].map((prefix) =>
        prefix + rule.path
      );
      const open = paths.find((path) => {
        const chosen = rules.find((each) => matchesPath(each, path));
        return chosen && !isProtected(chosen) && chosen.redirects.length === 0 &&
          stripPrefix(chosen, path).rest === rule.path && stripPrefix(chosen, chosen.path).rest !== rule.path;
      });
      if (open === undefined) continue;
      throw invalid(
        itemOf(rule),
        `without a domain, this route does not protect ${domain}${open}; ` +
          `add a route with "domain: ${domain}" and "path: ${open}", with or without a protection`,
      );
    }
  }
}

function ruleOf(item: Value): PathRule {
  for (const [key, entry] of entriesOf(item)) {
    if (!ROUTE_KEYS.includes(key)) throw invalid(entry, `it is not one of ${ROUTE_KEYS.join(", ")}`);
  }
  const [domain, path, redirect] = ["domain", "path", "redirect"].map((key) => entryOf(item, key));
  const isSet = (key: string) => entryOf(item, key) !== undefined && booleanOf(entryOf(item, key)!);
  const route = create(HttpRouteSchema, {
    domain: domain && parsedBy(domain, parseDomainName),
    path: path && textOf(path),
    match: isSet("exact") ? "exact" : "",
    users: protectionOf(item, "basic_auth"),
    allow: protectionOf(item, "allow"),
    redirects: redirect && [{ location: textOf(redirect), isPermanent: isSet("permanent") }],
  });
  try {
    const rule = parseRoute(route);
    return isSet("strip") && rule.path !== "/" ? { ...rule, stripPrefixes: [rule.path] } : rule;
  } catch (cause) {
    throw invalid(item, (cause as Error).message, { cause });
  }
}

/**
 * Returns the entries of a route's access restriction, such as `basic_auth` or `allow`. Throws if the key is
 * present but empty, as happens with an unset variable.
 */
function protectionOf(item: Value, key: string): string[] {
  const value = entriesOf(item).get(key);
  if (value === undefined) return [];
  const texts = textsOf(value).flatMap((text) => text.split(/[,\n]/)).map((text) => text.trim()).filter(
    Boolean,
  );
  if (texts.length === 0) throw invalid(value, "it is empty; leave it out to admit everybody");
  return texts;
}

/**
 * Makes the HTTP proxy reach the service only through the given routing rules. The service's other host ports
 * are then forwarded unchanged, as in Docker.
 */
function useRoutes(
  template: VmSpawnRequest,
  { rules, port }: { rules: readonly PathRule[]; port: number },
): void {
  for (const hostPort of template.ownPorts.filter((each) => !URL_PORTS.includes(each))) {
    template.publish.push(
      create(PublishedPortSchema, { hostPort, port: template.ports[hostPort], protocol: "tcp" }),
    );
  }
  // A domain makes the service public anyway.
  const hasHostPort = template.ownPorts.some((port) => URL_PORTS.includes(port)) &&
    rules.every(({ domain }) => domain === "");
  Object.assign(template, { ports: {}, ownPorts: [], http2Ports: [], domains: [] });
  template.routing = create(HttpRoutingSchema, { port, routes: rules.map(messageOf), hasHostPort });
}

function messageOf({ cors, ...rule }: PathRule): HttpRoute {
  return create(HttpRouteSchema, {
    ...rule,
    match: rule.match === "segments" ? "" : rule.match,
    excluded: rule.excluded?.slice(),
    allow: [...rule.allow],
    users: [...rule.users],
    stripPrefixes: [...rule.stripPrefixes],
    redirects: [...rule.redirects],
    requestHeaders: rule.requestHeaders?.slice(),
    responseHeaders: rule.responseHeaders?.slice(),
    cors: cors && { ...cors, origins: [...cors.origins], originPatterns: [...cors.originPatterns] },
  });
}

/**
 * Completes the HTTP routes of an application. If a service shares a domain with another service's routes, it
 * is converted to routes too. Otherwise an older node that ignores routes would send it all requests for the
 * domain, including the other service's.
 *
 * Throws if two services claim the same path, if a service reserves port 80 or 443, or if a redirect loops.
 */
export function completeRoutes(services: readonly ReadService[], notes: Notes): void {
  const routed = services.filter(({ service }) => service.template.routing);
  const owner = services.find(({ service }) => ownsUrlPort(service.template));
  if (routed.length > 0 && owner !== undefined) {
    throw invalid(
      routed[0].section,
      `its routes need the ports 80 and 443, of which the service ${owner.key} publishes one`,
    );
  }
  const shared = new Set(
    routed.flatMap(({ service }) => service.template.routing!.routes.map(({ domain }) => domain)),
  );
  const owners = new Map<string, string>();
  for (const read of services) {
    const template = read.service.template;
    if (template.domains.some((domain) => shared.has(domain))) {
      useRoutes(template, {
        rules: [...template.domains, ""].map(openRule),
        port: template.ports[URL_PORTS[0]],
      });
    }
    const rules = rulesOf(read);
    for (const claim of rules.filter(({ domain }) => domain !== "").map(claimOf)) {
      if (owners.has(claim)) {
        throw invalid(
          read.section,
          `${claim} is also a route of the service ${owners.get(claim)}; give one of them another path`,
        );
      }
      owners.set(claim, read.key);
    }
    if (rules.some(isProtected)) noteBypasses(read, notes);
    if (rules.length > 0 && rules.every(({ domain }) => domain !== "")) withdrawUrlNote(read.section, notes);
  }
  checkRedirects(services);
}

function rulesOf({ service }: ReadService): PathRule[] {
  return service.template.routing?.routes.map(parseRoute) ?? [];
}

/** Throws if a redirect points to a path that the same route matches, which would cause a redirect loop. */
function checkRedirects(services: readonly ReadService[]): void {
  const rules = services.flatMap((read) => rulesOf(read).map((rule) => ({ ...rule, read })))
    .sort(compareRules);
  for (const rule of rules) {
    const { domain, read } = rule;
    const location = rule.redirects.find(({ pattern }) => pattern === "")?.location;
    const base = new URL(`http://${domain || "service.invalid"}`);
    const url = location === undefined ? null : URL.parse(location, base);
    if (url?.host !== base.host) continue;
    const next = rules.find((each) =>
      each.domain === domain && (domain !== "" || each.read === read) && matchesPath(each, url.pathname)
    );
    if (next !== rule) continue;
    throw invalid(
      entryOf(read.section, "x-hypercore")!,
      `the redirect to ${location} would loop back to its own route; give it a path with exact: true, or another target`,
    );
  }
}

function noteBypasses({ service, section }: ReadService, notes: Notes): void {
  const { publish, routing } = service.template;
  for (const { protocol, hostAddress, hostPort, port, count } of publish) {
    const offset = routing!.port - port;
    if (protocol !== "tcp" || isLoopback(hostAddress) || offset < 0 || offset >= (count || 1)) continue;
    notes.exposure(
      entryOf(section, "ports") ?? section,
      `host port ${
        hostPort + offset
      } reaches the service without the protections of its routes; give the container's port alone`,
    );
  }
}
