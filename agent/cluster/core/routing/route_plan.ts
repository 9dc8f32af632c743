import { isIPv4 } from "node:net";
import type { VmSpawnRequest, WorkloadState } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { publishedDomains } from "../../../spec/domain.ts";
import { overlap, parsePublished, type PublishedMapping } from "../../../spec/ports.ts";
import { httpPortsOf, isPrivatePort } from "../../../spec/routing.ts";
import { type NetworkPlanOptions } from "./network_plan.ts";
import type { ServedPort } from "./route_set.ts";
import { type Instance, isHealthy, isPastStart, isRoutable, isServing } from "../instances.ts";
import { type PlannedReplica, planServices, type ServicePlan } from "./service_plan.ts";

/** Target of requests: the container on this node, or another node that runs the workload. */
export type RouteTarget = { kind: "local" } | { kind: "node"; nodeId: string };

/** A host port on which a workload receives requests, with the host names that are routed to it. */
export interface PlannedDestination {
  id: string;
  /**
   * Aliases of the workload, as first labels of host names (`LABEL.BASE_DOMAIN`): the workload's name, if it has one. The
   * workload's id is always a valid label and is not listed here.
   */
  aliases: readonly string[];
  /**
   * The workload's own domains, outside the cluster's base domain. Empty for a replica, because its domains belong to the service.
   */
  domains: readonly string[];
  /** Creation time of the workload, in milliseconds since the Unix epoch. */
  createdAtMs: number;
  hostPort: number;
  /**
   * Whether the workload uses the host port exclusively. It then receives the requests for all host names on this port. False for a
   * replica, because the port belongs to its service.
   */
  ownsPort: boolean;
  /**
   * Set if the workload has no host name of its own, and can only be reached through its service's routing
   * rules.
   */
  isHidden?: boolean;
  /** Set for a replica's bare port; see {@linkcode isPrivatePort}. */
  isPrivate?: boolean;
}

/** Route for requests to a workload: the nodes that serve it, and its proxy settings. */
export interface PlannedRoute extends PlannedDestination {
  target: RouteTarget;
  /** Fallback targets: the remaining instances on live nodes, highest rank first. */
  fallbacks: readonly RouteTarget[];
  /** Whether the workload speaks HTTP/2. */
  isHttp2: boolean;
  /** Response timeout, in milliseconds. 0 means the proxy's default. */
  responseTimeoutMs: number;
  /** Idle timeout, in milliseconds. 0 means the proxy's default. */
  idleTimeoutMs: number;
}

/**
 * Outage of a workload on one of its host ports: no node has an instance that can receive requests. The fields describe the workload's
 * highest-ranked instance.
 */
export interface PlannedOutage extends PlannedDestination {
  status: WorkloadState["status"];
  /** Result of the workload's health checks, if it is running. */
  health: WorkloadState["health"];
  /** Whether the workload's node is reachable. */
  isReachable: boolean;
  /** Exit code of the workload's last run, if it has ended. */
  exitCode: number | undefined;
  /** Time of the workload's next restart, in milliseconds since the Unix epoch; 0 if unknown. */
  restartAtMs: number;
  /**
   * Whether the outage is temporary, so that requests wait for the workload instead of failing; see
   * `Availability`.
   */
  isSwitching: boolean;
}

/** A published port of one workload. */
interface PlannedPort {
  id: string;
  /** Creation time of the workload, in milliseconds since the Unix epoch. */
  createdAtMs: number;
  mapping: PublishedMapping;
  /** Instances that get connections, in order of preference: the local instance first, then by rank. */
  targets: ServedPort["targets"];
  /**
   * Whether new connections should wait for the workload's service instead of being refused. True if the
   * service is serving or only temporarily unavailable.
   */
  isAwaited: boolean;
}

/**
 * The routing of one workload: its routes while it is running, its outages while it is not, and its published
 * ports in both cases.
 */
interface Plan {
  routes: readonly PlannedRoute[];
  outages: readonly PlannedOutage[];
  published: readonly PlannedPort[];
  /** Set if the workload belongs to a service of an application. */
  replica?: PlannedReplica;
}

