import { create } from "@bufbuild/protobuf";
import {
  type Link,
  LinkSchema,
  MetricsService,
  type NodeMetrics,
  NodeMetricsSchema,
  type Series,
  SeriesSchema,
} from "../../../proto/gen/hypercore/v1/dashboard_pb.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { SerfMember } from "../../cluster/state/serf_member.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import { askNodes } from "../../rpc/ask_nodes.ts";
import { LIVE_MS, type LocalMetrics } from "./local_metrics.ts";

/** Maximum rate of calls to other nodes, in calls per second. To stay below it, large clusters are measured less often. */
const MAX_CALLS_PER_SECOND = 20;
/** Maximum cluster size, in live nodes, for which dashboards show the round-trip times between nodes. */
const MAX_LINKED_NODES = 32;
/** The round-trip times between nodes are updated once per this many collections of the nodes' metrics. */
const LINK_ROUNDS = 6;

export interface ClusterMetricsOptions {
  core: Pick<ClusterCore, "nodes">;
  network: Pick<PeerNetwork, "client">;
  membership: Pick<SerfMember, "rttMs">;
  metrics: Pick<LocalMetrics, "read" | "readHistory">;
}

/** Collects the CPU usage, memory usage and request rates of all nodes and workloads while dashboards are open. */
export class ClusterMetrics {
  readonly #options: ClusterMetricsOptions;
  readonly #latest = new Map<string, NodeMetrics>();
  #links: Link[] = [];
  #changed: { metrics: NodeMetrics[]; links: Link[] } = { metrics: [], links: [] };
  #running: AbortController | undefined;
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(options: ClusterMetricsOptions) {
    this.#options = options;
  }

  /** Starts periodic measurements. Does nothing if they are already running. */
  start(): void {
    if (this.#running !== undefined) return;
    this.#running = new AbortController();
    void this.#collect(0, this.#running.signal);
  }

  stop(): void {
    this.#running?.abort();
    this.#running = undefined;
    clearTimeout(this.#timer);
    this.#latest.clear();
    this.take();
  }

  /** Returns the latest load of all nodes and workloads, and the round-trip times between the nodes. */
  latest(): { metrics: NodeMetrics[]; links: Link[] } {
    return { metrics: [...this.#latest.values()], links: this.#links };
  }

  /** Returns the load measurements and round-trip times that have arrived since the previous call. */
  take(): { metrics: NodeMetrics[]; links: Link[] } {
    const changed = this.#changed;
    this.#changed = { metrics: [], links: [] };
    return changed;
  }

  /**
   * Returns the load of workloads and nodes for each minute of the last hour. Request counts are summed over all nodes, because the
   * proxy of any node can serve a workload's requests.
   */
  async readHistory(ids: readonly string[], signal: AbortSignal): Promise<Series[]> {
    const { core, network, metrics } = this.#options;
    const sums = new Map<string, Series>();
    await askNodes(core, {
      async ask({ id, isSelf }) {
        const series = isSelf
          ? metrics.readHistory(ids).map((each) => create(SeriesSchema, each))
          : (await network.client(MetricsService, id).readHistory({ ids: [...ids] }, { signal })).series;
        for (const each of series) add(sums, each);
      },
      signal,
    });
    return [...sums.values()];
  }

  async #collect(round: number, signal: AbortSignal): Promise<void> {
    const { core, network, metrics } = this.#options;
    const startMs = performance.now();
    let count = 0;
    try {
      if (round % LINK_ROUNDS === 0) this.#measureLinks();
      await askNodes(core, {
        ask: async ({ id, isSelf }) => {
          count++;
          const answer = isSelf
            ? create(NodeMetricsSchema, await metrics.read())
            : await network.client(MetricsService, id).read({}, { signal, timeoutMs: LIVE_MS });
          if (signal.aborted) return;
          this.#latest.set(id, answer);
          this.#changed.metrics.push(answer);
        },
        signal,
      });
    } catch (error) {
      if (!signal.aborted) throw error;
      return;
    }
    const intervalMs = Math.max(LIVE_MS, count / MAX_CALLS_PER_SECOND * 1000);
    const pauseMs = Math.max(0, startMs + intervalMs - performance.now());
    this.#timer = setTimeout(() => void this.#collect(round + 1, signal), pauseMs);
  }

  #measureLinks(): void {
    const { core, membership } = this.#options;
    const nodes = core.nodes().filter(({ life }) => life === "live");
    if (nodes.length > MAX_LINKED_NODES) return;
    this.#links = this.#changed.links = nodes.flatMap((from, index) =>
      nodes.slice(index + 1).flatMap((to) => {
        const rttMs = membership.rttMs(from.name, to.name);
        return rttMs === undefined ? [] : [create(LinkSchema, { fromId: from.id, toId: to.id, rttMs })];
      })
    );
  }
}

/**
 * Merges the load of a workload, as measured by one node, into the cluster's totals. Values are summed, except the 95th percentile
 * of response times: there the maximum is kept.
 */
function add(sums: Map<string, Series>, series: Series): void {
  const sum = sums.get(series.id);
  if (sum === undefined) return void sums.set(series.id, series);
  for (const field of ["cpus", "memoryMib", "requests", "errors"] as const) {
    sum[field] = sum[field].map((value, minute) => value + series[field][minute]);
  }
  sum.p95Ms = sum.p95Ms.map((value, minute) => Math.max(value, series.p95Ms[minute]));
}
