import { Counter, Gauge, Histogram, Registry } from "prom-client";
import { EventLoopLag } from "../../runtime/deno/event_loop_lag.ts";
import type { MetricsRegistry } from "../../gossip/mod.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import type { SerfMember } from "../cluster/serf_member.ts";
import type { Proxy, ProxyStats } from "../proxy/mod.ts";
import type { Observation } from "../workloads/context.ts";
import type { Workload } from "../workloads/workload.ts";
import type { AdmissionLedger } from "../workloads/admission.ts";
import type { PolicyObservation } from "../policy/observation.ts";
import { PolicyMetrics } from "./metrics/policy_metrics.ts";
import { addRequestMetrics } from "./metrics/request_metrics.ts";

/** Sources of the metrics that are read at each scrape. */
export interface MetricsSources {
  workloads: () => readonly Workload[];
  ledger: () => Pick<AdmissionLedger, "capacity" | "usage">;
  proxy: Pick<Proxy, "requests" | "stats">;
  /** Returns how many readers of workload events were evicted because they were too slow. */
  readersCutOff: () => number;
}

/** Sources of cluster metrics. */
export interface ClusterFigures {
  membership: Pick<SerfMember, "members" | "serf">;
  core: Pick<ClusterCore, "sizes" | "counters">;
  /**
   * Readers of cluster events: `readers` is the number of connected readers, `cutOff` the number that were evicted because they
   * were too slow.
   */
  events: { readers: number; cutOff: number };
  /**
   * Queries from nodes that run the original Go implementation: `inWork` is the number in progress, `dropped` the number rejected
   * because too many were in progress.
   */
  queries: { inWork: number; dropped: number };
}

const SPAWN_BUCKETS = [0.05, 0.1, 0.15, 0.2, 0.3, 0.5, 1, 2, 5, 10, 30, 60, 300];
const LAG_QUANTILES = [0.5, 0.99, 1];

/** Prometheus metrics of an agent. Each agent has its own registry, so that several agents can run in one process. */
export class AgentMetrics implements Disposable {
  readonly #registry = new Registry();
  readonly #lag = new EventLoopLag();
  readonly #spawn: Histogram;
  readonly #restarts: Counter;
  readonly #changes: Counter;
  readonly #policy: PolicyMetrics;

