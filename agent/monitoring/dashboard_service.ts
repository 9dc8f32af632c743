import type { ServiceImpl } from "@connectrpc/connect";
import type {
  DashboardService,
  NodeMetrics,
  WorkloadView,
} from "../../proto/gen/hypercore/v1/dashboard_pb.ts";
import type { ClusterView } from "../cluster/cluster_view.ts";
import { CLIENT } from "../rpc/principal.ts";
import { Scope } from "../api/scope.ts";
import { type ClusterChanges, ClusterFeed, type ClusterFeedParts } from "./cluster_feed.ts";
import { ClusterMetrics, type ClusterMetricsParts } from "./cluster_metrics.ts";

/** Dependencies of {@linkcode dashboardService}. */
export type DashboardParts = Omit<ClusterFeedParts, "metrics"> & ClusterMetricsParts & {
  view: Pick<ClusterView, "find">;
};

/** Returns the API service for the dashboard in the browser. The method `createLogin` is added when the service is registered. */
export function dashboardService(
  parts: DashboardParts,
): Omit<ServiceImpl<typeof DashboardService>, "createLogin"> {
  const metrics = new ClusterMetrics(parts);
  const feed = new ClusterFeed({ ...parts, metrics });
  return {
    async *watch(_request, { signal, values }) {
      const client = values.get(CLIENT)?.principal;
      const scope = client?.scope === undefined
        ? undefined
        : new ScopedChanges(new Scope(client, parts.view));
      for await (const all of feed.watch(signal)) {
        const { goneNodes, goneWorkloads, ...changes } = scope?.limit(all) ?? all;
        const gone = [...goneNodes, ...goneWorkloads].map(({ id }) => id);
        yield {
          nowMs: BigInt(Date.now()),
          nodes: changes.nodes,
          workloads: changes.workloads,
          gone,
          events: [...changes.events],
          metrics: [...changes.metrics],
          links: [...changes.links],
        };
      }
    },
    async readHistory({ ids }, { signal, values }) {
      const scope = new Scope(values.get(CLIENT)?.principal, parts.view);
      // A page requests all its histories in one call, also those of nodes and of workloads that have just ended.
      const visible = ids.filter((id) => scope.includes(id));
      return { series: await metrics.readHistory(visible, signal) };
    },
  };
}

/** Filters changes of the cluster state by the scope of a client's token. */
class ScopedChanges {
  readonly #scope: Scope;
  /** Ids of the workloads in the scope. */
  readonly #ids = new Set<string>();

  constructor(scope: Scope) {
    this.#scope = scope;
  }

  limit(changes: ClusterChanges): ClusterChanges {
    const isCovered = ({ application, name }: WorkloadView) => this.#scope.covers(application || name);
    const workloads = changes.workloads.filter(isCovered);
    const goneWorkloads = changes.goneWorkloads.filter(isCovered);
    for (const { id } of workloads) this.#ids.add(id);
    for (const { id } of goneWorkloads) this.#ids.delete(id);
    const withoutOthers = (metrics: NodeMetrics): NodeMetrics => ({
      ...metrics,
      workloads: metrics.workloads.filter(({ id }) => this.#ids.has(id)),
    });
    const metrics = changes.metrics.map(withoutOthers);
    // All events are omitted, because they can concern any workload.
    return { ...changes, workloads, goneWorkloads, events: [], metrics };
  }
}
