import { compareTexts } from "../../../runtime/lib/text.ts";
import type { Authority } from "./authority.ts";
import type { Balancer } from "./balancer.ts";
import { HttpError } from "../http_error.ts";
import { type ChosenRoute, ReplicaSet } from "./replica_set.ts";
import { HostRules } from "../rules/host_rules.ts";
import { openRule } from "../rules/path_rule.ts";
import type { Destination, Outage, Route, Service, Upstream } from "../types.ts";

/** Returns all upstreams of a route in the order they are tried. */
export function candidates(route: Route): readonly Upstream[] {
  return route.fallbacks?.length ? [route.upstream, ...route.fallbacks] : [route.upstream];
}

/** Returns the id under which a request counts in the pools. The replicas of a service have one share together. */
export function workloadOf(route: ChosenRoute): string {
  return route.replica?.service.id ?? route.id;
}

/** A workload or service to which a host name or a path leads. */
export type Target = Route | Outage | ReplicaSet;

/** Returns the route for a request to a target; undefined if it is down. For a service, chooses one of its replicas. */
export function routeOf(found: Target | HostRules<Target> | undefined): ChosenRoute | undefined {
  if (found === undefined || "upstream" in found) return found;
  return found instanceof ReplicaSet && found.outage === undefined ? found.choose() : undefined;
}

/** What a host name leads to: one target for all requests, or rules for its paths. */
type Hosts = Map<string, Target | HostRules<Target>>;

/** The workloads and services of one host port. */
interface Port {
  /** Workloads by id, including the hidden ones. */
  workloads: Map<string, Route | Outage>;
  /** Targets by the first label of the host name: a workload id, workload name or service name. */
  labels: Hosts;
  /** Targets by full host name. A wildcard such as `*.example.org` covers exactly one label. */
  domains: Hosts;
  /** Catch-all target for all other host names. Only set if the port belongs to a workload or service. */
  owner?: Target;
  /** Whether a workload on the port speaks HTTP/2. */
  hasHttp2: boolean;
}

export interface RouteTableOptions {
  /** See `ProxyOptions.baseDomain`. */
  baseDomain?: string;
  outages?: readonly Outage[];
  /** Services, and the load balancer that chooses their replicas. */
  services?: { list: readonly Service[]; balancer: Balancer };
}

/** Default value of the Retry-After field, seconds. */
const RETRY_AFTER_SECONDS = 5;

/** Maps host names to workloads and services, per host port. Immutable; each change of the routes creates a new table. */
export class RouteTable {
  readonly #ports = new Map<number, Port>();
  readonly #baseDomain?: string;

