import type { MessageInitShape } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import type {
  MetricsService,
  NodeMetricsSchema,
  WorkloadMetricsSchema,
} from "../../../proto/gen/hypercore/v1/dashboard_pb.ts";
import type { ContainerEngine, ContainerUsage } from "../../../runtime/engine.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { type Loop, repeat } from "../../../runtime/lib/repeat.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { percentileMs, type Proxy, sumByWorkload, type WorkloadRequests } from "../../proxy/mod.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";

const MINUTE_MS = 60_000;
/** Interval between measurements while dashboards are open, in milliseconds. */
export const LIVE_MS = 5_000;
/** Length of a clock tick, the unit of CPU times in /proc/stat, in milliseconds. */
const TICK_MS = 10;

export interface LocalMetricsOptions {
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
  readonly #options: LocalMetricsOptions;
  readonly #history = new MetricsHistory();
  readonly #recording: Loop;
  /** The latest of the measurements that are taken once per minute for the metrics history. */
  #minuteStart: Measurement | undefined;
  /** Time of the latest history measurement, in minutes since the epoch. */
  #minute = 0;
  /** Latest measurement for dashboards, and the average load since the previous one. */
  #live: { measurement: Measurement; metrics: MeasuredMetrics } | undefined;
  #measuring: Promise<MeasuredMetrics> | undefined;

  constructor(options: LocalMetricsOptions) {
    this.#options = options;
    const onError = onFailure(options.log).warn("cannot measure the workloads");
    this.#recording = repeat(() => this.#record(), { everyMs: MINUTE_MS, onError });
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
    const { core, nodeId } = this.#options;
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
    this.#recording[Symbol.dispose]();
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
    // Drop the last measurement that was made for a dashboard if it is over a minute old, which means that no
    // dashboard is open. Otherwise the first values in a newly opened dashboard would be averaged over the
    // whole time since then.
    if (this.#live !== undefined && now.atMs - this.#live.measurement.atMs > MINUTE_MS) {
      this.#live = undefined;
    }
    if (before === undefined) return;
    const { busyCpus = 0, workloads } = metricsBetween(before, now);
    this.#history.add(this.#options.nodeId, minute, {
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
    const { manager, engine, proxy } = this.#options;
    const running = manager.list().flatMap(({ id, phase, container }) =>
      phase === "running" && container !== undefined ? [{ id, pid: container.pid }] : []
    );
    const atMs = performance.now();
    const machine = measureMachine();
    const [usage, requests] = await Promise.all([engine.usage(running), proxy.requests()]);
    return { atMs, machine, usage, requests: sumByWorkload(requests) };
  }
}

function measureMachine(): Measurement["machine"] {
  // The sum is over all CPUs of the machine, also those that the agent may not use.
  const [sum, ...cpus] = Deno.readTextFileSync("/proc/stat").match(/^cpu.*/gm)!;
  const [user, nice, system, , , irq, softirq, steal] = sum.trim().split(/ +/).slice(1).map(Number);
  const { total, available } = Deno.systemMemoryInfo();
  return {
    cpus: cpus.length,
    busyMs: (user + nice + system + irq + softirq + steal) * TICK_MS,
    memoryBytes: total,
    usedMemoryBytes: total - available,
  };
}

/** Load counters of a node and its workloads at one point in time. */
export interface Measurement {
  /** Time of the measurement on a monotonic clock, in milliseconds. */
  atMs: number;
  machine: { cpus: number; busyMs: number; memoryBytes: number; usedMemoryBytes: number };
  /** CPU time and memory usage by workload id. */
  usage: ReadonlyMap<string, Pick<ContainerUsage, "clockUs" | "cpuUs" | "memoryBytes">>;
  requests: ReadonlyMap<string, Omit<WorkloadRequests, "id">>;
}

/** Average load of a node and its workloads between two measurements. */
export type MeasuredMetrics =
  & Omit<MessageInitShape<typeof NodeMetricsSchema>, "$typeName" | "$unknown" | "workloads">
  & { workloads: MeasuredWorkload[] };
type MeasuredWorkload =
  & { id: string }
  & Required<Omit<MessageInitShape<typeof WorkloadMetricsSchema>, "$typeName" | "$unknown">>;

/** Returns the average load between two measurements. */
export function metricsBetween(before: Measurement, now: Measurement): MeasuredMetrics {
  const seconds = Math.max(1, now.atMs - before.atMs) / 1000;
  const { cpus, busyMs, memoryBytes, usedMemoryBytes } = now.machine;
  const ids = new Set([...now.usage.keys(), ...now.requests.keys()]);
  return {
    cpus,
    // The kernel counts in whole ticks, which can add up to more than a short interval.
    busyCpus: Math.min(cpus, Math.max(0, busyMs - before.machine.busyMs) / 1000 / seconds),
    memoryBytes: BigInt(memoryBytes),
    usedMemoryBytes: BigInt(usedMemoryBytes),
    workloads: Array.from(ids, (id) => ({
      id,
      cpus: cpusBetween(before.usage.get(id), now.usage.get(id)),
      memoryBytes: BigInt(now.usage.get(id)?.memoryBytes ?? 0),
      ...requestsBetween(before.requests.get(id), now.requests.get(id), seconds),
    })).filter(({ id, requests }) => now.usage.has(id) || requests > 0),
  };
}

