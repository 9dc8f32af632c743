import { Counter, Gauge, Registry } from "prom-client";
import { EventLoopLag } from "../../runtime/deno/event_loop_lag.ts";
import type { Proxy, ProxyStats } from "../proxy/mod.ts";
import { type MetricsPart, NAME_LABELS, polledMetrics } from "../rpc/metrics.ts";
import type { Feature } from "../rpc/mod.ts";

const LAG_QUANTILES = [0.5, 0.99, 1];
/**
 * Matches the declarations of metrics whose documented names or labels break Prometheus's conventions for their
 * types. They are declared as untyped, which queries do not notice, so that `promtool check metrics` accepts them.
 */
const UNTYPED =
  /^(# TYPE (?:hypercore_(?:workload_count|vcpus_total|event_loop_lag_seconds)|ibrl_proof_verification_failures)) \w+$/gm;

/**
 * Prometheus metrics of an agent: those of its process and its proxy, and the registry to which the features add theirs. Each agent
 * has its own registry, so that several agents can run in one process.
 */
export class AgentMetrics implements Disposable {
  readonly registry = new Registry();
  readonly #lag = new EventLoopLag();
  readonly #proxy: Pick<Proxy, "stats">;
  readonly #features: () => readonly Feature[];

  constructor(
    { version, nodeName, proxy, features }: {
      version: string;
      nodeName: string;
      proxy: Pick<Proxy, "requests" | "stats">;
      features: () => readonly Feature[];
    },
  ) {
    const registers = [this.registry];
    const lag = this.#lag;
    const { gauge } = polledMetrics(this.registry);
    this.#proxy = proxy;
    this.#features = features;
    new Gauge({
      name: "hypercore_build_info",
      help: "Version of this agent, Deno and the node's name",
      labelNames: ["version", "node", "deno"],
      registers,
    }).set({ version, node: nodeName, deno: Deno.version.deno }, 1);
    const startedSeconds = (Date.now() - performance.now()) / 1000;
    gauge("process_resident_memory_bytes", "Resident memory of this process", () => Deno.memoryUsage().rss);
    gauge("process_start_time_seconds", "When this process started", () => startedSeconds);
    gauge("process_open_fds", "Open file descriptors", () => [...Deno.readDirSync("/proc/self/fd")].length);
    new Gauge({
      name: "hypercore_event_loop_lag_seconds",
      help: "Delay of the event loop since the last reading",
      labelNames: ["quantile"],
      registers,
      collect() {
        for (const [i, lagMs] of lag.take(LAG_QUANTILES).entries()) {
          this.set({ quantile: `${LAG_QUANTILES[i]}` }, lagMs / 1000);
        }
      },
    });
    addRequestMetrics(this.registry, proxy);
  }

  /** Returns metrics in Prometheus text format. */
  async text(part: MetricsPart): Promise<{ contentType: string; body: string }> {
    const wanted = this.registry.getMetricsAsArray().filter((metric) => {
      const { labelNames = [] } = metric as { labelNames?: string[] };
      return part !== (NAME_LABELS.some((label) => labelNames.includes(label)) ? "unnamed" : "named");
    });
    const parts = await Promise.all([
      ...wanted.map(async ({ name }) => `${await this.registry.getSingleMetricAsString(name)}\n`),
      part === "named" ? "" : this.#proxy.stats().then(proxyText),
      ...part === "unnamed" ? [] : this.#features().map((feature) => feature.metricsText?.() ?? ""),
    ]);
    return { contentType: this.registry.contentType, body: parts.join("").replace(UNTYPED, "$1 untyped") };
  }

  [Symbol.dispose](): void {
    this.#lag[Symbol.dispose]();
    this.registry.clear();
  }
}

/** Registers a counter of the client requests that this node's proxy has answered, by workload. */
export function addRequestMetrics(registry: Registry, proxy: Pick<Proxy, "requests">): void {
  new Counter({
    name: "hypercore_workload_requests_total",
    help: "Requests of clients by workload; those with a status from 500 have failed",
    labelNames: ["workload", "outcome"],
    registers: [registry],
    async collect() {
      const workloads = await proxy.requests();
      this.reset();
      // The list has an entry per proxy thread and workload, so the counts of a workload are summed.
      for (const { id: workload, count, errors } of workloads) {
        this.inc({ workload, outcome: "ok" }, count - errors);
        this.inc({ workload, outcome: "failed" }, errors);
      }
    },
  });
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
  metric(
    "hypercore_proxy_waiting_requests",
    "gauge",
    "Requests that wait for a workload that is temporarily unavailable",
  );
  lines.push(`hypercore_proxy_waiting_requests ${stats.waitingRequests}`);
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
    "Connections of the largest client or workload that were closed to free capacity for others",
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
    "Connections to the proxy's port for other nodes without a valid proof of membership, " +
      "or beyond the limits",
    stats.hops.refused,
  );
  metric(
    "hypercore_proxy_open_relays",
    "gauge",
    "Connections and UDP clients that the proxy relays, without those that the kernel forwards",
  );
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
