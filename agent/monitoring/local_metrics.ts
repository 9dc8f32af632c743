import type { ServiceImpl } from "@connectrpc/connect";
import type { MetricsService } from "../../proto/gen/hypercore/v1/dashboard_pb.ts";
import type { ContainerEngine } from "../../runtime/engine.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import type { Proxy, WorkloadRequests } from "../proxy/mod.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import { MetricsHistory } from "./metrics_history.ts";
import { type MeasuredMetrics, type Measurement, metricsBetween } from "./measurement.ts";

const MINUTE_MS = 60_000;
/** Interval between measurements while dashboards are open, milliseconds. */
export const LIVE_MS = 5_000;
/** Length of a clock tick, the unit of CPU times in /proc/stat, milliseconds. */
const TICK_MS = 10;

/** Dependencies of {@linkcode LocalMetrics}. */
export interface LocalMetricsParts {
  nodeId: string;
  manager: Pick<WorkloadManager, "list">;
  engine: Pick<ContainerEngine, "usage">;
  proxy: Pick<Proxy, "requests">;
  core: Pick<ClusterCore, "nodes">;
  log: Log;
}

/**
 * Measures the load of this node and its workloads: once per minute for the history, and at shorter intervals while dashboards are
 * open. All dashboards share these measurements.
 */
export class LocalMetrics implements Disposable {
  readonly #parts: LocalMetricsParts;
  readonly #history = new MetricsHistory();
  readonly #timer: ReturnType<typeof setInterval>;
  /** Latest history measurement, taken once per minute. */
  #minuteStart: Measurement | undefined;
  /** Time of the latest history measurement, in minutes since the epoch. */
  #minute = 0;
  /** Latest measurement for dashboards, and the average load since the previous one. */
  #live: { measurement: Measurement; metrics: MeasuredMetrics } | undefined;
  #measuring: Promise<MeasuredMetrics> | undefined;

  constructor(parts: LocalMetricsParts) {
    this.#parts = parts;
    this.#timer = setInterval(() => {
      this.#record().catch((error) => {
        parts.log.warn("cannot measure the workloads", { reason: reasonOf(error) });
      });
    }, MINUTE_MS);
  }

  /** Service from which other nodes fetch the load of this node and its workloads. */
  readonly service: ServiceImpl<typeof MetricsService> = {
    read: () => this.read(),
    readHistory: ({ ids }) => ({ series: this.readHistory(ids) }),
  };

  /**
   * Returns the average load since the previous measurement, and the nodes that this node cannot reach. Concurrent calls share a
   * measurement.
   */
  async read(): Promise<MeasuredMetrics> {
    const { core, nodeId } = this.#parts;
    this.#measuring ??= this.#measureLive().finally(() => this.#measuring = undefined);
    const unreachable = core.nodes().filter(({ kind, life }) => {
      return kind === "hypercore" && (life === "failed" || life === "stale");
    }).map(({ id }) => id);
    return { ...await this.#measuring, nodeId, unreachable };
  }

  /** Returns the load per minute over the last hour for workloads and this node, selected by id. Omits unknown ids. */
  readHistory(ids: readonly string[]) {
    return ids.flatMap((id) => {
      const series = this.#history.read(id, this.#minute);
      return series === undefined ? [] : [{ id, ...series }];
    });
  }

  [Symbol.dispose](): void {
    clearInterval(this.#timer);
  }

  async #measureLive(): Promise<MeasuredMetrics> {
    const live = this.#live;
    if (live !== undefined && performance.now() - live.measurement.atMs < LIVE_MS / 2) return live.metrics;
    const before = live?.measurement ?? this.#minuteStart;
    const measurement = await this.#measure();
    const metrics = metricsBetween(before ?? measurement, measurement);
    this.#live = { measurement, metrics };
    return metrics;
  }

  async #record(): Promise<void> {
    const minute = this.#minute = Math.floor(Date.now() / MINUTE_MS);
    const before = this.#minuteStart;
    const now = this.#minuteStart = await this.#measure();
    // Discards a live measurement that is older than a minute, because no dashboard is open. The next live metrics are then
    // averages since this history measurement.
    if (this.#live !== undefined && now.atMs - this.#live.measurement.atMs > MINUTE_MS) {
      this.#live = undefined;
    }
    if (before === undefined) return;
    const { busyCpus = 0, workloads } = metricsBetween(before, now);
    this.#history.add(this.#parts.nodeId, minute, {
      cpus: busyCpus,
      memoryMib: now.machine.usedMemoryBytes / 2 ** 20,
      requests: workloads.reduce((sum, { requests }) => sum + requests, 0),
      errors: workloads.reduce((sum, { errors }) => sum + errors, 0),
      p95Ms: 0,
    });
    for (const { id, memoryBytes, ...metrics } of workloads) {
      this.#history.add(id, minute, { ...metrics, memoryMib: Number(memoryBytes) / 2 ** 20 });
    }
    this.#history.prune(minute);
  }

  async #measure(): Promise<Measurement> {
    const { manager, engine, proxy } = this.#parts;
    const running = manager.list().flatMap(({ id, phase, container }) =>
      phase === "running" && container !== undefined ? [{ id, pid: container.pid }] : []
    );
    const atMs = performance.now();
    const [usage, requests] = await Promise.all([engine.usage(running), proxy.requests()]);
    return { atMs, machine: measureMachine(), usage, requests: sumById(requests) };
  }
}

/** Sums the counters of all proxy threads by workload. */
function sumById(all: readonly WorkloadRequests[]): Measurement["requests"] {
  const sums = new Map<string, Omit<WorkloadRequests, "id">>();
  for (const { id, count, errors, durations } of all) {
    const sum = sums.get(id);
    sums.set(id, {
      count: count + (sum?.count ?? 0),
      errors: errors + (sum?.errors ?? 0),
      durations: sum === undefined ? durations : durations.map((each, i) => each + sum.durations[i]),
    });
  }
  return sums;
}

function measureMachine(): Measurement["machine"] {
  const [user, nice, system, , , irq, softirq, steal] = Deno.readTextFileSync("/proc/stat")
    .split("\n", 1)[0].trim().split(/ +/).slice(1).map(Number);
  const { total, available } = Deno.systemMemoryInfo();
  return {
    cpus: navigator.hardwareConcurrency,
    busyMs: (user + nice + system + irq + softirq + steal) * TICK_MS,
    memoryBytes: total,
    usedMemoryBytes: total - available,
  };
}