/** The routes, outages and services of one route group, which is an application or a standalone workload. */
export interface PlannedGroup extends ServicePlan {
  routes: readonly PlannedRoute[];
  outages: readonly PlannedOutage[];
}

const LOCAL: RouteTarget = { kind: "local" };
const NOTHING: Plan = { routes: [], outages: [], published: [] };

interface RoutePlanOptions extends NetworkPlanOptions {
  /**
   * Returns the instance of a workload that still receives requests although the agent on its node is
   * down, if there is one.
   */
  unattended?: (id: string) => Instance | undefined;
  presumed?: (id: string) => Instance | undefined;
  onInvalid?: (id: string, error: unknown) => void;
}

/**
 * Maintains the routes to all workloads of the cluster. The targets of a route are all healthy instances on
 * live nodes or, if there are none, the unhealthy instances. The local instance comes first.
 *
 * {@linkcode update} re-evaluates only the workloads marked with {@linkcode touch}. The results are divided
 * into independent route groups: one per application, and one per standalone workload.
 */
export class RoutePlan {
  readonly #options: RoutePlanOptions;
  /** Ids of the workloads whose invalid routing settings have already been reported to `onInvalid`. */
  readonly #invalid = new Set<string>();
  readonly #plans = new Map<string, Plan>();
  /**
   * For each application or standalone workload, the ids of its workloads and its cached routes (`planned`).
   * The routes are absent while they are outdated.
   */
  readonly #groups = new Map<string, { ids: Set<string>; planned?: PlannedGroup }>();
  /**
   * Keys of the applications and standalone workloads (route groups) whose routes have changed since the last
   * call of {@linkcode takeChanged}.
   */
  #changed = new Set<string>();
  /** Ids of the workloads with published ports. */
  readonly #publishers = new Set<string>();
  /**
   * The applications and standalone workloads (route groups) that the cache `#published` was computed from. A
   * change in one of them invalidates that cache.
   */
  #publishingGroups: ReadonlySet<string> = new Set();
  readonly #touched = new Set<string>();
  #isChanged = false;
  #routes: readonly PlannedRoute[] | undefined = NOTHING.routes;
  #published: readonly ServedPort[] | undefined;

  /**
   * `presumed` returns the instance of a workload to route to while no node's state lists one, for example
   * just after this agent has started. `onInvalid` is called once for each workload with invalid domains or
   * ports.
   */
  constructor(options: RoutePlanOptions) {
    this.#options = options;
  }

  /** Marks a workload for re-evaluation after a change of its instances or their nodes. */
  touch(id: string): void {
    this.#touched.add(id);
  }

  /**
   * Must be called after a change of an application's routing rules, or of the set of its replicas that
   * receive requests.
   */
  servingChanged(application: string): void {
    this.#outdate(applicationGroup(application));
  }

  /**
   * Recomputes the routes of the workloads that have changed since the last call. Reports whether any route,
   * outage, published port or service has changed.
   */
  update(): boolean {
    for (const id of this.#touched) {
      const before = this.#plans.get(id) ?? NOTHING;
      const after = this.#plan(id);
      if (areSame(before, after)) continue;
      if (before !== NOTHING) this.#remove(id);
      if (after !== NOTHING) this.#add(id, after);
      this.#routes = undefined;
    }
    this.#touched.clear();
    const isChanged = this.#isChanged;
    this.#isChanged = false;
    return isChanged;
  }

