import type { Destination, Outage, PeerUpstream, Route, Upstream } from "../../proxy/mod.ts";
import type { ClusterCore } from "./core/cluster_core.ts";
import type { PlannedOutage, RouteTarget } from "./core/route_plan.ts";
import { isForeign, TAG } from "./core/tags.ts";
import type { RouteSet } from "./route_set.ts";
import type { SerfMember } from "./serf_member.ts";
import { type StoredRules, withRules } from "./service_rules.ts";

export interface ClusterRoutesOptions {
  core: Pick<ClusterCore, "isStopped" | "routePlan" | "routes">;
  membership: Pick<SerfMember, "members">;
  apps: StoredRules;
}

/** Builds the routing table of this node's proxy, with routes to the workloads of all nodes. */
export class ClusterRoutes {
  readonly #options: ClusterRoutesOptions;
  /** Snapshot of each member's address, proxy port and certificate fingerprint at the last call of {@linkcode haveMoved}. */
  #endpoints: ReadonlyMap<string, string> = new Map();

  constructor(options: ClusterRoutesOptions) {
    this.#options = options;
  }

  /**
   * Returns the complete configuration of this node's proxy:
   *
   * - routes to its own workloads (`own`), with instances on other nodes as fallbacks
   * - routes to workloads that run only on other nodes
   * - outages: workloads that are unavailable
   * - services
   * - published ports of all workloads
   */
  table(own: RouteSet): RouteSet {
    const { core, apps } = this.#options;
    const running = own.routes.filter(({ id }) => !core.isStopped(id));
    const services = core.routePlan.services().map((each) =>
      withRules(each, apps.rulesOf(each.id.split("/")[0]))
    );
    const ruled = new Set(services.filter(({ rules }) => rules).map(({ id }) => id));
    // A replica from before a service got its rules loses its own host name too.
    const hidden = <T extends Destination>(all: T[]) =>
      ruled.size === 0
        ? all
        : all.map((each) => ruled.has(core.routePlan.ownerOf(each.id)) ? { ...each, isHidden: true } : each);
    return {
      ...own,
      routes: hidden(this.#routes(running)),
      outages: hidden(core.routePlan.outages().map(outage)),
      services,
      served: core.routePlan.published(),
    };
  }

  /**
   * Returns another node's proxy as an upstream; undefined if that proxy does not accept requests from other nodes.
   */
  peer(nodeId: string): PeerUpstream | undefined {
    const upstream = this.#upstream(nodeId, 0);
    return upstream?.kind === "peer" ? upstream : undefined;
  }

  /** Reports whether the address, proxy port or certificate of any member has changed since the last call. */
  haveMoved(): boolean {
    const endpoints = new Map<string, string>();
    let haveMoved = false;
    for (const [id, { address, tags }] of this.#options.membership.members()) {
      const endpoint = `${address.host} ${tags[TAG.hopPort]} ${tags[TAG.fingerprint]}`;
      endpoints.set(id, endpoint);
      const before = this.#endpoints.get(id);
      if (before !== undefined && before !== endpoint) haveMoved = true;
    }
    this.#endpoints = endpoints;
    return haveMoved;
  }

  #routes(own: readonly Route[]): Route[] {
    const isOwn = new Set(own.map(key));
    const upstreams = new Map<string, Upstream | undefined>();
    const others = (targets: readonly RouteTarget[], hostPort: number) =>
      targets.flatMap((target) => {
        if (target.kind === "local") return [];
        const { nodeId } = target;
        if (upstreams.has(nodeId)) return upstreams.get(nodeId) ?? [];
        const upstream = this.#upstream(nodeId, hostPort);
        // Not cached for nodes that run the Go original, because they have a separate upstream for each host port.
        if (upstream?.kind !== "tcp") upstreams.set(nodeId, upstream);
        return upstream ?? [];
      });
    const elsewhere = new Map<string, Upstream[]>();
    const routes: Route[] = [];
    for (const planned of this.#options.core.routes()) {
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
   * Returns the upstream for requests to a node's workloads; undefined if the node does not accept requests from
   * other nodes.
   */
  #upstream(nodeId: string, hostPort: number): Upstream | undefined {
    const member = this.#options.membership.members().get(nodeId);
    if (member === undefined) return undefined;
    const { address: { host: hostname }, tags } = member;
    // A node that runs the Go original serves workloads on their host ports. Like this node, it selects the workload by the id in
    // the host name.
    if (isForeign(member)) return { kind: "tcp", hostname, port: hostPort };
    const fingerprint = tags[TAG.fingerprint];
    const port = Number(tags[TAG.hopPort]);
    const isPort = Number.isInteger(port) && port > 0 && port <= 65_535;
    if (fingerprint === undefined || !isPort) return undefined;
    return { kind: "peer", node: nodeId, hostname, port, fingerprint };
  }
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
  if (health === "starting") return "has not passed its health check yet";
  if (health === "unhealthy") return "is unhealthy";
  if (status !== "backing-off") return "does not run";
  return exitCode === undefined ? "is restarting" : `is restarting after exit code ${exitCode}`;
}

function key({ id, hostPort }: Pick<Route, "id" | "hostPort">): string {
  return `${id} ${hostPort}`;
}
