import { create } from "@bufbuild/protobuf";
import { isOverride } from "../../../agent/proxy/rules/header_rules.ts";
import {
  isProtected,
  openRule,
  type PathRule,
  type StickyCookie,
} from "../../../agent/proxy/rules/path_rule.ts";
import { parseRoute } from "../../../agent/spec/routing.ts";
import { HttpCookieSchema, HttpRouteSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { parseDomainName } from "../../parse/values.ts";
import type { ReadService } from "../dependencies.ts";
import { textOf, type Value } from "../value.ts";
import {
  isTrue,
  type LabelRoute,
  type Labels,
  labelsOf,
  listOf,
  localName,
  Options,
  optionsBelow,
  portOf,
  text,
} from "./labels.ts";
import { translateMiddlewares } from "./traefik_middlewares.ts";
import { mayMatchHost, parseRule, type RuleTerm } from "./traefik_rule.ts";
import { TraefikSettings } from "./traefik_service.ts";
import { stickinessOf } from "./traefik_sticky.ts";

const ROUTERS = "traefik.http.routers.", SERVICES = "traefik.http.services.";
/** Options of a router that are translated or can be left out. */
const KNOWN_OPTION =
  /^(rule|rulesyntax|entrypoints|middlewares|service|priority|tls|tls\.(certresolver|domains.*)|observability\..*)$/;
/** The entry point that Traefik itself creates for its dashboard, on port 8080. */
const DASHBOARD_ENTRY_POINT = "traefik";
/** Labels of Traefik 1 that restrict clients. */
const OLD_PROTECTION = /^traefik\.([^.]+\.)?frontend\.(auth|whitelist)/;
/** Labels of TCP routers, which can restrict clients in these ways. */
const TCP_RESTRICTION = /^traefik\.tcp\.routers\.[^.]+\.(middlewares|tls\.options|rule=.*clientip)/is;

/** A service with labels. `read` is absent for Traefik's own, which does not run. */
interface Labelled {
  labels: Labels;
  read?: ReadService;
}

interface File {
  services: readonly Labelled[];
  settings: TraefikSettings;
  /** Whether a router without `entrypoints` and `tls` is known to take requests by HTTPS. */
  isTlsByDefault: boolean;
}

/** Options of a router, by their names below it. */
type Router = ReadonlyMap<string, string>;

/** Reads the HTTP routers of Traefik 2 and 3. `proxies` are the services of the file that would run Traefik itself. */
export function traefikRoutes(services: readonly ReadService[], proxies: readonly Value[]): LabelRoute[] {
  const settings = new TraefikSettings(proxies);
  const isEnabled = ({ labels }: Labelled) => {
    const enable = text(labels.get("traefik.enable"));
    return enable === "" ? settings.exposesByDefault : isTrue(enable);
  };
  const enabled = [
    ...services.map((read) => ({ labels: labelsOf(read.section), read })),
    ...proxies.map((section) => ({ labels: labelsOf(section) })),
  ].filter(isEnabled);
  const file = { services: enabled, settings, isTlsByDefault: isTlsByDefault(enabled, settings) };
  return enabled.flatMap((own) => [
    ...namesBelow(own.labels, ROUTERS).flatMap((name) => routerRoutes(name, own, file)),
    ...otherRestrictions(own, file),
  ]);
}

function routerRoutes(name: string, own: Labelled, file: File): LabelRoute[] {
  const prefix = `${ROUTERS}${name}.`;
  const router = optionsBelow(own.labels, prefix);
  const label = own.labels.get(`${prefix}rule`) ??
    [...own.labels].find(([key]) => key.startsWith(prefix))![1];
  const named = entryPointsOf(router);
  const all = named.length > 0 ? named : file.settings.entryPoints;
  const entryPoints = all.filter((each) => file.settings.isPublic(each));
  const { obstacle: unreachable, isNowhere, cookie, ...backend } = backendOf(router, own, file);
  const { rule, redirectsToHttps, usedLabels = [], obstacle: untranslated } = effectOf(
    router,
    { entryPoints, cookie },
    file,
  );
  const schemes = named.length > 0
    ? named.map((each) => file.settings.isTls(each))
    : [file.isTlsByDefault || undefined];
  const isTls = hasTls(router) || schemes.includes(true) || (schemes.includes(undefined) ? undefined : false);
  const stated = Number(router.get("priority")) || undefined;
  const isGuarded = untranslated !== undefined || isProtected(rule) ||
    (isNowhere === true && !redirectsToHttps && rule.redirects.length === 0);
  const hidden = entryPoints.length === 0 ? `the entry point ${all[0]} may be private` : undefined;
  const isOnDashboardPort = hidden !== undefined && named.join() === DASHBOARD_ENTRY_POINT;
  return termsOf(router.get("rule")).map(({ condition, obstacle: invalid, mayMatch, ...place }) =>
    withHeaderRestriction({
      ...{ label, isTls, redirectsToHttps, ...backend },
      usedLabels: [...usedLabels, ...backend.usedLabels ?? []],
      mayMatch: isOnDashboardPort ? undefined : mayMatch,
      hasPublicEntryPoint: named.length > 0 ? hidden === undefined : undefined,
      rule: { ...rule, ...place, isRefused: isNowhere === true },
      obstacle: untranslated ?? hidden ?? invalid ?? unreachable,
      restriction: isGuarded
        ? "protection"
        : (hidden ?? condition ?? place.excluded) === undefined
        ? undefined
        : "condition",
      priority: stated ?? (router.get("rule") ? new TextEncoder().encode(textOf(label)).length : 0),
      hasPriority: (stated ?? place.excluded) !== undefined,
      leadsToHttps: redirectsToHttps && !isGuarded && (named.length === 1 ? !isTls : isTls === false),
    })
  );
}

/** An application may trust a field that the proxy sets or removes, so no other way may lead to it if the route is refused. */
function withHeaderRestriction(route: LabelRoute): LabelRoute {
  if (route.restriction === "protection" || !guardsHeaders(route.rule)) return route;
  return { ...route, restriction: route.obstacle === undefined ? "condition" : "protection" };
}

/** Clients can send no `X-Forwarded-*` fields anyway. */
function guardsHeaders({ requestHeaders = [] }: PathRule): boolean {
  return requestHeaders.some(({ name }) => !isOverride(name));
}

/** Returns what a router does besides matching and forwarding. */
function effectOf(
  router: Router,
  { entryPoints, cookie }: { entryPoints: readonly string[]; cookie?: StickyCookie },
  { services, settings }: File,
): Pick<LabelRoute, "rule" | "redirectsToHttps" | "usedLabels" | "obstacle"> {
  try {
    if (router.has("tls.options") || entryPoints.some((each) => settings.hasTlsOptions(each))) {
      throw new Error("its TLS options would not be applied");
    }
    const other = [...router.keys()].find((option) => !KNOWN_OPTION.test(option));
    if (other !== undefined) throw new Error(`its option ${other} would not be applied`);
    const names = [
      ...entryPoints.flatMap((each) => settings.middlewaresOf(each)),
      ...listOf(router.get("middlewares")),
    ];
    const { route, ...rest } = translateMiddlewares(names, services.map(({ labels }) => labels));
    route.stickyCookie = cookie && create(HttpCookieSchema, cookie);
    return { rule: parseRoute(route), ...rest };
  } catch (error) {
    return { rule: openRule(""), obstacle: (error as Error).message };
  }
}

interface Backend
  extends Pick<LabelRoute, "target" | "sharers" | "port" | "obstacle" | "isSticky" | "usedLabels"> {
  /** Whether only the router's middlewares answer. */
  isNowhere?: boolean;
  cookie?: StickyCookie;
}

/** Returns the service and port to which a router leads. */
function backendOf(
  router: Router,
  own: Labelled,
  { services }: File,
): Backend {
  const name = localName(router.get("service") ?? "") || namesBelow(own.labels, SERVICES)[0];
  if (name === "noop@internal" && own.read) return { target: own.read, isNowhere: true };
  const definers = name === undefined ? [own] : servicesCalled(name, [own, ...services]);
  const { labels, read: target } = definers[0] ?? own;
  const prefix = `${SERVICES}${name}.`;
  const values = optionsBelow(labels, prefix);
  const options = new Options(prefix, values);
  const parts = [...values].filter(([option]) =>
    /^(?!loadbalancer).*\.(name|service|fallback)$/.test(option)
  );
  const sharers = [...definers, ...parts.flatMap(([, part]) => servicesCalled(localName(part), services))]
    .flatMap(({ read }) => read ?? []);
  const port = options.use("loadbalancer.server.port");
  if (isTrue(options.peek("loadbalancer.passhostheader"))) options.use("loadbalancer.passhostheader");
  const other = options.names.find((option) => !/^loadbalancer\.(?!server\.url)/.test(option));
  const obstacle = [
    (definers.length === 0 || target === undefined) && `it routes to ${name ?? "Traefik itself"}`,
    other && `the option ${other} of its service would not be applied`,
    !/^(http)?$/i.test(options.use("loadbalancer.server.scheme")) && "its scheme is not http",
    port !== "" && portOf(port) === undefined && `${port} is not a port`,
  ].find(Boolean) || undefined;
  return {
    target,
    sharers,
    port: portOf(port),
    obstacle,
    ...stickinessOf(options),
    usedLabels: options.used,
  };
}

/** Returns the services behind a service of Traefik. Unless labels define it, its name is that of one of them, followed by the project's. */
function servicesCalled(name: string, services: readonly Labelled[]): Labelled[] {
  const definers = services.filter(({ labels }) => namesBelow(labels, SERVICES).includes(name));
  if (definers.length > 0 || name.includes("@")) return definers;
  const normal = (text: string) => `${text.toLowerCase().replaceAll(/[^a-z0-9]+/g, "-")}-`;
  return services.filter(({ read }) => read !== undefined && normal(name).startsWith(normal(read.key)))
    .sort((a, b) => b.read!.key.length - a.read!.key.length);
}

type Term =
  & Pick<PathRule, "domain" | "path" | "match" | "excluded">
  & Pick<LabelRoute, "obstacle" | "mayMatch">
  & {
    condition?: string;
  };

/** Returns the hosts and paths of a rule. One that cannot be read counts for all paths. */
function termsOf(rule: string | undefined): Term[] {
  const everything = { domain: "", path: "/", match: "segments" } as const;
  if (rule === undefined) return [{ ...everything, obstacle: "it names no host" }];
  try {
    return parseRule(rule).map(termOf);
  } catch (error) {
    return [{ ...everything, condition: "", mayMatch: () => true, obstacle: (error as Error).message }];
  }
}

function termOf({ host, hostPattern, condition, ...term }: RuleTerm): Term {
  const isRoot = term.path === "/" && term.match === "prefix";
  const { path, match, excluded } = parseRoute(
    create(HttpRouteSchema, isRoot ? { ...term, match: "" } : term),
  );
  const mayMatch = (domain: string) => mayMatchHost(hostPattern ?? host ?? "", domain);
  const place = { domain: "", path, match, ...excluded && { excluded }, condition, mayMatch };
  // A pattern of host names restricts no client, so it is no condition of the route.
  const unsupported = condition ?? (hostPattern === undefined ? undefined : "HostRegexp");
  const obstacle = unsupported && `the rule has the condition ${unsupported}`;
  if (host === undefined) return { ...place, obstacle: obstacle ?? "it names no host" };
  try {
    return { ...place, domain: parseDomainName(host), obstacle };
  } catch (error) {
    return { ...place, obstacle: `of ${(error as Error).message}` };
  }
}

/** Returns a refused route for all hosts of a service whose clients may be restricted by something else than its HTTP routers. */
function otherRestrictions({ labels, read: target }: Labelled, file: File): LabelRoute[] {
  const find = (pattern: RegExp) =>
    [...labels].find(([name, value]) => pattern.test(`${name}=${text(value)}`))?.[1];
  const first = find(/^traefik\./);
  const { settings } = file;
  // Traefik gives a service without routers one for all entry points.
  const { rule, obstacle } = effectOf(new Map(), { entryPoints: settings.entryPoints }, file);
  const hasGuardedDefault = !find(/^traefik\.\w+\.routers\./) &&
    (obstacle !== undefined || isProtected(rule) || guardsHeaders(rule));
  const found: [Value | undefined, string, LabelRoute["restriction"]][] = [
    [find(OLD_PROTECTION), "this protection of Traefik 1 would not be applied", "protection"],
    [find(TCP_RESTRICTION), "this restriction of a TCP router would not be applied", "condition"],
    [
      hasGuardedDefault ? first : undefined,
      "the protections of the entry points would not be applied",
      "condition",
    ],
  ];
  return found.flatMap(([label, obstacle, restriction]) =>
    label ? { label, target, rule: openRule(""), obstacle, restriction, priority: Infinity } : []
  );
}

/** Reports whether a public entry point adds TLS to its routers: by its flags, or evidently, because a router for HTTPS relies on that. */
function isTlsByDefault(services: readonly Labelled[], settings: TraefikSettings): boolean {
  const routers = services.flatMap(({ labels }) =>
    namesBelow(labels, ROUTERS).map((name) => optionsBelow(labels, `${ROUTERS}${name}.`))
  );
  const reliedOn = routers.filter((router) => !hasTls(router)).flatMap(entryPointsOf);
  return settings.entryPoints.filter((each) => settings.isPublic(each))
    .some((each) => settings.addsTls(each) || (settings.isTls(each) && reliedOn.includes(each)));
}

function hasTls(router: Router): boolean {
  return [...router].some(([key, value]) => key.startsWith("tls.") || (key === "tls" && isTrue(value)));
}

function entryPointsOf(router: Router): string[] {
  return listOf(router.get("entrypoints")?.toLowerCase());
}

function namesBelow(labels: Labels, prefix: string): string[] {
  return [...new Set([...optionsBelow(labels, prefix).keys()].map((key) => key.split(".")[0]))];
}