  /**
   * Creates the table. Conflicts between host names are resolved identically on every node:
   *
   * - The order of precedence is: workload ids, workload names, service names, domains.
   * - If two workloads have the same name, the lower id gets it. If they have the same domain, the older workload gets it.
   * - A workload that is down keeps its host names, unless its node is lost.
   */
  constructor(routes: readonly Route[], options: RouteTableOptions = {}) {
    const { baseDomain, outages = [], services } = options;
    this.#baseDomain = baseDomain;
    const [lost, down] = [outages.filter(({ isLost }) => isLost), outages.filter(({ isLost }) => !isLost)];
    const byId = [[...routes, ...down].sort(compareIds), lost.sort(compareIds)].flat();
    for (const each of byId) claim(this.#port(each).workloads, each.id, each);
    const named = byId.filter(({ isHidden }) => !isHidden);
    for (const each of named) claim(this.#port(each).labels, each.id, each);
    for (const each of named) {
      for (const alias of each.aliases) claim(this.#port(each).labels, alias, each);
    }
    for (const { isHttp2, hostPort } of routes) if (isHttp2) this.#ports.get(hostPort)!.hasHttp2 = true;
    const setsOf = (isStandby: boolean) =>
      (services?.list ?? []).filter((service) => (service.isStandby ?? false) === isStandby).map((service) =>
        new ReplicaSet(service, (id) => this.#workload(service.hostPort, id), services!.balancer)
      ).sort(compareAges);
    const [active, standby] = [setsOf(false), setsOf(true)];
    for (const set of [...active, ...standby]) {
      const target = set.rules === undefined ? set : rulesOfAliases(set);
      if (target !== undefined) {
        for (const alias of set.aliases) claim(this.#port(set).labels, alias, target);
      }
    }
    const byAge = [
      ...[...routes, ...down, ...active].sort(compareAges),
      ...standby,
      ...lost.sort(compareAges),
    ];
    for (const set of [...active, ...standby]) {
      for (const { domain } of set.rules ?? []) {
        if (domain !== "") claim(this.#port(set).domains, domain, new HostRules());
      }
    }
    for (const each of byAge) this.#addDomains(each);
  }

  #addDomains(target: Target): void {
    const port = this.#port(target), rules = target instanceof ReplicaSet ? target.rules : undefined;
    for (const rule of rules ?? target.domains?.map(openRule) ?? []) {
      const shared = port.domains.get(rule.domain.toLowerCase());
      if (shared instanceof HostRules) shared.add(rule, target);
      else if (rules === undefined) claim(port.domains, rule.domain, target);
    }
    if (target.ownsPort && rules === undefined) port.owner ??= target;
  }

  /** Reports whether a workload on the host port speaks HTTP/2. */
  hasHttp2(hostPort: number): boolean {
    return this.#ports.get(hostPort)?.hasHttp2 ?? false;
  }

  /** Reports whether a host port has a catch-all target, which receives requests for all host names that no other target has. */
  isOwned(hostPort: number): boolean {
    return this.ownerOf(hostPort) !== undefined;
  }

  /** Returns the id of the workload or service that is the catch-all target of a host port; undefined if there is none. */
  ownerOf(hostPort: number): string | undefined {
    return this.#ports.get(hostPort)?.owner?.id;
  }

  /**
   * Returns the route for a request; undefined if there is none, the workload is down, or the host name has rules. For a service,
   * chooses one of its replicas.
   */
  lookup(hostPort: number, authority: Authority): ChosenRoute | undefined {
    return routeOf(this.#find(hostPort, authority));
  }

  /** Returns the rules of a host name; undefined if it has none. See `admit` in rules/admission.ts. */
  rulesOf(hostPort: number, authority: Authority): HostRules<Target> | undefined {
    const found = this.#find(hostPort, authority);
    return found instanceof HostRules ? found : undefined;
  }

  /** Returns the route to the workload with this id; undefined if there is none on the host port or the workload is down. */
  byId(hostPort: number, id: string): Route | undefined {
    const found = this.#workload(hostPort, id);
    return found !== undefined && "upstream" in found ? found : undefined;
  }

  /**
   * Returns the error for a request without a route: 503 while the workload is down, 404 for an unknown name,
   * 421 for a host name outside this cluster or with rules. `nowMs` is the time since the epoch.
   */
  refusal(hostPort: number, authority: Authority, nowMs: number): HttpError {
    const { hostname, label } = authority;
    const found = this.#find(hostPort, authority);
    if (found instanceof HostRules) return new HttpError(421, `"${hostname}" needs a connection of its own`);
    const outage = found instanceof ReplicaSet ? found.outage : found;
    if (outage !== undefined && "reason" in outage) return unavailable(hostname, outage, nowMs);
    const baseDomain = this.#baseDomain;
    if (
      baseDomain === undefined || hostname === baseDomain || hostname.endsWith(`.${baseDomain}`) ||
      (hostname === label && !label.startsWith("["))
    ) {
      return new HttpError(404, `no workload answers to "${hostname}" on this port`);
    }
    return new HttpError(
      421,
      `"${hostname}" is not a host name of this cluster: workloads answer at <id or name>.${baseDomain} and at their domains`,
    );
  }

  /** Returns the route to a container on this node, for a request that another node has forwarded; undefined if there is none. */
  lookupLocal(hostPort: number, id: string): Route | undefined {
    const route = this.byId(hostPort, id);
    const upstream = route && candidates(route).find(({ kind }) => kind === "tcp");
    return route && upstream && { ...route, upstream, fallbacks: [] };
  }

  #workload(hostPort: number, id: string): Route | Outage | undefined {
    return this.#ports.get(hostPort)?.workloads.get(id.toLowerCase());
  }

  #find(hostPort: number, authority: Authority): Target | HostRules<Target> | undefined {
    const port = this.#ports.get(hostPort);
    if (!port) return undefined;
    const found = this.#isName(authority) ? port.labels.get(authority.label) : undefined;
    const { hostname, label } = authority;
    return found ?? port.domains.get(hostname) ??
      (hostname === this.#baseDomain ? undefined : port.domains.get(`*${hostname.slice(label.length)}`)) ??
      port.owner;
  }

  #port({ hostPort }: Destination): Port {
    let port = this.#ports.get(hostPort);
    if (!port) {
      this.#ports.set(
        hostPort,
        port = { workloads: new Map(), labels: new Map(), domains: new Map(), hasHttp2: false },
      );
    }
    return port;
  }

  /**
   * Reports whether the first label of a host name can be a workload id, workload name or service name. This is the case if the
   * host name has no other label or is directly below the base domain. Without a base domain, it is always the case.
   */
  #isName({ hostname, label }: Authority): boolean {
    const baseDomain = this.#baseDomain;
    return baseDomain === undefined || hostname.length === label.length ||
      (hostname.length === label.length + 1 + baseDomain.length && hostname.endsWith(baseDomain));
  }
}

/** Returns the rules for the names of a service below the base domain; undefined if it has none, and thus no such names. */
function rulesOfAliases(service: ReplicaSet): HostRules<Target> | undefined {
  let rules: HostRules<Target> | undefined;
  for (const rule of service.rules ?? []) {
    if (rule.domain === "") (rules ??= new HostRules()).add(rule, service);
  }
  return rules;
}

/** Returns the error for a request to a workload that is down. `nowMs` is the time since the epoch. */
export function unavailable(hostname: string, { reason, retryAtMs }: Outage, nowMs: number): HttpError {
  const text = `the workload at "${hostname}" ${reason}`;
  if (retryAtMs === undefined) return new HttpError(503, text, { retryAfterSeconds: RETRY_AFTER_SECONDS });
  const retryAfterSeconds = Math.max(1, Math.ceil((retryAtMs - nowMs) / 1000));
  return new HttpError(503, `${text}, next attempt in ${retryAfterSeconds} s`, { retryAfterSeconds });
}

/** Assigns a host name to `owner`, unless another target already has it. */
function claim<T>(owners: Map<string, T>, name: string, owner: T): void {
  const key = name.toLowerCase();
  if (!owners.has(key)) owners.set(key, owner);
}

function compareIds(a: Destination, b: Destination): number {
  return compareTexts(a.id, b.id);
}

function compareAges(a: Destination, b: Destination): number {
  return (a.createdAtMs ?? 0) - (b.createdAtMs ?? 0) || compareIds(a, b);
}
