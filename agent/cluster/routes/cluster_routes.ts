import { isDeepStrictEqual } from "node:util";
import type {
  Destination,
  Outage,
  Route,
  RouteChanges,
  RouteGroup,
  Service,
  Upstream,
} from "../../proxy/mod.ts";
import { UNGROUPED } from "../../proxy/routing/route_groups.ts";
import { isPrivatePort } from "../../spec/routing.ts";
import type { ClusterCore } from "../core/cluster_core.ts";
import {
  applicationOf,
  type PlannedOutage,
  type PlannedRoute,
  type RouteTarget,
} from "../core/routing/route_plan.ts";
import { hopPortOf, isForeign, TAG } from "../core/tags.ts";
import type { OwnRoute } from "../core/routing/route_set.ts";
import type { ClusterMember } from "../core/contract.ts";
import {
  type ApplicationRules,
  protectionsVersion,
  type StoredRules,
  withStoredRoutes,
} from "./service_rules.ts";

export interface ClusterRoutesOptions {
  core: Pick<ClusterCore, "isStopped" | "agentlessProxy" | "routePlan">;
  membership: { members(): ReadonlyMap<string, ClusterMember> };
  apps: StoredRules;
}

/** Builds the routing table of this node's proxy, with routes to the workloads of all nodes. */
export class ClusterRoutes {
  readonly #options: ClusterRoutesOptions;
  /** Snapshot of each member's address and proxy port at the last call of {@linkcode haveMoved}. */
  #endpoints: ReadonlyMap<string, string> = new Map();
  /**
   * The member list at the last call of {@linkcode changes}. `#usedEndpoints` has the endpoints of the
   * members that routes may lead to.
   */
  #members?: ReadonlyMap<string, ClusterMember>;
  readonly #usedEndpoints = new Map<string, string>();
  /**
   * The routes to this node's workloads at the last call of {@linkcode changes}, grouped by application or
   * standalone workload.
   */
  #own: ReadonlyMap<string, readonly OwnRoute[]> = new Map([[UNGROUPED, []]]);
  /**
   * Keys of the applications whose stored routing rules could not all be read at the last call of {@linkcode
   * changes}. The next call rebuilds their routes.
   */
  #unsure = new Set<string>();

  constructor(options: ClusterRoutesOptions) {
    this.#options = options;
  }

