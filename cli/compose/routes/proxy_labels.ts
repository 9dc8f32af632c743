import { isDeepStrictEqual } from "node:util";
import { claimOf, openRule, type PathRule } from "../../../agent/proxy/rules/path_rule.ts";
import { MAX_DOMAINS, MAX_ROUTES } from "../../../agent/spec/limits.ts";
import type { ReadService } from "../dependencies.ts";
import { ownsUrlPort, URL_PORTS, withdrawUrlNote } from "../service/ports.ts";
import type { Notes } from "../notes.ts";
import { entryOf, invalid, itemsOf, textOf, type Value } from "../value.ts";
import { caddyRoutes } from "./caddy_sites.ts";
import { type LabelRoute, labelsOf, portOf, restricts, text } from "./labels.ts";
import { settleRoutes } from "./precedence.ts";
import { useRoutes } from "./service_routes.ts";
import { traefikRoutes } from "./traefik_routers.ts";

const DEFAULT_PORT = 80;
/** A number above all ports. */
const ANY_PORT = 0x1_0000;
/** Labels that make routes. If these are not served, another note says so. */
const ROUTE_LABEL =
  /^(traefik\.(enable|http\.routers\.[^.]+\.(rule|rulesyntax|entrypoints|middlewares|service|priority|tls))|caddy(_\d+)?(\.reverse_proxy)?)$/;
/** Labels whose work the cluster does by its own settings. */
const NEEDLESS_LABEL =
  /^traefik\.((docker|swarm)\.network$|http\.routers\.[^.]+\.tls\.(certresolver|domains))/;
const WAY_OUT = "x-hypercore: {routes: […]} replaces the labels of a service";

/**
 * Gives services the domains and routes of their labels for Traefik or caddy-docker-proxy, with a note for each. What cannot be translated
 * is not served. `proxies` are the inactive services that would run Traefik. Throws if two services claim the same path.
 */
export function readProxyLabels(
  services: readonly ReadService[],
  { proxies, notes }: { proxies: readonly Value[]; notes: Notes },
): void {
  const all = [...traefikRoutes(services, proxies), ...services.flatMap(caddyRoutes)];
  const owner = services.find(({ service }) => ownsUrlPort(service.template!));
  const own = all.filter((route) => !isReplaced(route, notes));
  const { served, refused } = settleRoutes(own.map((route) => withBlocker(route, { all: own, owner })));
  for (const { label, obstacle, rule, target, restriction } of refused) {
    const what = rule.domain === ""
      ? "no domain is created from this label"
      : `${claimOf(rule)} is not served`;
    const hasWayOut = target !== undefined && blockerOf(target, owner) === undefined;
    const reason = `because ${obstacle}${hasWayOut ? `; ${WAY_OUT}` : ""}`;
    notes[hasWayOut && restriction === "protection" ? "problem" : "action"](label, {
      text: `${what}, ${reason}`,
      subject: rule.domain === "" ? label.path : claimOf(rule),
      sentence: (routes) => `the routes ${routes} are not served, ${reason}`,
    });
  }
  for (const read of services) {
    const isRestricted = own.some((route) => restricts(route, read));
    const routes = served.filter(({ target }) => target === read);
    if (routes.length > 0 && blockerOf(read, owner) === undefined) {
      serve(read, routes, { isRestricted, hasNamedPort: namedPort(read, own) !== undefined, notes });
    } else if (isRestricted) closeUrl(read, notes);
  }
  const isRefused = (route: LabelRoute) => refused.some(({ rule }) => rule === route.rule);
  const used = new Set(own.filter((route) => !isRefused(route)).flatMap(({ usedLabels = [] }) => usedLabels));
  noteUnusedLabels([...services.map(({ section }) => section), ...proxies], { used, notes });
}

/** Names the labels of these services that have no effect. The needless ones come last, because a long list is cut. */
function noteUnusedLabels(
  sections: readonly Value[],
  { used, notes }: { used: ReadonlySet<string>; notes: Notes },
): void {
  const unused = sections.flatMap((section) => [...labelsOf(section)])
    .map(([name, label]) => ({ name: name.replace(/\[\d+\]$/, ""), label }))
    .filter(({ name }) => !used.has(name) && !ROUTE_LABEL.test(name))
    .sort((a, b) => Number(NEEDLESS_LABEL.test(a.name)) - Number(NEEDLESS_LABEL.test(b.name)));
  for (const { name, label } of unused) {
    notes.action(label, {
      text: "this label has no effect",
      subject: name,
      sentence: (names) => `these labels have no effect: ${names}`,
    });
  }
}

/** Reports whether `x-hypercore` replaces a route. Throws if that would drop a protection without a word about it. */
function isReplaced({ target, label, restriction }: LabelRoute, notes: Notes): boolean {
  const extension = target && entryOf(target.section, "x-hypercore");
  const key = ["routes", "domains"].find((each) => entryOf(extension, each));
  if (key === undefined) return false;
  if (key === "domains" && restriction !== undefined) {
    throw invalid(
      label,
      "x-hypercore.domains would serve the service without this restriction; remove one of them, or add x-hypercore.routes",
    );
  }
  const text = `no domain is created from this label, because x-hypercore names the service's ${key}`;
  if (restriction === undefined) notes.detail(label, text);
  else notes.exposure(label, `${text}; its restriction applies only if those routes have it too`);
  return true;
}

