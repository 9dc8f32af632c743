/**
 * Gives the proxy the routes for E2B's host names, which agent/proxy/e2b/ serves. A route to another node's member has
 * only the workload's id. The sandbox's own node checks the rest of the id and the traffic token, so neither is published.
 */

import { isDeepStrictEqual } from "node:util";
import { RELAY_PORT } from "../../../runtime/contract/relay.ts";
import { SharedRuns } from "../../../runtime/lib/shared_runs.ts";
import { onFailure } from "../../../runtime/lib/log.ts";
import type { ClusterSubsystem } from "../../cluster/mod.ts";
import { E2B_ROUTE_ID } from "../../proxy/e2b/hosts.ts";
import { HTTPS_PORT, type Proxy, type RouteChanges, type RouteGroup } from "../../proxy/mod.ts";
import type { Feature } from "../../rpc/mod.ts";
import type { NodeContext } from "../../subsystem.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Pools } from "../pools/mod.ts";
import { isPaused } from "../pools/sandboxes.ts";
import { apiRoutes, type E2bEndpoint, e2bEndpoint } from "./api_route.ts";
import { type Previewed, Relays } from "./relays.ts";

/** Minimum time between two updates of the routes, in milliseconds. A burst of claims then causes few. */
const INTERVAL_MS = 100;
/** How long a preview may be silent, in milliseconds. WebSockets and event streams have no limit. */
const SILENCE_MS = 600_000;
const HIDDEN = {
  aliases: [],
  isHidden: true,
  hostPort: HTTPS_PORT,
  responseTimeoutMs: SILENCE_MS,
  idleTimeoutMs: SILENCE_MS,
};

export interface PreviewsOptions {
  cluster: Pick<ClusterSubsystem, "core" | "routes" | "changes">;
  pools: Pick<Pools, "sandboxes" | "helpers">;
  proxy: Pick<Proxy, "sleeping">;
  manager: Pick<WorkloadManager, "syncRoutes">;
}

export class Previews implements Feature {
  readonly endpoint: E2bEndpoint;
  readonly #stack = new AsyncDisposableStack();
  readonly #updates = new SharedRuns(() => this.#update(), { intervalMs: INTERVAL_MS });
  readonly #relays: Relays;
  /** The current routes by the id of their workload, and those that the proxy has not got yet. */
  #groups = new Map<string, RouteGroup>();
  #changes = new Map<string, RouteGroup>();

  constructor(private readonly node: NodeContext, private readonly options: PreviewsOptions) {
    const { proxy: { sleeping }, pools: { helpers, sandboxes } } = options;
    this.endpoint = e2bEndpoint(node.nodeId);
    this.#relays = new Relays({ sleeping, helpers, sandboxes, log: node.log });
  }

  async start(): Promise<void> {
    const { settings, log } = this.node;
    const update = () =>
      this.#updates.run().catch(onFailure(log).error("cannot update the routes of sandboxes"));
    this.#stack.defer(() => this.#updates.settled());
    this.#stack.defer(settings.listen(update));
    this.#stack.use(this.options.cluster.changes.listen(() => this.#hasPreviews && update()));
    await update();
  }

  /** Returns the route groups that have changed since the last call. */
  takeChanges(): RouteChanges {
    const changes = this.#changes;
    this.#changes = new Map();
    return changes;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#stack.disposeAsync();
  }

  get #hasPreviews(): boolean {
    return this.node.settings.current.e2bHosts?.includes("previews") === true;
  }

  async #update(): Promise<void> {
    const { settings, startedMs } = this.node;
    const own = this.#hasPreviews ? this.#own() : [];
    await this.#relays.follow(own);
    const groups = new Map([
      ...this.#hasPreviews ? this.#remoteGroups() : [],
      ...own.map((each) => this.#ownGroup(each)),
    ]);
    if (settings.current.e2bHosts) groups.set(E2B_ROUTE_ID, { routes: apiRoutes(this.endpoint, startedMs) });
    for (const id of new Set([...this.#groups.keys(), ...groups.keys()])) {
      if (isDeepStrictEqual(groups.get(id), this.#groups.get(id))) continue;
      this.#changes.set(`e2b/${id}`, groups.get(id) ?? { routes: [] });
    }
    this.#groups = groups;
    if (this.#changes.size > 0) await this.options.manager.syncRoutes();
    await this.#relays.retain(own);
  }

  /** Returns this node's sandboxes that E2B's clients have claimed. One without a network has no previews. */
  #own(): Previewed[] {
    return this.options.pools.sandboxes.list().flatMap((sandbox) => {
      // After a reboot, a paused sandbox has no address. Its requests then wait under a name that stands for one.
      const address = sandbox.workload.address ?? (isPaused(sandbox) ? `paused-${sandbox.id}` : "");
      return sandbox.claim.e2b && address ? { sandbox, address, isPaused: isPaused(sandbox) } : [];
    });
  }

  #ownGroup({ sandbox: { id, claim: { secret, e2b } }, address, isPaused }: Previewed): [string, RouteGroup] {
    const keys = this.#relays.keysOf(id);
    if (!e2b || !keys) return [id, { routes: [] }];
    const sandbox = {
      id: id + secret,
      trafficToken: e2b.trafficToken,
      keys,
      isPaused: isPaused && !e2b.autoResume,
    };
    return [id, {
      routes: [{ ...HIDDEN, id, sandbox, upstream: { kind: "tcp", hostname: address, port: RELAY_PORT } }],
    }];
  }

  /** Unclaimed members have routes too, so that a claim changes nothing on other nodes. */
  *#remoteGroups(): Generator<[string, RouteGroup]> {
    const { core, routes } = this.options.cluster;
    for (const { nodeId, isSelf, isLive, workload: { id, sourceRequest } } of core.list()) {
      if (isSelf || !sourceRequest?.job?.pool) continue;
      const upstream = isLive || core.agentlessProxy(nodeId).address
        ? routes.upstreamOf(nodeId, HTTPS_PORT)
        : undefined;
      yield [
        id,
        upstream?.kind === "peer"
          ? { routes: [{ ...HIDDEN, id, upstream }] }
          : { routes: [], outages: [{ ...HIDDEN, id, reason: "", isLost: true }] },
      ];
    }
  }
}
