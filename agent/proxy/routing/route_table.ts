import type { Authority } from "./authority.ts";
import type { Balancer } from "./balancer.ts";
import { isE2bHost } from "../e2b/hosts.ts";
import { HttpError } from "../http_error.ts";
import { type ChosenRoute, ReplicaSet } from "./replica_set.ts";
import { HostRules } from "../rules/host_rules.ts";
import type { Destination, Outage, Route, RouteChanges, RouteGroup, Upstream } from "../types.ts";
import { type Host, PortRoutes, type Target } from "./port_routes.ts";
import { UNGROUPED } from "./route_groups.ts";

export type { Target } from "./port_routes.ts";

/** Returns all upstreams of a route in the order they are tried. */
export function candidates(route: Route): readonly Upstream[] {
  return route.fallbacks?.length ? [route.upstream, ...route.fallbacks] : [route.upstream];
}

/**
 * Returns the id to which a request is charged in the connection pools. All replicas of a service count as
 * one workload.
 */
export function workloadOf(route: ChosenRoute): string {
  return route.replica?.service.id ?? route.id;
}

/**
 * Returns the route for a request to a target, or undefined if the target is down. For a service, chooses one
 * of the replicas.
 */
export function routeOf(found: Host | undefined): ChosenRoute | undefined {
  if (found === undefined || "upstream" in found) return found;
  return found instanceof ReplicaSet && found.outage === undefined ? found.choose() : undefined;
}

/**
 * Takes the result of a route lookup, and returns why its workload or service is unavailable. Returns
 * undefined if it is available, or if nothing was found.
 */
export function outageOf(found: Host | undefined): Outage | undefined {
  if (found instanceof ReplicaSet) return found.outage;
  return found !== undefined && "reason" in found ? found : undefined;
}

export interface RouteTableOptions extends Omit<RouteGroup, "routes"> {
  /** The cluster's base domain; see `SiteSettings.baseDomain`. */
  baseDomain?: string;
  /** Chooses the replicas of services. Optional for a table without services. */
  balancer?: Balancer;
}

/** Default value of the Retry-After field, seconds. */
const RETRY_AFTER_SECONDS = 5;

/** What E2B's host names lead to. It sends their requests to `admit`, like those of any host name with rules. */
const E2B_HOST = new HostRules<Target>();

/** Maps host names to workloads and services, per host port. See {@linkcode PortRoutes} for conflicts between names. */
export class RouteTable {
  readonly #ports = new Map<number, PortRoutes>();
  /**
   * The routing targets of each route group (an application or a standalone workload), each with a function
   * that removes the target from this table.
   */
  readonly #groups = new Map<string, { target: Target; remove: () => void }[]>();
  readonly #balancer?: Balancer;
  /** The cluster's base domain; see `SiteSettings`. */
  baseDomain?: string;
  suspendedBaseDomain?: string;
  areUrlsPublic?: boolean;
  e2bHosts?: readonly string[];

  /** Creates a table with a single route group. */
  constructor(routes: readonly Route[], { baseDomain, balancer, ...group }: RouteTableOptions = {}) {
    this.baseDomain = baseDomain;
    this.#balancer = balancer;
    this.update(new Map([[UNGROUPED, { ...group, routes }]]));
  }

