import type { PathRule, StickyCookie } from "../rules/path_rule.ts";
import type { Destination, Outage, RelayedSandboxPort, Route, Service } from "../types.ts";
import type { Balancer, Load } from "./balancer.ts";

/** Route of a request after load balancing. */
export interface ChosenRoute extends Route {
  /** Whether the request opens a tunnel to the workload. */
  isTunnel?: boolean;
  /** The chosen replica of a service; absent if the request is for a single workload. */
  replica?: RoutedReplica;
  /** The port that a preview is for. */
  relayed?: RelayedSandboxPort;
}

/** A replica of a service in a worker's route table. */
export interface RoutedReplica {
  /** Route to the replica's workload. */
  readonly route: ChosenRoute;
  readonly load: Load;
  /** Index of the replica within the service, starting at 1. */
  readonly slot: number;
  readonly service: ReplicaSet;
}

/** The replicas that serve the host names of a service on a host port. */
export class ReplicaSet implements Destination {
  readonly id: string;
  readonly aliases: readonly string[];
  readonly domains?: readonly string[];
  readonly createdAtMs?: number;
  readonly hostPort: number;
  readonly ownsPort?: boolean;
  readonly isPrivate?: boolean;
  readonly staysPrivate?: boolean;
  readonly isSticky: boolean;
  readonly stickyCookie?: StickyCookie;
  readonly isHttp2?: boolean;
  readonly isStandby: boolean;
  readonly rules?: readonly PathRule[];
  readonly replicas: readonly RoutedReplica[];
  /** Why the service is unavailable. Absent if any replica can receive requests. */
  readonly outage?: Outage;

  /** `find` looks up a workload by id. It returns the workload's route or outage, or undefined if the workload is unknown. */
  constructor(
    service: Service,
    find: (id: string) => Route | Outage | undefined,
    private readonly balancer: Balancer,
  ) {
    const { id, aliases, domains, createdAtMs, hostPort, ownsPort, isSticky = false, replicas } = service;
    this.id = id;
    this.aliases = aliases;
    this.domains = domains;
    this.createdAtMs = createdAtMs;
    this.hostPort = hostPort;
    this.ownsPort = ownsPort;
    this.isPrivate = service.isPrivate;
    this.staysPrivate = service.staysPrivate;
    this.isSticky = isSticky;
    this.stickyCookie = service.rules?.find(({ stickyCookie }) => stickyCookie)?.stickyCookie;
    this.isStandby = service.isStandby ?? false;
    this.rules = service.rules;
    const found = replicas.map(({ id, slot }) => ({ slot, target: find(id) }));
    this.replicas = found.flatMap(({ slot, target }) => {
      if (target === undefined || !("upstream" in target)) return [];
      const route: ChosenRoute = { ...target };
      return route.replica = { route, load: balancer.load(route.id), slot, service: this };
    });
    this.isHttp2 = this.replicas.length > 0 ? this.replicas[0].route.isHttp2 : service.isHttp2;
    if (this.replicas.length > 0) return;
    const down = found.map(({ target }) => target).find((target) =>
      target !== undefined && "reason" in target
    );
    this.outage = { ...service, reason: down?.reason ?? "does not run", retryAtMs: down?.retryAtMs };
  }

  /** Chooses the route for a request. There must be at least one replica. */
  choose(): ChosenRoute {
    return this.balancer.choose(this.replicas).route;
  }

  /** Counts a request that is about to be sent to a replica, see {@linkcode Balancer.use}. Returns the load of the replica. */
  use({ load }: RoutedReplica): Load {
    this.balancer.use(load);
    load.inFlight++;
    return load;
  }

  /**
   * Ejects an unreachable replica from load balancing and adds it to `tried`. Returns the route to a replica that is not in
   * `tried`; undefined if there is none.
   */
  instead(failed: RoutedReplica, tried: Set<string>): ChosenRoute | undefined {
    this.balancer.failed(failed.load);
    tried.add(failed.route.id);
    const others = this.replicas.filter(({ route }) => !tried.has(route.id));
    return others.length === 0 ? undefined : this.balancer.choose(others).route;
  }
}

/**
 * Returns the route to the replica that the client's sticky-session cookie names. Returns `route` if the
 * service is not sticky, there is no such cookie, or the replica no longer exists or cannot be reached.
 */
export function stick(route: ChosenRoute, cookies: string): ChosenRoute {
  const service = route.replica?.service;
  if (!service?.isSticky) return route;
  const slot = slotIn(cookies, service);
  return service.replicas.find((each) => each.slot === slot && each.load.failures === 0)?.route ?? route;
}

/**
 * Returns the Set-Cookie value that binds a client to the chosen replica (sticky session). Undefined if the
 * service is not sticky or the client already has this cookie. The cookie contains the replica's index
 * instead of the workload id, because a replacement with the same index has the same volumes.
 */
export function newCookie({ replica }: ChosenRoute, cookies: string): string | undefined {
  if (!replica?.service.isSticky || slotIn(cookies, replica.service) === replica.slot) return undefined;
  const attributes = replica.service.stickyCookie?.attributes ?? "Path=/; HttpOnly; SameSite=Lax";
  return `${nameOf(replica.service)}=${replica.slot}; ${attributes}`;
}

function slotIn(cookies: string, service: ReplicaSet): number | undefined {
  const prefix = `${nameOf(service)}=`;
  const found = cookies.split(";").map((cookie) => cookie.trim()).find((cookie) => cookie.startsWith(prefix));
  return found === undefined ? undefined : Number(found.slice(prefix.length));
}

/**
 * Returns the name of a service's sticky-session cookie. The default name contains the service's id, because
 * browsers send a host's cookies to all ports of the host.
 */
function nameOf({ id, stickyCookie }: ReplicaSet): string {
  return stickyCookie?.name || `hypercore-${id.replace("/", "-")}`;
}
