import { MAX_DOMAINS } from "../../../agent/spec/limits.ts";
import { parseDomainName } from "../../parse/values.ts";
import type { ReadService } from "../dependencies.ts";
import { entriesOf, entryOf, isNull, itemsOf, type Notes, textOf, type Value } from "../value.ts";
import { ownsUrlPort, URL_PORTS } from "./ports.ts";

/** Labels of a service, by their names in lower case. */
type Labels = ReadonlyMap<string, Value>;

/** What a router of Traefik or a site of Caddy sends to a service. */
interface Route {
  /** The label with the host names. */
  label: Value;
  hosts: string[];
  /** Port of the service; absent if the labels name none. */
  port?: number;
  /** Why a domain would serve other clients or requests than the route does; absent if it would serve the same. */
  obstacle?: string;
}

/** Usual names of Traefik's entry points for the ports 80 and 443. Another one may be private. */
const PUBLIC_ENTRY_POINTS = ["web", "websecure", "web-secure", "http", "https"];
/** Middlewares of Traefik and directives of Caddy that neither restrict clients nor change paths. */
const DISPENSABLE = ["redirectscheme", "compress", "headers", "retry", "encode", "header", "log"];
const DEFAULT_PORT = 80;
const WAY_OUT = "x-hypercore: {domains: […]} publishes a domain without access restrictions";

/**
 * Gives services the host names of their labels for Traefik or caddy-docker-proxy as domains, with a note for each. A host name for which
 * the proxy does more than forwarding, such as asking for a password, is not served.
 */
export function readProxyLabels(services: readonly ReadService[], notes: Notes): void {
  const labels = services.map(({ section }) => labelsOf(section));
  const names = labels.flatMap((own) => [...own.keys()]);
  const routes = labels.map((own) => [...traefikRoutes(own, names), ...caddyRoutes(own)]);
  const owner = services.find(({ service }) => ownsUrlPort(service.template!));
  for (const [index, read] of services.entries()) {
    const template = read.service.template!, own = routes[index];
    const common = obstacleOf(read, owner);
    const port = own.find(({ obstacle }) => obstacle === undefined)?.port ?? declaredPort(read);
    for (const route of own) {
      const rivals = routes.flat().filter(({ hosts }) => hosts.some((host) => route.hosts.includes(host)));
      const domains = [...new Set([...template.domains, ...route.hosts])];
      const obstacle = common || route.obstacle ||
        (rivals.some((other) => other.obstacle || !own.includes(other)) &&
          "another route has the same host") ||
        ((route.port ?? port) !== port && "all domains of a service must use the same port") ||
        (domains.length > MAX_DOMAINS && `a service has at most ${MAX_DOMAINS} domains`);
      if (obstacle) {
        notes.add(
          route.label,
          `no domain is created from this label, because ${obstacle}${common ? "" : `; ${WAY_OUT}`}`,
        );
        continue;
      }
      template.domains = domains;
      for (const hostPort of URL_PORTS) template.ports[hostPort] = port ?? DEFAULT_PORT;
      const target = port ?? `${DEFAULT_PORT} (name another in expose)`;
      notes.add(route.label, `port ${target} is publicly reachable at ${route.hosts.join(", ")}`);
    }
    const [first] = labels[index].values();
    if (first) {
      notes.add(first, "only HTTP host names and ports are taken from Traefik and Caddy labels");
    }
  }
}

/** Returns why a service gets no domains from labels at all. `owner` is the service that publishes port 80 or 443. */
function obstacleOf({ section }: ReadService, owner: ReadService | undefined): string | undefined {
  if (entryOf(entryOf(section, "x-hypercore"), "domains")) return "x-hypercore names the service's domains";
  if (owner) return `the service ${owner.key} publishes port 80 or 443`;
  const mode = entryOf(section, "network_mode");
  if (mode && !["bridge", "default"].includes(textOf(mode))) return "the service has no network of its own";
}

function labelsOf(section: Value): Labels {
  return new Map(
    [section, entryOf(section, "deploy")].flatMap((parent) => [...entriesOf(entryOf(parent, "labels"))])
      .map(([name, value]) => [name.toLowerCase(), value] as const)
      .filter(([name]) => /^(traefik\.|caddy(_\d+)?(\.|$))/.test(name)),
  );
}

/** Returns the lowest TCP port in `expose` and `ports`, which Traefik uses by default. */
function declaredPort({ section, service }: ReadService): number | undefined {
  const { ports, publish } = service.template!;
  const declared = [
    ...itemsOf(entryOf(section, "expose")).flatMap((item) => portOf(text(item).replace(/\/tcp$/i, "")) ?? []),
    ...Object.values(ports),
    ...publish.filter(({ protocol }) => protocol === "tcp").map(({ port }) => port),
  ];
  return declared.length > 0 ? Math.min(...declared) : undefined;
}