  /** Replaces route groups. Only the host names in the old or new version of these groups are recomputed. */
  update(changes: RouteChanges): void {
    const touched = new Set<number>();
    for (const [key, group] of changes) {
      const before = this.#groups.get(key) ?? [];
      for (const { remove } of before) remove();
      const after = this.#targetsOf(withProtocols(group, before.map(({ target }) => target))).map((
        target,
      ) => (
        { target, remove: this.#port(target).add(target) }
      ));
      if (after.length > 0) this.#groups.set(key, after);
      else this.#groups.delete(key);
      for (const { target } of [...before, ...after]) touched.add(target.hostPort);
    }
    for (const hostPort of touched) {
      const port = this.#ports.get(hostPort)!;
      if (port.isEmpty) this.#ports.delete(hostPort);
      else port.settle();
    }
  }

  #targetsOf({ routes, outages = [], services = [] }: RouteGroup): Target[] {
    const workloads = [...routes, ...outages];
    const byId = Map.groupBy(services.length > 0 ? workloads : [], ({ id }) => id);
    const sets = services.map((service) => {
      const find = (id: string) => byId.get(id)?.find(({ hostPort }) => hostPort === service.hostPort);
      return new ReplicaSet(service, find, this.#balancer!);
    });
    return [...workloads, ...sets];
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
   * Returns the route for a request. Returns undefined if there is no route, the workload is down, or the
   * host name has path rules. For a service, chooses one of the replicas.
   */
  lookup(hostPort: number, authority: Authority): ChosenRoute | undefined {
    return routeOf(this.#find(hostPort, authority));
  }

  /**
   * Returns the routing rules for a host name on a port; undefined if there are none. `admit` in
   * rules/admission.ts applies them to a request.
   */
  rulesOf(hostPort: number, authority: Authority): HostRules<Target> | undefined {
    const found = this.#find(hostPort, authority);
    return found instanceof HostRules ? found : undefined;
  }

  /** Reports whether a host name answers only clients on a node or in a private network. */
  isPrivate(hostPort: number, authority: Authority): boolean {
    const found = this.#find(hostPort, authority);
    return (this.areUrlsPublic ? found?.staysPrivate : found?.isPrivate) === true;
  }

  /** Returns the route to the workload with this id; undefined if there is none on the host port or the workload is down. */
  byId(hostPort: number, id: string): Route | undefined {
    const found = this.#workload(hostPort, id);
    return found !== undefined && "upstream" in found ? found : undefined;
  }

  /**
   * Reports whether a route is still current, which means that this table still lists the route's upstream
   * for the same workload and host port.
   */
  isCurrent({ hostPort, id, upstream }: Route): boolean {
    const current = this.byId(hostPort, id);
    return current !== undefined && candidates(current).includes(upstream);
  }

  /** Reports whether the node of the workload `id`, which is routed on `hostPort`, counts as unreachable. */
  isLost(hostPort: number, id: string): boolean {
    return outageOf(this.#workload(hostPort, id))?.isLost === true;
  }

  /**
   * Returns why the workload or service behind a host name is unavailable. Returns undefined if there is no
   * outage, or if the name has path rules.
   */
  outage(hostPort: number, authority: Authority): Outage | undefined {
    return outageOf(this.#find(hostPort, authority));
  }

  /**
   * Returns the HTTP error for a request without a route:
   * - 503 while the workload is down
   * - 404 for an unknown name
   * - 421 for a host name that is outside this cluster, or that has path rules and needs its own connection
   *
   * `nowMs` is the time since the epoch.
   */
  refusal(hostPort: number, authority: Authority, nowMs: number): HttpError {
    const { hostname } = authority;
    const found = this.#find(hostPort, authority);
    if (found instanceof HostRules) return new HttpError(421, `"${hostname}" needs a connection of its own`);
    const outage = outageOf(found);
    return outage === undefined ? this.unknownName(authority) : unavailable(hostname, outage, nowMs);
  }

  /** Returns the HTTP error for a host name that nothing answers to: 404, or 421 if it is outside this cluster. */
  unknownName({ hostname, label }: Authority): HttpError {
    const baseDomain = this.baseDomain;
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

  #find(hostPort: number, authority: Authority): Host | undefined {
    if (isE2bHost(authority, this)) return E2B_HOST;
    const port = this.#ports.get(hostPort);
    if (!port) return undefined;
    const found = this.#isName(authority) ? port.labels.get(authority.label) : undefined;
    const { hostname, label } = authority;
    return found ?? port.domains.get(hostname) ??
      (hostname === this.baseDomain ? undefined : port.domains.get(`*${hostname.slice(label.length)}`)) ??
      (this.suspendedBaseDomain && hostname === `${label}.${this.suspendedBaseDomain}`
        ? port.labels.get(label)
        : undefined) ??
      port.owner;
  }

  #port({ hostPort }: Destination): PortRoutes {
    return this.#ports.getOrInsertComputed(hostPort, () => new PortRoutes());
  }

  /**
   * Reports whether the first label of a host name can be a workload id, workload name or service name. This is the case if the
   * host name has no other label or is directly below the base domain. Without a base domain, it is always the case.
   */
  #isName({ hostname, label }: Authority): boolean {
    const baseDomain = this.baseDomain;
    return baseDomain === undefined || hostname.length === label.length ||
      (hostname.length === label.length + 1 + baseDomain.length && hostname.endsWith(baseDomain));
  }
}

/**
 * Marks the temporarily unavailable workloads and services in `group` as speaking HTTP/2 if their previous
 * routes (`before`) did. For such a target, the proxy holds a client's whole connection until it can be
 * passed through to the workload.
 */
function withProtocols(group: RouteGroup, before: readonly Target[]): RouteGroup {
  const keyOf = ({ hostPort, id }: Destination) => `${hostPort} ${id}`;
  const http2 = new Set(before.filter(({ isHttp2 }) => isHttp2).map(keyOf));
  const marked = <T extends Destination>(target: T) =>
    target.isSwitching && http2.has(keyOf(target)) ? { ...target, isHttp2: true } : target;
  return { ...group, outages: group.outages?.map(marked), services: group.services?.map(marked) };
}

/** Returns the error for a request to a workload that is down. `nowMs` is the time since the epoch. */
export function unavailable(hostname: string, outage: Outage, nowMs: number): HttpError {
  const { id, hostPort, reason, retryAtMs, isSwitching, isHttp2 } = outage;
  const retry = isSwitching ? { hostPort, workload: id, reason: "switching" as const, isHttp2 } : undefined;
  const text = `the workload at "${hostname}" ${reason}`;
  if (retryAtMs === undefined) {
    return new HttpError(503, text, { retryAfterSeconds: RETRY_AFTER_SECONDS, retry, workload: id });
  }
  const retryAfterSeconds = Math.max(1, Math.ceil((retryAtMs - nowMs) / 1000));
  return new HttpError(503, `${text}, next attempt in ${retryAfterSeconds} s`, {
    retryAfterSeconds,
    retry,
    workload: id,
  });
}