function withBlocker(
  route: LabelRoute,
  { all, owner }: { all: readonly LabelRoute[]; owner?: ReadService },
): LabelRoute {
  const { target } = route;
  if (target === undefined) return route;
  const port = namedPort(target, all) ?? declaredPort(target);
  const mayOnlyRedirect = route.redirectsToHttps && route.isTls === undefined && !route.restriction &&
    all.some((other) => other.isTls && restricts(other, target));
  const obstacle = blockerOf(target, owner) ?? route.obstacle ??
    (mayOnlyRedirect
      ? "without tls it may only redirect, and the service is restricted for HTTPS"
      : undefined) ??
    ((route.port ?? port) === port ? undefined : "all routes of a service must use the same port");
  return { ...route, port, obstacle };
}

/** Returns why a service gets no domains from labels at all. `owner` is the service that publishes port 80 or 443. */
function blockerOf({ section }: ReadService, owner: ReadService | undefined): string | undefined {
  if (owner) return `the service ${owner.key} publishes port 80 or 443`;
  const mode = entryOf(section, "network_mode");
  if (mode && !["bridge", "default"].includes(textOf(mode))) return "the service has no network of its own";
}

function serve(
  read: ReadService,
  routes: readonly LabelRoute[],
  { isRestricted, hasNamedPort, notes }: { isRestricted: boolean; hasNamedPort: boolean; notes: Notes },
): void {
  const template = read.service.template!;
  const [{ port, label }] = routes;
  const rules = routes.map(({ rule }) => rule);
  if (rules.length > MAX_ROUTES) throw invalid(label, `the service has more than ${MAX_ROUTES} routes`);
  const isPlain = rules.every((rule) => isDeepStrictEqual(rule, openRule(rule.domain)));
  if (isPlain && !isRestricted && rules.length <= MAX_DOMAINS) {
    template.domains = rules.map(({ domain }) => domain);
    for (const hostPort of URL_PORTS) template.ports[hostPort] = port ?? DEFAULT_PORT;
  } else useRoutes(template, { rules, port: port ?? DEFAULT_PORT });
  if (!hasNamedPort) template.imagePortBelow = port ?? ANY_PORT;
  if (routes.some(({ isSticky }) => isSticky)) read.service.sticky = true;
  const ofImage = hasNamedPort ? "" : ` (or ${port ? "a lower one" : "the lowest"} that the image exposes)`;
  const target = `port ${port ?? DEFAULT_PORT}${ofImage}`;
  for (const [label, group] of Map.groupBy(routes, (route) => route.label)) {
    const places = group.map(({ rule }) => placeOf(rule)).join(", ");
    const [{ rule }] = group;
    const text = describe(rule, { target, places });
    if (rule.isRefused) notes.detail(label, text);
    else {
      notes.exposure(label, {
        text,
        subject: `${read.key} at ${places} (${limitsOf(rule).join(" ") || "public"})`,
        sentence: (services) => `labels make these services reachable: ${services}`,
      });
    }
  }
}

function placeOf(rule: PathRule): string {
  return claimOf(rule) +
    (rule.excluded ? ` except ${rule.excluded.map(({ path }) => path).join(" and ")}` : "");
}

function describe(rule: PathRule, { target, places }: { target: string; places: string }): string {
  if (rule.isRefused) return `${places} ${rule.redirects.length > 0 ? "only redirects" : "answers 403"}`;
  return `${target} is ${limitsOf(rule).length === 0 ? "publicly " : ""}reachable at ${
    [places, ...limitsOf(rule)].join(" ")
  }`;
}

function limitsOf({ users, allow }: PathRule): string[] {
  return [
    ...allow.length > 0 ? [`from ${allow.join(", ")}`] : [],
    ...users.length > 0 ? ["with a password"] : [],
  ];
}

/** Takes a service's URL from it, because that would lack the restrictions of its labels. */
function closeUrl({ service, section }: ReadService, notes: Notes): void {
  const { ports, ownPorts } = service.template!;
  for (const port of URL_PORTS.filter((each) => each in ports && !ownPorts.includes(each))) {
    delete ports[port];
    withdrawUrlNote(section, notes);
    notes.action(
      entryOf(section, "ports") ?? section,
      "the service gets no URL, which would lack the restrictions of its labels",
    );
  }
}

/** Returns the port of a service that its labels name. */
function namedPort(service: ReadService, routes: readonly LabelRoute[]): number | undefined {
  return routes.find(({ target, obstacle, port }) =>
    target === service && obstacle === undefined && port !== undefined
  )?.port;
}

/** Returns the lowest TCP port in `expose` and `ports`. Traefik uses it by default, unless the image exposes a lower one. */
function declaredPort({ section, service }: ReadService): number | undefined {
  const { ports, publish } = service.template!;
  const declared = [
    ...itemsOf(entryOf(section, "expose")).flatMap((item) => portOf(text(item).replace(/\/tcp$/i, "")) ?? []),
    ...Object.values(ports),
    ...publish.filter(({ protocol }) => protocol === "tcp").map(({ port }) => port),
  ];
  return declared.length > 0 ? Math.min(...declared) : undefined;
}