  constructor(options: { version: string; nodeName: string }) {
    const registers = [this.#registry];
    this.#spawn = new Histogram({
      name: "hypercore_spawn_duration_seconds",
      help: "Time from a spawn request to a running container with a route, seconds",
      labelNames: ["outcome"],
      buckets: SPAWN_BUCKETS,
      registers,
    });
    this.#restarts = new Counter({
      name: "hypercore_workload_restarts_total",
      help: "Restarts of workloads after an exit",
      registers,
    });
    this.#changes = new Counter({
      name: "hypercore_state_changes_total",
      help: "State changes of all workloads",
      registers,
    });
    this.#policy = new PolicyMetrics(this.#registry);
    new Gauge({
      name: "hypercore_build_info",
      help: "Version of this agent, Deno and the node's name",
      labelNames: ["version", "node", "deno"],
      registers,
    }).set({ version: options.version, node: options.nodeName, deno: Deno.version.deno }, 1);
    this.#addProcess();
  }

  /** Registry to which other components add their metrics. */
  get registry(): Registry {
    return this.#registry;
  }

  /** Updates the metrics after an event. */
  observe(observation: Observation): void {
    switch (observation.kind) {
      case "spawn":
        return this.#spawn.observe({ outcome: observation.outcome }, observation.durationMs / 1000);
      case "restart":
        return this.#restarts.inc();
      case "change":
        return this.#changes.inc();
    }
  }

  /** Updates the metrics after a policy event. */
  observePolicy(observation: PolicyObservation): void {
    this.#policy.observe(observation);
  }

  /** Adapter through which gossip registers its metrics, so that the gossip code does not depend on prom-client. */
  get gossip(): MetricsRegistry {
    return {
      gauge: (name, help, read) => this.#gauge(name, help, read),
      counter: (name, help, read) => {
        new Counter({
          name,
          help,
          registers: [this.#registry],
          collect() {
            this.reset();
            this.inc(read());
          },
        });
      },
    };
  }

  /** Registers the metrics that are read at each scrape. */
  connect(sources: MetricsSources): void {
    const registers = [this.#registry];
    this.#gauge("hypercore_workload_count", "Workloads on this node", () => sources.workloads().length);
    new Gauge({
      name: "hypercore_workloads",
      help: "Workloads on this node by status",
      labelNames: ["status"],
      registers,
      collect() {
        for (
          const status of [
            "starting",
            "running",
            "sleeping",
            "backing-off",
            "stopping",
            "completed",
            "failed",
          ]
        ) {
          this.set({ status }, sources.workloads().filter((each) => each.phase === status).length);
        }
      },
    });
    this.#gauge(
      "hypercore_unhealthy_workloads",
      "Workloads on this node that get no requests because their health checks fail",
      () => sources.workloads().filter(({ health }) => health?.status === "unhealthy").length,
    );
    this.#gauge(
      "hypercore_vcpus_total",
      "vCPUs available to workloads",
      () => sources.ledger().capacity.milliCpus / 1000,
    );
    this.#gauge(
      "hypercore_vcpus_used",
      "vCPUs allocated to workloads",
      () => sources.ledger().usage.milliCpus / 1000,
    );
    this.#gauge(
      "hypercore_memory_total_bytes",
      "Memory available to workloads",
      () => sources.ledger().capacity.memoryBytes,
    );
    this.#gauge(
      "hypercore_memory_used_bytes",
      "Memory allocated to workloads",
      () => sources.ledger().usage.memoryBytes,
    );
    this.gossip.counter(
      "hypercore_workload_event_readers_cut_off_total",
      "Readers of workload events disconnected for being slow",
      sources.readersCutOff,
    );
    this.#proxy = sources.proxy;
    addRequestMetrics(this.#registry, sources.proxy);
  }

  /** Registers the metrics of the cluster. */
  connectCluster(cluster: ClusterFigures): void {
    const registers = [this.#registry];
    new Gauge({
      name: "hypercore_members",
      help: "Members of the cluster by status",
      labelNames: ["status"],
      registers,
      collect() {
        const members = [...cluster.membership.members().values()];
        for (const status of ["alive", "leaving", "left", "failed"]) {
          this.set({ status }, members.filter((member) => member.status === status).length);
        }
      },
    });
    this.#gauge(
      "hypercore_serf_queue_depth",
      "Queued gossip messages",
      () => cluster.membership.serf.queueDepth.total,
    );
    const { counter } = this.gossip;
    const counters = () => cluster.core.counters;
    counter(
      "hypercore_broadcast_skipped_total",
      "Heartbeats sent instead of an unchanged state",
      () => counters().broadcastsSkipped,
    );
    counter(
      "hypercore_states_fetched_total",
      "States fetched from other nodes after missed updates",
      () => counters().statesFetched,
    );
    counter(
      "hypercore_reschedules_total",
      "Workloads of failed nodes that this node started to reschedule",
      () => counters().reschedules,
    );
    counter(
      "hypercore_copies_ended_total",
      "Local copies ended because another copy won or the workload was stopped",
      () => counters().copiesEnded,
    );
    this.#gauge(
      "hypercore_event_readers",
      "Readers of cluster events",
      () => cluster.events.readers,
    );
    counter(
      "hypercore_event_readers_cut_off_total",
      "Readers of cluster events disconnected for being slow",
      () => cluster.events.cutOff,
    );
    this.#gauge(
      "hypercore_queries_in_work",
      "Queries of other nodes in progress",
      () => cluster.queries.inWork,
    );
    counter(
      "hypercore_queries_dropped_total",
      "Queries of other nodes dropped at the limit",
      () => cluster.queries.dropped,
    );
    new Gauge({
      name: "hypercore_cluster_size",
      help: "Number of cluster records in memory, by kind",
      labelNames: ["kind"],
      registers,
      collect() {
        for (const [kind, size] of Object.entries(cluster.core.sizes)) this.set({ kind }, size);
      },
    });
  }

  #proxy?: Pick<Proxy, "stats">;

  /** Returns all metrics in Prometheus text format. */
  async text(): Promise<{ contentType: string; body: string }> {
    const own = await this.#registry.metrics();
    const proxy = this.#proxy === undefined ? "" : proxyText(await this.#proxy.stats());
    return { contentType: this.#registry.contentType, body: own + proxy };
  }

  [Symbol.dispose](): void {
    this.#lag[Symbol.dispose]();
    this.#registry.clear();
  }

  #addProcess(): void {
    const startedSeconds = (Date.now() - performance.now()) / 1000;
    this.#gauge(
      "process_resident_memory_bytes",
      "Resident memory of this process",
      () => Deno.memoryUsage().rss,
    );
    this.#gauge("process_start_time_seconds", "When this process started", () => startedSeconds);
    this.#gauge(
      "process_open_fds",
      "Open file descriptors",
      () => [...Deno.readDirSync("/proc/self/fd")].length,
    );
    const lag = this.#lag;
    new Gauge({
      name: "hypercore_event_loop_lag_seconds",
      help: "Delay of the event loop since the last reading",
      labelNames: ["quantile"],
      registers: [this.#registry],
      collect() {
        for (const [i, lagMs] of lag.take(LAG_QUANTILES).entries()) {
          this.set({ quantile: `${LAG_QUANTILES[i]}` }, lagMs / 1000);
        }
      },
    });
  }

  #gauge(name: string, help: string, read: () => number): void {
    new Gauge({
      name,
      help,
      registers: [this.#registry],
      collect() {
        this.set(read());
      },
    });
  }
}

