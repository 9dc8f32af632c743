import { create, fromBinary } from "@bufbuild/protobuf";
import { type Any, timestampMs } from "@bufbuild/protobuf/wkt";
import * as v1 from "../../proto/gen/containerd/cgroups/v1/metrics_pb.ts";
import * as v2 from "../../proto/gen/containerd/cgroups/v2/metrics_pb.ts";
import { ProcessSchema, Status } from "../../proto/gen/containerd/v1/types/task_pb.ts";
import { hasPlainTasks } from "../catalog/plans.ts";
import { ignoreNotFound } from "../containerd/errors.ts";
import type { ContainerMetrics, MetricsOptions } from "../engine.ts";
import { cannot } from "../lib/errors.ts";
import { CgroupMetrics, type CgroupUsage } from "./cgroup_metrics.ts";
import { type EndedTask, type EngineContext, findTask } from "./context.ts";
import { processAgeMs } from "../kernel/processes.ts";

/** Maximum number of containers whose last metrics are kept; beyond it, the oldest metrics are evicted. */
export const MAX_LAST_METRICS = 4_096;
/**
 * Timeout for reading a container's metrics, in milliseconds, so that an unresponsive shim does not block the
 * caller.
 */
export const METRICS_TIMEOUT_MS = 5_000;

/**
 * Reads the resource usage of tasks from their cgroups or from containerd, and keeps the last values of tasks
 * that have exited.
 */
export class TaskMetrics {
  readonly #context: Pick<EngineContext, "client" | "log">;
  readonly #cgroups: CgroupMetrics;
  readonly #last = new Map<string, ContainerMetrics>();
  /** The values in `#last` that no later task of their container has outdated. */
  readonly #final = new WeakSet<ContainerMetrics>();

  constructor(context: Pick<EngineContext, "client" | "log">, options: { cgroupRoot?: string } = {}) {
    this.#context = context;
    this.#cgroups = new CgroupMetrics({ namespace: context.client.namespace, root: options.cgroupRoot });
  }

  /** Returns the current metrics of a container's task, or the last known ones. Throws `not-found` if there are none. */
  async read(id: string, options: MetricsOptions = {}): Promise<ContainerMetrics> {
    const counted = this.#readCgroup(id, options);
    if (counted !== undefined) return counted;
    const known = this.#last.get(id);
    if (known !== undefined && this.#final.has(known)) return known;
    const fresh = await this.#readFresh(id, options).catch((error) => {
      // If reading fails, return the container's last known metrics. Shims return various errors between the
      // exit of a process and the removal of its cgroup.
      const last = this.#last.get(id);
      if (last === undefined || options.signal?.aborted) throw error;
      return last;
    });
    const metrics = fresh ?? this.#last.get(id);
    if (metrics !== undefined) return metrics;
    throw cannot(`measure container "${id}"`, "not-found", "it is not running");
  }

  /**
   * Saves the final metrics of a task that is about to be deleted. If they cannot be read, keeps the last
   * known metrics and logs the error.
   */
  async keepLast(id: string, { pid, exitCode, runtime }: EndedTask): Promise<void> {
    const known = this.#last.get(id);
    if (known?.isLast && known.pid === pid) return void this.#final.add(known);
    const usage = exitCode === undefined ? undefined : this.#usageOf(id, runtime);
    try {
      if (usage === undefined) await this.#readFresh(id);
      else this.#remember(id, { ...usage, atMs: Date.now(), pid, exitCode, isLast: true });
    } catch (error) {
      this.#context.log.debug("cannot read the final resource usage of a container", {
        id,
        error: String(error),
      });
    }
    const last = this.#last.get(id);
    if (last !== undefined) this.#final.add(this.#remember(id, { ...last, isLast: true }));
  }

  /** Must be called before a container's task starts, so that {@linkcode read} measures that task. */
  expectStart(id: string): void {
    const last = this.#last.get(id);
    if (last !== undefined) this.#final.delete(last);
  }

  #usageOf(id: string, runtime: string | undefined): CgroupUsage | undefined {
    try {
      return hasPlainTasks(runtime) ? this.#cgroups.read(id) : undefined;
    } catch {
      return undefined;
    }
  }

  /**
   * Reads a container's metrics directly from its cgroup, without containerd. Returns undefined if that is
   * impossible or the process has exited.
   */
  #readCgroup(id: string, { pid = 0, runtime }: MetricsOptions): ContainerMetrics | undefined {
    const usage = pid === 0 ? undefined : this.#usageOf(id, runtime);
    if (usage === undefined) return undefined;
    // Check that the process still exists after reading the cgroup. If it does, the container has not been
    // restarted in between, so the metrics belong to this process.
    const ageMs = processAgeMs(pid);
    if (ageMs === undefined) return undefined;
    return this.#remember(id, { ...usage, atMs: Date.now(), pid, ageMs, isLast: false });
  }

  async #readFresh(
    id: string,
    { signal, pid = 0 }: MetricsOptions = {},
  ): Promise<ContainerMetrics | undefined> {
    const { client } = this.#context;
    const options = { signal, timeoutMs: METRICS_TIMEOUT_MS };
    const isRunning = pid > 0 && processAgeMs(pid) !== undefined;
    // The id needs no escaping, because ids contain no characters that are special in containerd's filters.
    const [response, task] = await Promise.all([
      ignoreNotFound(client.tasks.metrics({ filters: [`id==${id}`] }, options)),
      isRunning
        ? create(ProcessSchema, { pid, status: Status.RUNNING })
        : findTask(this.#context, id, signal),
    ]);
    const metric = response?.metrics.find((each) => each.id === id);
    // A task that is created but not started has used no resources yet. Return nothing, so that the caller
    // reports the last metrics of the container's previous task.
    if (task === undefined || task.status === Status.CREATED) return undefined;
    const usage = metric?.data === undefined ? undefined : parseUsage(metric.data);
    const isStopped = task.exitedAt !== undefined && timestampMs(task.exitedAt) > 0;
    if (usage === undefined) return undefined;
    return this.#remember(id, {
      ...usage,
      atMs: metric?.timestamp ? timestampMs(metric.timestamp) : 0,
      pid: task.pid,
      ...(isStopped ? { exitCode: task.exitStatus } : { ageMs: processAgeMs(task.pid) }),
      isLast: isStopped,
    });
  }

  #remember(id: string, metrics: ContainerMetrics): ContainerMetrics {
    this.#last.delete(id);
    this.#last.set(id, metrics);
    if (this.#last.size > MAX_LAST_METRICS) this.#last.delete(this.#last.keys().next().value!);
    return metrics;
  }
}

