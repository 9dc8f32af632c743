import { RouteService } from "../../../proto/gen/hypercore/v1/route_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import type { PeerNetwork } from "../peer/network.ts";
import type { ClusterRoutes } from "./cluster_routes.ts";
import type { ClusterCore } from "../core/cluster_core.ts";
import type { NodeSummary } from "../core/reads.ts";
import { protectionsVersion, type StoredRules } from "./service_rules.ts";

/**
 * How long a deploy waits for all nodes to apply changed access restrictions of its routes (passwords, allow
 * lists and blocked paths), in milliseconds.
 */
const WAIT_MS = 5_000;
/**
 * How often a deploy polls a node that has not applied the changed access restrictions of its routes yet, in
 * milliseconds.
 */
const POLL_MS = 200;
/** Maximum number of nodes that a warning names. The others are counted. */
const MAX_NAMED = 20;

export interface RouteProtectionsOptions {
  store: StoredRules & { rollout(application: string): { value: { serving: string } } | undefined };
  core: Pick<ClusterCore, "nodes">;
  routes: Pick<ClusterRoutes, "group">;
  manager: { syncRoutes(): Promise<void> };
  network: Pick<PeerNetwork, "client">;
}

/**
 * Finds the nodes whose proxies have not yet applied an application's route protections: passwords, allow
 * lists and blocked paths.
 */
export class RouteProtections {
  constructor(private readonly options: RouteProtectionsOptions) {}

  /**
   * Returns the version (a digest) of the access restrictions on the routes in the application's current
   * revision. Returns "" if there are none.
   */
  wanted(application: string): string {
    return protectionsVersion(this.options.store.rulesOf(application).revisions[0] ?? []) ?? "";
  }

  /**
   * Returns the version (a digest) of the access restrictions that this node's proxy applies to the
   * application's routes. Returns `unsettled` while a delayed message from another node could still make the
   * proxy go back to an older version.
   */
  async applied(application: string): Promise<string> {
    const { store, routes, manager } = this.options;
    const version = protectionsVersion(routes.group(`${application}/`).services ?? []) ?? "";
    const isKnown = store.rollout(application)?.value.serving && !store.rulesOf(application).isIncomplete;
    if (!isKnown || version !== this.wanted(application)) return "unsettled";
    await manager.syncRoutes();
    return version;
  }

  /**
   * If the access restrictions on an application's routes have changed from the version `before`, waits until
   * all nodes apply the new version. Returns a warning that names the nodes that have not applied it.
   */
  async confirm(
    application: string,
    { before, signal }: { before: string; signal: AbortSignal },
  ): Promise<string[]> {
    if (this.wanted(application) === before) return [];
    const nodes = this.options.core.nodes().filter(({ kind }) => kind !== "foreign");
    const confirmed = await Promise.all(nodes.map((node) => this.#confirms(node, { application, signal })));
    const names = nodes.filter((_, i) => !confirmed[i]).map(({ name }) => name).sort();
    if (names.length === 0) return [];
    const more = names.length > MAX_NAMED ? ` and ${names.length - MAX_NAMED} more` : "";
    return [
      `the changed passwords and allow lists of the routes have not reached ${
        names.slice(0, MAX_NAMED).join(", ")
      }${more}. Until they do, ` +
      `an old replica that still runs there can be reached under the old rules; see "hypercore node list"`,
    ];
  }

  async #confirms(
    { id, isSelf, life }: NodeSummary,
    { application, signal }: { application: string; signal: AbortSignal },
  ): Promise<boolean> {
    if (life !== "live") return false;
    const ask = async () =>
      isSelf
        ? await this.applied(application)
        : (await this.options.network.client(RouteService, id).getProtections(
          { application },
          { signal, timeoutMs: WAIT_MS },
        )).version;
    const endMs = performance.now() + WAIT_MS;
    // Wait until the node has applied the application's current access rules for HTTP routes. If the node
    // does not respond, keep asking.
    while (await ask().catch(() => undefined) !== this.wanted(application)) {
      signal.throwIfAborted();
      if (performance.now() >= endMs) return false;
      await sleep(POLL_MS);
    }
    return true;
  }
}