/** Formats the proxy's metrics as Prometheus text. The values are sums over all proxy workers. */
export function proxyText(stats: ProxyStats): string {
  const lines: string[] = [];
  const metric = (name: string, type: string, help: string) => {
    lines.push(`# HELP ${name} ${help}`, `# TYPE ${name} ${type}`);
  };
  metric("hypercore_proxy_requests_total", "counter", "Proxied requests by status class");
  for (const [code, count] of Object.entries(stats.requests)) {
    lines.push(`hypercore_proxy_requests_total{code="${code}"} ${count}`);
  }
  metric("hypercore_proxy_received_bytes_total", "counter", "Bytes from clients");
  lines.push(`hypercore_proxy_received_bytes_total ${stats.bytesIn}`);
  metric("hypercore_proxy_sent_bytes_total", "counter", "Bytes to clients");
  lines.push(`hypercore_proxy_sent_bytes_total ${stats.bytesOut}`);
  metric("hypercore_proxy_open_connections", "gauge", "Client connections open");
  lines.push(`hypercore_proxy_open_connections ${stats.openConnections}`);
  const counter = (name: string, help: string, count: number) => {
    metric(name, "counter", help);
    lines.push(`${name} ${count}`);
  };
  counter(
    "hypercore_proxy_refused_connections_total",
    "Client connections refused with 503 at the connection limit",
    stats.refusedConnections,
  );
  counter(
    "hypercore_proxy_evicted_connections_total",
    "Connections of the largest client or workload that were closed to make room for others",
    stats.evictedConnections,
  );
  counter(
    "hypercore_proxy_unrecognized_connections_total",
    "Client connections with another protocol than the port's",
    stats.unrecognizedConnections,
  );
  counter(
    "hypercore_proxy_cut_connections_total",
    "TLS connections whose peer did not complete the close in time",
    stats.cutConnections,
  );
  counter(
    "hypercore_proxy_faults_total",
    "Connections ended by an unexpected exception in the proxy",
    stats.faults,
  );
  counter("hypercore_proxy_hops_sent_total", "Requests sent to other nodes' proxies", stats.hops.sent);
  counter(
    "hypercore_proxy_hops_received_total",
    "Requests received from other nodes' proxies",
    stats.hops.received,
  );
  counter(
    "hypercore_proxy_hops_refused_total",
    "Connections to the hop port without a valid proof of membership, or beyond the limits",
    stats.hops.refused,
  );
  metric("hypercore_proxy_open_relays", "gauge", "Relayed TCP connections open");
  lines.push(`hypercore_proxy_open_relays ${stats.relays.open}`);
  counter(
    "hypercore_proxy_relays_refused_total",
    "Relayed TCP connections closed at the limit",
    stats.relays.refused,
  );
  counter(
    "hypercore_proxy_relays_failed_total",
    "Failed attempts to connect a relayed TCP connection to a workload",
    stats.relays.failed,
  );
  metric(
    "hypercore_proxy_request_duration_seconds",
    "histogram",
    "Time from the request head to the end of the response, seconds",
  );
  const { bounds, counts, count, sumSeconds } = stats.duration;
  bounds.forEach((bound, i) => {
    lines.push(`hypercore_proxy_request_duration_seconds_bucket{le="${bound}"} ${counts[i] ?? 0}`);
  });
  lines.push(`hypercore_proxy_request_duration_seconds_bucket{le="+Inf"} ${count}`);
  lines.push(`hypercore_proxy_request_duration_seconds_sum ${sumSeconds}`);
  lines.push(`hypercore_proxy_request_duration_seconds_count ${count}`);
  return `${lines.join("\n")}\n`;
}