/**
 * Returns a container's average CPU usage between two measurements, in CPUs. A restart resets the CPU time to zero, so CPU time
 * from before the restart is not counted.
 */
function cpusBetween(
  before: Pick<ContainerUsage, "clockUs" | "cpuUs"> | undefined,
  now: Pick<ContainerUsage, "clockUs" | "cpuUs"> | undefined,
): number {
  if (before === undefined || now === undefined || now.clockUs <= before.clockUs) return 0;
  const usedUs = now.cpuUs - (before.cpuUs <= now.cpuUs ? before.cpuUs : 0);
  return usedUs / (now.clockUs - before.clockUs);
}

function requestsBetween(
  before: Omit<WorkloadRequests, "id"> | undefined,
  now: Omit<WorkloadRequests, "id"> | undefined,
  seconds: number,
) {
  // A proxy thread restarts its counters at zero after a crash, so a difference can be negative.
  const durations = now === undefined
    ? []
    : now.durations.map((count, i) => Math.max(0, count - (before?.durations[i] ?? 0)));
  return {
    requests: Math.max(0, (now?.count ?? 0) - (before?.count ?? 0)) / seconds,
    errors: Math.max(0, (now?.errors ?? 0) - (before?.errors ?? 0)) / seconds,
    p50Ms: percentileMs(durations, 0.5),
    p95Ms: percentileMs(durations, 0.95),
    p99Ms: percentileMs(durations, 0.99),
  };
}

/** Length of the load history of workloads and nodes, in minutes. */
export const HISTORY_MINUTES = 60;
/**
 * Maximum number of workloads and nodes with a load history. If there are more, the least recently measured
 * is evicted.
 */
export const MAX_SERIES = 8_192;

/**
 * Load of a workload or node: CPU and memory usage, requests and errors per second, and the 95th percentile of the response times.
 */
export interface Load {
  cpus: number;
  memoryMib: number;
  requests: number;
  errors: number;
  p95Ms: number;
}

const FIELDS = ["cpus", "memoryMib", "requests", "errors", "p95Ms"] as const;

interface Series {
  /**
   * One ring buffer of {@linkcode HISTORY_MINUTES} values per field, concatenated. The value of minute `m` since the epoch is at
   * index `m % HISTORY_MINUTES` of its buffer.
   */
  values: Float32Array;
  /** Time of the last measurement, in minutes since the epoch. */
  lastMinute: number;
}

/** Load of each workload and node in the last hour, stored in ring buffers of fixed size. */
export class MetricsHistory {
  readonly #series = new Map<string, Series>();

  add(id: string, minute: number, metrics: Load): void {
    const known = this.#series.get(id);
    // Start a new series of measurements if the clock was set back to before the last one.
    const series = known !== undefined && known.lastMinute <= minute ? known : {
      values: new Float32Array(HISTORY_MINUTES * FIELDS.length),
      lastMinute: minute - 1,
    };
    for (let each = Math.max(series.lastMinute, minute - HISTORY_MINUTES) + 1; each <= minute; each++) {
      FIELDS.forEach((field, row) => {
        series.values[row * HISTORY_MINUTES + each % HISTORY_MINUTES] = each === minute ? metrics[field] : 0;
      });
    }
    series.lastMinute = minute;
    // Reinsertion keeps the map ordered by the time of the last measurement.
    this.#series.delete(id);
    this.#series.set(id, series);
    if (this.#series.size > MAX_SERIES) this.#series.delete(this.#series.keys().next().value!);
  }

  /** Removes workloads and nodes without a measurement in the hour before `minute`. */
  prune(minute: number): void {
    for (const [id, { lastMinute }] of this.#series) {
      if (lastMinute > minute - HISTORY_MINUTES) return;
      this.#series.delete(id);
    }
  }

  /**
   * Returns the values of each field for the hour up to `minute`, oldest first, with 0 for minutes without a measurement. Returns
   * undefined for an unknown id.
   */
  read(id: string, minute: number): Record<keyof Load, number[]> | undefined {
    const series = this.#series.get(id);
    if (series === undefined) return undefined;
    const rows = FIELDS.map((field, row) => {
      const values = Array.from({ length: HISTORY_MINUTES }, (_, age) => {
        const each = minute - HISTORY_MINUTES + 1 + age;
        const isKnown = each <= series.lastMinute && each > series.lastMinute - HISTORY_MINUTES;
        return isKnown ? series.values[row * HISTORY_MINUTES + each % HISTORY_MINUTES] : 0;
      });
      return [field, values];
    });
    return Object.fromEntries(rows);
  }
}