  #add(id: string, plan: Plan): void {
    this.#plans.set(id, plan);
    const key = this.groupOf(id)!;
    this.#groups.set(key, { ids: (this.#groups.get(key)?.ids ?? new Set<string>()).add(id) });
    this.#outdate(key);
    if (plan.published.length === 0) return;
    this.#publishers.add(id);
    this.#published = undefined;
  }

  #remove(id: string): void {
    const key = this.groupOf(id)!;
    const { ids } = this.#groups.get(key)!;
    this.#outdate(key);
    for (const index of [ids, this.#plans, this.#publishers]) index.delete(id);
    if (ids.size === 0) this.#groups.delete(key);
  }

  #outdate(key: string): void {
    const group = this.#groups.get(key);
    if (group !== undefined) group.planned = undefined;
    this.#changed.add(key);
    this.#isChanged = true;
    if (this.#publishingGroups.has(key)) this.#published = undefined;
  }

  /**
   * Returns the keys of the applications and standalone workloads (route groups) whose routes have changed or
   * were removed since the last call.
   */
  takeChanged(): Set<string> {
    const changed = this.#changed;
    this.#changed = new Set();
    return changed;
  }

  /**
   * Returns the keys of all route groups. There is one group per application, and one per standalone
   * workload.
   */
  groups(): IteratorObject<string> {
    return this.#groups.keys();
  }

  /**
   * Returns the key of a workload's route group (its application, or the workload itself if it is
   * standalone). Returns undefined if the workload has no routes, outages or ports.
   */
  groupOf(id: string): string | undefined {
    const plan = this.#plans.get(id);
    return plan && (plan.replica === undefined ? id : applicationGroup(plan.replica.application));
  }

  /**
   * Returns the routes and outages of an application or standalone workload (a route group), ordered by
   * workload id and host port. They are empty for an unknown key. The result is cached until a change.
   */
  group(key: string): PlannedGroup {
    const group = this.#groups.get(key) ?? { ids: new Set<string>() };
    if (group.planned !== undefined) return group.planned;
    const plans = [...group.ids].sort().map((id) => this.#plans.get(id)!);
    return group.planned = {
      routes: plans.flatMap(({ routes }) => routes),
      outages: plans.flatMap(({ outages }) => outages),
      ...planServices(plans.flatMap(({ replica }) => replica ?? []), this.#options.serving),
    };
  }

  /** Returns all routes, ordered by id and host port. The result is cached until a change. */
  list(): readonly PlannedRoute[] {
    return this.#routes ??= [...this.#plans.keys()].sort().flatMap((id) => this.#plans.get(id)!.routes);
  }

  /** Reports whether a replica of an application receives requests; see {@linkcode Serving.has}. */
  isServing(application: string, id: string): boolean {
    return this.#options.serving.has(application, id);
  }

  /**
   * Returns the id of a replica's service, `APPLICATION/SERVICE`. For a standalone workload, returns the
   * workload's id.
   */
  ownerOf(id: string): string {
    return ownerOf(id, this.#plans.get(id)?.replica);
  }

  /**
   * Returns the published ports with the workloads that receive their connections. The result is cached until a change that can affect
   * it. If a partition has led to several owners of the same host port, only the oldest one receives connections.
   */
  published(): readonly ServedPort[] {
    if (this.#published !== undefined) return this.#published;
    const receiver = (id: string) => this.group(this.groupOf(id)!).receivers.get(id);
    const owner = (id: string) => ownerOf(id, this.#plans.get(id)!.replica);
    const standby = ({ id }: PlannedPort) => Number(receiver(id)?.isStandby ?? false);
    const ranked = [...this.#publishers].flatMap((id) => {
      const { replica, published } = this.#plans.get(id)!;
      return replica === undefined || receiver(id) !== undefined ? published : [];
    }).sort((a, b) =>
      standby(a) - standby(b) || a.createdAtMs - b.createdAtMs || +(a.id > b.id) - +(a.id < b.id)
    );
    const served: ServedPort[] = [];
    for (
      const replicas of Map.groupBy(ranked, ({ id, mapping }) => JSON.stringify([owner(id), mapping]))
        .values()
    ) {
      const { mapping, isAwaited } = replicas[0];
      if (served.some((other) => overlap(mapping, other))) continue;
      const targets = replicas.flatMap(({ targets }) => targets);
      served.push({ ...mapping, targets, ...isAwaited && { isSwitching: true } });
    }
    this.#publishingGroups = new Set(this.#publishers.values().map((id) => this.groupOf(id)!));
    return this.#published = served;
  }

  #plan(id: string): Plan {
    const live = this.#options.instances.live(id);
    const serving = live.filter(({ state }) => isServing(state));
    const running = serving.length > 0 ? serving : live.filter(({ state }) => isRoutable(state));
    if (running.length > 0) return this.#route(id, running);
    const unattended = this.#options.unattended?.(id);
    if (unattended !== undefined) return this.#route(id, [unattended]);
    const best = live[0] ??
      this.#options.instances.ranked(
        this.#options.instances.of(id).filter(({ state }) => state.status !== "stopping"),
      )[0] ??
      this.#options.presumed?.(id) ?? asReplaced(this.#options.unavailability?.lastServed(id));
    if (best === undefined) this.#invalid.delete(id);
    if (best?.state.sourceRequest === undefined) return NOTHING;
    const { sourceRequest, createdAtMs, status, health, exitCode, restartAtMs } = best.state;
    const outages = destinations(id, sourceRequest, createdAtMs).map((destination) => ({
      ...destination,
      status,
      health,
      isReachable: live.length > 0 || status === "stopping",
      isSwitching: this.#options.unavailability?.availabilityOf(id) === "switching",
      exitCode,
      restartAtMs: Number(restartAtMs),
    }));
    const replica = replicaOf(id, best.state, {
      isRunning: false,
      isHealthy: false,
      isAwaited: this.#isAwaited(id),
    });
    // Keep forwarding the workload's published ports to this instance, although its node's agent is down.
    // That node's kernel still forwards packets without the agent.
    const published = this.#ports(best, isPastStart(best.state) ? [best] : []);
    return whole({ outages, routes: [], published, replica });
  }

  #route(id: string, running: readonly Instance[]): Plan {
    const local = running.findIndex(({ nodeId }) => nodeId === this.#options.selfId);
    const ordered = local > 0 ? [running[local], ...running.toSpliced(local, 1)] : running;
    const { sourceRequest, createdAtMs } = ordered[0].state;
    if (sourceRequest === undefined) return NOTHING;
    publishedDomains(sourceRequest, (error) => this.#report(id, error));
    const targets = ordered.map(({ nodeId }): RouteTarget => {
      return nodeId === this.#options.selfId ? LOCAL : { kind: "node", nodeId };
    });
    const [target, ...fallbacks] = targets;
    const { responseTimeoutMs, idleTimeoutMs, http2Ports } = sourceRequest;
    const routes = destinations(id, sourceRequest, createdAtMs).map((destination) => ({
      ...destination,
      target,
      fallbacks,
      isHttp2: http2Ports.includes(destination.hostPort),
      responseTimeoutMs,
      idleTimeoutMs,
    }));
    const replica = replicaOf(id, ordered[0].state, {
      isRunning: true,
      isHealthy: isHealthy(ordered[0].state) && !this.#awaitsAgent(ordered[0]),
      isAwaited: this.#isAwaited(id),
    });
    return whole({ outages: [], routes, published: this.#ports(ordered[0], ordered), replica });
  }

  /**
   * Returns whether an instance is sleeping on a node whose agent is down. Nothing can wake such an instance,
   * so other replicas should get the requests.
   */
  #awaitsAgent({ nodeId, state }: Instance): boolean {
    return state.status === "sleeping" && !this.#options.instances.isLive(nodeId);
  }

  /**
   * Returns the published ports of a workload, with the `routed` instances as their targets. Returns none if
   * the workload's node has published invalid ports.
   */
  #ports(
    { state: { id, sourceRequest, createdAtMs } }: Instance,
    routed: readonly Instance[],
  ): PlannedPort[] {
    if (!sourceRequest?.publish.length) return [];
    const canSleep = sourceRequest.sleepAfterMs > 0;
    const targets = routed
      .map(({ nodeId, state: { address } }) => ({
        id,
        nodeId,
        address,
        canSleep,
        isLocal: nodeId === this.#options.selfId,
      }))
      .filter(({ address, isLocal }) => isLocal || isIPv4(address));
    try {
      return parsePublished(sourceRequest).map((mapping) => ({
        id,
        createdAtMs: Number(createdAtMs),
        mapping,
        targets,
        isAwaited: this.#isAwaited(id),
      }));
    } catch (error) {
      this.#report(id, error);
      return [];
    }
  }

  #isAwaited(id: string): boolean {
    return (this.#options.unavailability?.availabilityOf(id) ?? "down") !== "down";
  }

  #report(id: string, error: unknown): void {
    if (!this.#invalid.has(id)) this.#options.onInvalid?.(id, error);
    this.#invalid.add(id);
  }
}

/**
 * Returns {@linkcode NOTHING} for an empty plan, so that empty plans can be detected by reference. Returns other plans unchanged.
 */
function whole(plan: Plan): Plan {
  const { routes, outages, published, replica } = plan;
  return replica === undefined && routes.length + outages.length + published.length === 0 ? NOTHING : plan;
}

/**
 * Marks an instance that no longer exists on any node as stopping, so that no traffic is sent to its address.
 */
function asReplaced(instance: Instance | undefined): Instance | undefined {
  return instance && { ...instance, state: { ...instance.state, status: "stopping" } };
}

/** Returns the key of an application's route group. The key never collides with a workload id. */
function applicationGroup(application: string): string {
  return `${application}/`;
}

/**
 * Returns the name of the application whose route group has this key; undefined for the group of a standalone
 * workload.
 */
export function applicationOf(key: string): string | undefined {
  return key.endsWith("/") ? key.slice(0, -1) : undefined;
}

/** Returns the owner of a workload's host ports: for a replica, its service (`APPLICATION/SERVICE`); otherwise, its id. */
function ownerOf(id: string, replica: PlannedReplica | undefined): string {
  return replica === undefined ? id : `${replica.application}/${replica.service}`;
}

/** Describes a workload as a replica of its service; undefined if the workload belongs to no service. */
function replicaOf(
  id: string,
  { sourceRequest, createdAtMs }: Instance["state"],
  status: Pick<PlannedReplica, "isRunning" | "isHealthy" | "isAwaited">,
): PlannedReplica | undefined {
  if (sourceRequest?.replica === undefined) return undefined;
  const { application, service, revision, slot, sticky: isSticky } = sourceRequest.replica;
  const { ownPorts, routing } = sourceRequest;
  const ports = httpPortsOf(sourceRequest);
  const domains = publishedDomains(sourceRequest);
  return {
    ...{ id, application, service, revision, slot, isSticky, ...status },
    ...{ createdAtMs: Number(createdAtMs), domains, hostPorts: Object.keys(ports).map(Number), ownPorts },
    ...(routing !== undefined && { hasRules: true }),
  };
}

/** Returns one destination for each HTTP host port of a workload, in ascending order of the ports. */
function destinations(
  id: string,
  request: VmSpawnRequest,
  createdAtMs: bigint,
): PlannedDestination[] {
  const { name, ownPorts, replica, routing } = request;
  const aliases = name === "" ? [] : [name];
  const domains = publishedDomains(request);
  const common = {
    id,
    aliases,
    domains: replica === undefined ? domains : [],
    createdAtMs: Number(createdAtMs),
    ...(routing && { isHidden: true }),
  };
  return Object.keys(httpPortsOf(request)).map(Number).sort((a, b) => a - b)
    .map((hostPort) => ({
      ...common,
      hostPort,
      ownsPort: replica === undefined && ownPorts.includes(hostPort),
      ...(replica !== undefined && isPrivatePort(hostPort, { ownPorts, domains }) && { isPrivate: true }),
    }));
}

/** Reports whether two values of plain data are deeply equal. */
function areSame(a: unknown, b: unknown): boolean {
  if (a === b) return true;
  if (typeof a !== "object" || typeof b !== "object" || a === null || b === null) return false;
  const keys = Object.keys(a);
  return keys.length === Object.keys(b).length &&
    keys.every((key) => areSame((a as Record<string, unknown>)[key], (b as Record<string, unknown>)[key]));
}