/** Reads the HTTP routers of Traefik 2 and 3. `names` are the labels of all services, since any of them may define a middleware. */
function traefikRoutes(labels: Labels, names: readonly string[]): Route[] {
  const get = (name: string) => text(labels.get(`traefik.${name}`)).toLowerCase();
  const named = (pattern: RegExp) => [...labels.keys()].flatMap((name) => pattern.exec(name)?.[1] ?? []);
  const isDispensable = (middleware: string) =>
    DISPENSABLE.some((kind) =>
      names.some((name) => name.startsWith(`traefik.http.middlewares.${localName(middleware)}.${kind}`))
    );
  if (/^(false|f|0)$/.test(get("enable"))) return [];
  return named(/^traefik\.(http\.routers\.[^.]+)\.rule$/).map((router) => {
    const rule = get(`${router}.rule`).replace(/&&\s*pathprefix\(`\/`\)/g, ""), host = /\bhost\(([^)]*)\)/g;
    const service = localName(get(`${router}.service`)) || named(/^traefik\.http\.services\.([^.]+)/)[0];
    const server = `http.services.${service}.loadbalancer.server`;
    const middleware = wordsOf(get(`${router}.middlewares`)).find((name) => !isDispensable(name));
    const entryPoint = wordsOf(get(`${router}.entrypoints`)).find((name) =>
      !PUBLIC_ENTRY_POINTS.includes(name)
    );
    return routeOf(labels.get(`traefik.${router}.rule`)!, {
      hosts: [...rule.matchAll(host)].flatMap(([, list]) => wordsOf(list.replace(/[`"]/g, ""))),
      port: get(`${server}.port`),
      obstacles: [
        /[^\s|()]/.test(rule.replace(host, "")) && "the rule has other conditions than Host",
        middleware && `the middleware ${middleware} would not be applied`,
        entryPoint && `the entry point ${entryPoint} may be private`,
        get(`${router}.tls.options`) && "its TLS options would not be applied",
        service?.includes("@") && `it routes to ${service}`,
        !["", "http"].includes(get(`${server}.scheme`)) && "its scheme is not http",
      ],
    });
  });
}

/** Reads the sites of caddy-docker-proxy: `caddy` or `caddy_N` with addresses, and directives below it. */
function caddyRoutes(labels: Labels): Route[] {
  return [...labels].filter(([name]) => /^caddy(_\d+)?$/.test(name)).map(([site, label]) => {
    const proxy = `${site}.reverse_proxy`;
    const upstreams = /^\{\{\s*upstreams(?:\s+http)?(?:\s+(\d+))?\s*\}\}$/.exec(text(labels.get(proxy)));
    const directive = [...labels.keys()].find((name) =>
      name.startsWith(`${site}.`) && name !== proxy && name !== `${site}.tls` &&
      !DISPENSABLE.includes(name.split(".")[1])
    );
    return routeOf(label, {
      hosts: wordsOf(text(label)).map((address) => address.replace(/^https?:\/\/|:(80|443)$/g, "")),
      port: upstreams?.[1] ?? `${DEFAULT_PORT}`,
      obstacles: [
        directive && `${directive} would not be applied`,
        !upstreams && `${proxy} is not {{upstreams PORT}}`,
      ],
    });
  });
}

/** Validates the host names and the port of a route, which may be empty. The first of `obstacles` that is a text counts. */
function routeOf(
  label: Value,
  { hosts, port, obstacles }: { hosts: string[]; port: string; obstacles: (string | false | undefined)[] },
): Route {
  const obstacle = [
    ...obstacles,
    hosts.length === 0 && "it names no host",
    port !== "" && portOf(port) === undefined && `${port} is not a port`,
  ].find(Boolean) || undefined;
  try {
    return { label, hosts: hosts.map(parseDomainName), port: portOf(port), obstacle };
  } catch (error) {
    return { label, hosts, obstacle: `of ${(error as Error).message}` };
  }
}

function localName(name: string): string {
  return name.replace(/@(docker|swarm)$/, "");
}

function portOf(digits: string): number | undefined {
  return /^[1-9]\d*$/.test(digits) && Number(digits) <= 0xffff ? Number(digits) : undefined;
}

function text(value: Value | undefined): string {
  return value === undefined || isNull(value) ? "" : textOf(value).trim();
}

function wordsOf(list: string): string[] {
  return list.split(/[\s,]+/).filter(Boolean);
}
