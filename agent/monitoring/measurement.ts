import type { MessageInitShape } from "@bufbuild/protobuf";
import type { NodeMetricsSchema, WorkloadMetricsSchema } from "../../proto/gen/hypercore/v1/dashboard_pb.ts";
import type { ContainerUsage } from "../../runtime/engine.ts";
import { percentileMs, type WorkloadRequests } from "../proxy/mod.ts";

/** Load counters of a node and its workloads at one point in time. */
export interface Measurement {
  /** Time of the measurement on a monotonic clock, milliseconds. */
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
    busyCpus: Math.max(0, busyMs - before.machine.busyMs) / 1000 / seconds,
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