/** Parses containerd's metrics; undefined for an unknown type. Throws an error for malformed data. */
export function parseUsage(data: Any): CgroupUsage | undefined {
  switch (data.typeUrl.slice(data.typeUrl.lastIndexOf("/") + 1)) {
    case v1.MetricsSchema.typeName:
      return usageV1(fromBinary(v1.MetricsSchema, data.value));
    case v2.MetricsSchema.typeName:
      return usageV2(fromBinary(v2.MetricsSchema, data.value));
    default:
      return undefined;
  }
}

function usageV1({ cpu, memory, blkio, pids, memoryOomControl }: v1.Metrics): CgroupUsage {
  const io = (op: string) =>
    sum((blkio?.ioServiceBytesRecursive ?? []).filter((entry) => entry.op === op).map(({ value }) => value));
  return {
    cpuUs: nanosToMicros(cpu?.usage?.total),
    cpuUserUs: nanosToMicros(cpu?.usage?.user),
    cpuKernelUs: nanosToMicros(cpu?.usage?.kernel),
    memoryBytes: toNumber(memory?.usage?.usage),
    memoryPeakBytes: toNumber(memory?.usage?.max) || undefined,
    ioReadBytes: io("Read"),
    ioWriteBytes: io("Write"),
    pids: toNumber(pids?.current),
    oomKills: toNumber(memoryOomControl?.oomKill),
  };
}

function usageV2({ cpu, memory, io, pids, memoryEvents }: v2.Metrics): CgroupUsage {
  return {
    cpuUs: toNumber(cpu?.usageUsec),
    cpuUserUs: toNumber(cpu?.userUsec),
    cpuKernelUs: toNumber(cpu?.systemUsec),
    memoryBytes: toNumber(memory?.usage),
    memoryPeakBytes: toNumber(memory?.maxUsage) || undefined,
    ioReadBytes: sum((io?.usage ?? []).map(({ rbytes }) => rbytes)),
    ioWriteBytes: sum((io?.usage ?? []).map(({ wbytes }) => wbytes)),
    pids: toNumber(pids?.current),
    oomKills: toNumber(memoryEvents?.oomKill),
  };
}

function nanosToMicros(nanos: bigint | undefined): number {
  return toNumber((nanos ?? 0n) / 1_000n);
}

function sum(values: readonly bigint[]): number {
  return toNumber(values.reduce((total, value) => total + value, 0n));
}

/** Converts a counter to a number. Exact up to 2^53: nine petabytes, or 285 years in microseconds. */
function toNumber(value: bigint | undefined): number {
  const number = Number(value ?? 0n);
  return Math.min(number, Number.MAX_SAFE_INTEGER);
}