  /**
   * Returns the route groups (one per application or standalone workload) that may have changed since the
   * last call; see {@linkcode group}. `own` are the routes to this node's workloads.
   */
  changes(own: readonly OwnRoute[]): RouteChanges {
    const { core } = this.#options;
    const { routePlan } = core;
    const before = this.#own;
    this.#own = Map.groupBy(
      own.filter(({ id }) => !core.isStopped(id)),
      ({ id }) => routePlan.groupOf(id) ?? UNGROUPED,
    );
    const keys = routePlan.takeChanged().union(this.#unsure);
    this.#unsure = new Set();
    for (const key of new Set([...before.keys(), ...this.#own.keys()])) {
      if (!isDeepStrictEqual(before.get(key), this.#own.get(key))) keys.add(key);
    }
    if (this.#hasOtherUpstreams()) { for (const key of routePlan.groups()) keys.add(key); }
    return new Map(keys.values().map((key) => [key, this.group(key)]));
  }

  /**
   * Returns the proxy's configuration for an application or a single workload:
   *
   * - routes to this node's workloads as of the last {@linkcode changes}, with instances on other nodes as
   *   fallbacks
   * - routes to workloads that run only on other nodes
   * - outages: workloads that are unavailable
   * - services, including services that have routes but no replicas
   */
  group(key: string): RouteGroup {
    const { core: { routePlan }, apps } = this.#options;
    const planned = routePlan.group(key);
    const application = applicationOf(key);
    const stored: ApplicationRules = application === undefined
      ? { revisions: [] }
      : apps.rulesOf(application);
    if (stored.isIncomplete) this.#unsure.add(key);
    const services = withStoredRoutes(planned.services, stored);
    const ruled = new Set(services.filter(({ rules }) => rules).map(({ id }) => id));
    // If a service has routing rules, its replicas must not be reachable under their own host names, which
    // would bypass the rules. Hide those names, even for replicas that started before the rules were added.
    const hidden = <T extends Destination>(all: T[]) =>
      all.map((each) => ruled.has(routePlan.ownerOf(each.id)) ? { ...each, isHidden: true } : each);
    const kept = <T extends Pick<Destination, "id" | "isPrivate">>(each: T): T =>
      each.isPrivate && stored.privateIds?.includes(routePlan.ownerOf(each.id))
        ? { ...each, staysPrivate: true }
        : each;
    const routes = this.#routes(planned.routes, this.#own.get(key) ?? []);
    // A service can be listed several times, and only its first entry has its replicas. Reverse the list so
    // that this entry overwrites the others in the map.
    const versions = new Map(services.toReversed().map((each) => [each.id, protectionsVersion([each])]));
    return {
      routes: hidden(routes).map(kept).map((route) => {
        const protections = versions.get(routePlan.ownerOf(route.id));
        return protections === undefined ? route : { ...route, protections };
      }),
      outages: hidden([...planned.outages.map(outage), ...justWithdrawn(planned.routes, routes)]).map(kept),
      services: services.map((service) => kept(withPrivacy(service, stored))),
    };
  }

  /** Reports whether the address or proxy port of any member has changed since the last call. */
  haveMoved(): boolean {
    const endpoints = new Map<string, string>();
    let haveMoved = false;
    for (const id of this.#options.membership.members().keys()) {
      const endpoint = this.#endpointOf(id);
      endpoints.set(id, endpoint);
      const before = this.#endpoints.get(id);
      if (before !== undefined && before !== endpoint) haveMoved = true;
    }
    this.#endpoints = endpoints;
    return haveMoved;
  }

  /**
   * Returns whether any node that is the target of a route has appeared, changed its address or disappeared
   * since the last call.
   */
  #hasOtherUpstreams(): boolean {
    const members = this.#options.membership.members();
    if (members === this.#members) return false;
    this.#members = members;
    if (this.#usedEndpoints.entries().every(([id, endpoint]) => endpoint === this.#endpointOf(id))) {
      return false;
    }
    this.#usedEndpoints.clear();
    return true;
  }

  /** Returns a string with every property of a node that `upstreamOf` reads, for detecting changes. */
  #endpointOf(nodeId: string): string {
    const member = this.#options.membership.members().get(nodeId);
    if (member === undefined) return "";
    return `${member.address.host} ${member.tags[TAG.hopPort]} ${isForeign(member)}`;
  }

  #routes(all: readonly PlannedRoute[], local: readonly OwnRoute[]): Route[] {
    const remote = new Set(all.filter(({ target }) => target.kind !== "local").map(key));
    const own = local.flatMap(({ isUnhealthy, ...route }) =>
      isUnhealthy && remote.has(key(route)) ? [] : route
    );
    const isOwn = new Set(own.map(key));
    const others = (targets: readonly RouteTarget[], hostPort: number) =>
      targets.flatMap((target) => {
        if (target.kind === "local") return [];
        const { nodeId } = target;
        this.#usedEndpoints.getOrInsertComputed(nodeId, () => this.#endpointOf(nodeId));
        return this.upstreamOf(nodeId, hostPort) ?? [];
      });
    const elsewhere = new Map<string, Upstream[]>();
    const routes: Route[] = [];
    for (const planned of all) {
      const { target, fallbacks, responseTimeoutMs, idleTimeoutMs, ...destination } = planned;
      const [upstream, ...rest] = others([target, ...fallbacks], destination.hostPort);
      if (upstream === undefined) continue;
      if (isOwn.has(key(destination))) elsewhere.set(key(destination), [upstream, ...rest]);
      else {
        routes.push({
          ...destination,
          upstream,
          fallbacks: rest,
          responseTimeoutMs: responseTimeoutMs || undefined,
          idleTimeoutMs: idleTimeoutMs || undefined,
        });
      }
    }
    for (const route of own) {
      const behind = elsewhere.get(key(route));
      routes.push(behind === undefined ? route : { ...route, fallbacks: behind });
    }
    return routes;
  }

  /**
   * Returns where to forward requests for the workloads on another node. Undefined if that node does not
   * accept forwarded requests.
   */
  upstreamOf(nodeId: string, hostPort: number): Upstream | undefined {
    const member = this.#options.membership.members().get(nodeId);
    if (member === undefined) {
      const { address } = this.#options.core.agentlessProxy(nodeId);
      return address && { kind: "peer", node: nodeId, hostname: address.host, port: address.port };
    }
    const hostname = member.address.host;
    const port = hopPortOf(member);
    // A node that runs the upstream Go implementation serves workloads on their host ports. Like this node,
    // it selects the workload by the id in the host name.
    if (isForeign(member)) return { kind: "tcp", hostname, port: hostPort };
    return port === undefined ? undefined : { kind: "peer", node: nodeId, hostname, port };
  }
}

/** Marks a service's route if it serves a bare port; see {@linkcode isPrivatePort}. */
function withPrivacy(service: Service, { revisions: [inForce = []] }: ApplicationRules): Service {
  if (inForce.some(({ id, hasHostPort }) => id === service.id && hasHostPort)) return service;
  const { hostPort, ownsPort, domains = [] } = service;
  const isPrivate = isPrivatePort(hostPort, { ownPorts: ownsPort ? [hostPort] : [], domains });
  return isPrivate ? { ...service, isPrivate } : service;
}

/**
 * Returns "temporarily unavailable" entries for the local workloads that have just stopped serving, but that
 * the cluster's planned routes still lead to. These entries keep the proxy's ports open until the planned
 * routes are updated.
 */
function justWithdrawn(planned: readonly PlannedRoute[], routes: readonly Route[]): Outage[] {
  const routed = new Set(routes.map(key));
  return planned.filter((route) => route.target.kind === "local" && !routed.has(key(route))).map((
    { id, aliases, domains, createdAtMs, hostPort, ownsPort, isHidden, isPrivate },
  ) => ({
    id,
    aliases,
    domains,
    createdAtMs,
    hostPort,
    ownsPort,
    isHidden,
    isPrivate,
    reason: "does not run",
    isSwitching: true,
  }));
}

/** Converts an outage to the proxy's format. The reason is a generic text, because the proxy shows it to all clients. */
function outage(
  { status, health, isReachable, exitCode, restartAtMs, ...destination }: PlannedOutage,
): Outage {
  return {
    ...destination,
    reason: outageReason({ status, health, isReachable, exitCode }),
    retryAtMs: isReachable && restartAtMs > 0 ? restartAtMs : undefined,
    isLost: !isReachable,
  };
}

function outageReason(
  { status, health, isReachable, exitCode }: Pick<
    PlannedOutage,
    "status" | "health" | "isReachable" | "exitCode"
  >,
) {
  if (!isReachable) return "is on a node that cannot be reached";
  if (status === "starting") return "is starting";
  if (status === "stopping") return "is being replaced";
  if (health === "starting") return "has not passed its health check yet";
  if (status !== "backing-off") return "does not run";
  return exitCode === undefined ? "is restarting" : `is restarting after exit code ${exitCode}`;
}

function key({ id, hostPort }: Pick<Route, "id" | "hostPort">): string {
  return `${id} ${hostPort}`;
}
