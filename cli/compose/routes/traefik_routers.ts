import { create } from "@bufbuild/protobuf";
import { isProtected, openRule, type PathRule } from "../../../agent/proxy/rules/path_rule.ts";
import { parseRoute } from "../../../agent/spec/routing.ts";
import { HttpRouteSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { parseDomainName } from "../../parse/values.ts";
import type { ReadService } from "../dependencies.ts";
import type { Value } from "../value.ts";
import {
  isTrue,
  type LabelRoute,
  type Labels,
  labelsOf,
  listOf,
  localName,
  optionsBelow,
  portOf,
  text,
} from "./labels.ts";
import { translateMiddlewares } from "./traefik_middlewares.ts";
import { parseRule, type RuleTerm } from "./traefik_rule.ts";
import { TraefikSettings } from "./traefik_service.ts";

const ROUTERS = "traefik.http.routers.", SERVICES = "traefik.http.services.";
/** Options of a router that are translated or make no difference. */
const KNOWN_OPTION =
  /^(rule|rulesyntax|entrypoints|middlewares|service|priority|tls|tls\.(certresolver|domains.*)|observability\..*)$/;
/** Labels of Traefik 1 that restrict clients. */
const OLD_PROTECTION = /^traefik\.([^.]+\.)?frontend\.(auth|whitelist)/;

/** A service with labels. `read` is absent for Traefik's own, which does not run. */
interface Labelled {
  labels: Labels;
  read?: ReadService;
}

interface File {
  services: readonly Labelled[];
  settings: TraefikSettings;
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
  return enabled.flatMap((own) => [
    ...namesBelow(own.labels, ROUTERS).flatMap((name) =>
      routerRoutes(name, own, { services: enabled, settings })
    ),
    ...oldProtections(own),
  ]);
}

function routerRoutes(name: string, own: Labelled, file: File): LabelRoute[] {
  const prefix = `${ROUTERS}${name}.`, router = optionsBelow(own.labels, prefix);
  const label = own.labels.get(`${prefix}rule`) ??
    [...own.labels].find(([key]) => key.startsWith(prefix))![1];
  const named = listOf(router.get("entrypoints")?.toLowerCase());
  const all = named.length > 0 ? named : file.settings.entryPoints;
  const entryPoints = all.filter((each) => file.settings.isPublic(each));
  const { obstacle: unreachable, isNowhere, ...backend } = backendOf(router, own, file);
  const { rule, redirectsToHttps, obstacle: untranslated } = effectOf(router, entryPoints, file);
  const isTls = [...router].some(([key, value]) =>
    key.startsWith("tls.") || (key === "tls" && isTrue(value))
  );
  const stated = Number(router.get("priority")) || undefined;
  const isGuarded = untranslated !== undefined || isProtected(rule);
  const hidden = entryPoints.length === 0 ? `the entry point ${all[0]} may be private` : undefined;
  return termsOf(router.get("rule")).map(({ condition, obstacle: invalid, ...place }) => ({
    ...{ label, isTls, ...backend },
    rule: { ...rule, ...place, isRefused: isNowhere === true },
    obstacle: untranslated ?? hidden ?? invalid ?? unreachable,
    restriction: isGuarded ? "protection" : hidden ?? condition ? "condition" : undefined,
    priority: stated ?? router.get("rule")?.length ?? 0,
    hasPriority: stated !== undefined,
    leadsToHttps: redirectsToHttps && !isTls && !isGuarded && named.length === 1 &&
      !/secure|https/.test(named[0]),
  }));
}

/** Returns what a router does besides matching and forwarding. */
function effectOf(
  router: Router,
  entryPoints: readonly string[],
  { services, settings }: File,
): { rule: PathRule; redirectsToHttps?: boolean; obstacle?: string } {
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
    const { route, redirectsToHttps } = translateMiddlewares(names, services.map(({ labels }) => labels));
    return { rule: parseRoute(route), redirectsToHttps };
  } catch (error) {
    return { rule: openRule(""), obstacle: (error as Error).message };
  }
}

/** Returns the service and port to which a router leads. It `isNowhere` if only its middlewares answer. */
function backendOf(
  router: Router,
  own: Labelled,
  { services }: File,
): Pick<LabelRoute, "target" | "port" | "obstacle"> & { isNowhere?: boolean } {
  const name = localName(router.get("service") ?? "") || namesBelow(own.labels, SERVICES)[0];
  if (name === "noop@internal" && own.read) return { target: own.read, isNowhere: true };
  const definer = [own, ...services].find(({ labels }) => namesBelow(labels, SERVICES).includes(name));
  const { labels, read: target } = definer ?? own, options = optionsBelow(labels, `${SERVICES}${name}.`);
  const port = options.get("loadbalancer.server.port") ?? "";
  const other = [...options.keys()].find((option) => !/^loadbalancer\.(?!server\.url)/.test(option));
  const obstacle = [
    (name?.includes("@") || target === undefined) && `it routes to ${name ?? "Traefik itself"}`,
    other && `the option ${other} of its service would not be applied`,
    !/^(http)?$/i.test(options.get("loadbalancer.server.scheme") ?? "") && "its scheme is not http",
    port !== "" && portOf(port) === undefined && `${port} is not a port`,
  ].find(Boolean) || undefined;
  return { target, port: portOf(port), obstacle };
}

type Term = Pick<PathRule, "domain" | "path" | "match"> & { condition?: string; obstacle?: string };

/** Returns the hosts and paths of a rule. One that cannot be read counts for all paths. */
function termsOf(rule: string | undefined): Term[] {
  const everything = { domain: "", path: "/", match: "segments" } as const;
  try {
    return (rule === undefined ? [{ path: "/", match: "prefix" } as const] : parseRule(rule)).map(termOf);
  } catch (error) {
    return [{ ...everything, condition: "", obstacle: (error as Error).message }];
  }
}

function termOf({ host, condition, ...term }: RuleTerm): Term {
  const isRoot = term.path === "/" && term.match === "prefix";
  const { path, match } = parseRoute(create(HttpRouteSchema, isRoot ? {} : term));
  // A pattern of host names restricts no client.
  const place = {
    domain: "",
    path,
    match,
    condition: /^hostregexp$/i.test(condition ?? "") ? undefined : condition,
  };
  const obstacle = condition && `the rule has the condition ${condition}`;
  if (host === undefined) return { ...place, obstacle: obstacle ?? "it names no host" };
  try {
    return { ...place, domain: parseDomainName(host), obstacle };
  } catch (error) {
    return { ...place, obstacle: `of ${(error as Error).message}` };
  }
}

/** Returns a refused route for all hosts of a service whose labels for Traefik 1 restrict its clients. */
function oldProtections({ labels, read: target }: Labelled): LabelRoute[] {
  const label = [...labels].find(([name]) => OLD_PROTECTION.test(name))?.[1];
  const obstacle = "this protection of Traefik 1 would not be applied";
  return label
    ? [{ label, target, rule: openRule(""), obstacle, restriction: "protection", priority: Infinity }]
    : [];
}

function namesBelow(labels: Labels, prefix: string): string[] {
  return [...new Set([...optionsBelow(labels, prefix).keys()].map((key) => key.split(".")[0]))];
}
