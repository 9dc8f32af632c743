import type { ContainerEngine } from "../../../runtime/engine.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { isOneOf } from "../../../runtime/lib/one_of.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { addCounts, MAX_SERVICES, noRequests, OTHER_SERVICES, type Proxy } from "../../proxy/mod.ts";
import { owningApplication } from "../../spec/replica_name.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Workload, WorkloadEvent } from "../../workloads/workload.ts";
import { serviceText, type ServiceTotals } from "./service_text.ts";
import { poolOfMember } from "../../spec/pool_members.ts";

/** Interval at which the totals are updated without a scrape, and removed services are dropped, in milliseconds. */
export const SWEEP_MS = 60_000;
/** Delay before the stream of workload events is reopened, in milliseconds. */
const RETRY_MS = 1_000;

export interface ServiceMetricsOptions {
  manager: Pick<WorkloadManager, "list" | "find" | "watch">;
  engine: Pick<ContainerEngine, "usage" | "metrics">;
  proxy: Pick<Proxy, "takeServiceRequests">;
  core: Pick<ClusterCore, "list" | "reads">;
  log: Log;
}

/** What has been counted of a workload on this node. */
interface Counted {
  service: string;
  /** Process of the latest run. Each run's CPU time starts at zero. */
  pid?: number;
  /** Absent until the first measurement of a run that began before this agent, which is not counted. */
  cpuUs?: number;
  restarts: number;
}

/**
 * This node's share of each service's CPU time, memory, restarts and requests. The totals belong to the
 * service and only grow, whichever replicas come and go. A service is identified as `APPLICATION/SERVICE`.
 */
export class ServiceMetrics implements AsyncDisposable {
  readonly #options: ServiceMetricsOptions;
  readonly #totals = new Map<string, ServiceTotals>();
  readonly #workloads = new Map<string, Counted>();
  /** Services that have been counted or seen in the cluster since the last sweep. */
  #seen = new Set<string>();
  readonly #closing = new AbortController();
  #watching?: Promise<void>;
  #updating?: Promise<void>;

  constructor(options: ServiceMetricsOptions) {
    this.#options = options;
  }

  start(): void {
    const { manager, log } = this.#options;
    for (const workload of manager.list()) this.#follow(workload).cpuUs = undefined;
    this.#watching = this.#watch();
    repeat(() => this.#update().then(() => this.#sweep()), {
      pauseMs: SWEEP_MS,
      onError: onFailure(log).warn("cannot update the metrics of the services"),
      signal: this.#closing.signal,
    });
  }

  /** Returns the current metrics in Prometheus text format. */
  async text(): Promise<string> {
    await this.#update();
    return serviceText(this.#totals);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await this.#watching;
  }

  /** Concurrent calls share a measurement. */
  #update(): Promise<void> {
    return this.#updating ??= Promise.all([this.#measure(), this.#takeRequests()])
      .then(() => {}).finally(() => this.#updating = undefined);
  }

  async #measure(): Promise<void> {
    const { manager, engine } = this.#options;
    const running = manager.list().flatMap((workload) => {
      const counted = this.#follow(workload);
      const { pid } = counted;
      return workload.phase === "running" && pid !== undefined ? [{ id: workload.id, pid, counted }] : [];
    });
    const usages = await engine.usage(running);
    for (const totals of this.#totals.values()) totals.memoryBytes = 0;
    for (const { id, pid, counted } of running) {
      const usage = usages.get(id);
      if (usage === undefined) continue;
      this.#countCpu(counted, { pid, cpuUs: usage.cpuUs });
      this.#totalsOf(counted.service).memoryBytes += usage.memoryBytes;
    }
  }

  async #takeRequests(): Promise<void> {
    const { proxy, core } = this.#options;
    for (const { id, ...counts } of await proxy.takeServiceRequests()) {
      const request = id.includes("/") ? undefined : core.reads.instances(id)[0]?.workload.sourceRequest;
      const service = request ? serviceOf(id, request) : this.#workloads.get(id)?.service ?? id;
      // A bare id remains if the workload has been removed since the request.
      if (service.includes("/")) addCounts(this.#totalsOf(service).requests ??= noRequests(), counts);
    }
  }

  /** Follows the workloads' events, to count the CPU time between the last measurement and the end of a run. */
  async #watch(): Promise<void> {
    const { manager, log } = this.#options;
    const { signal } = this.#closing;
    while (!signal.aborted) {
      try {
        for await (const event of manager.watch(signal)) await this.#heard(event);
        return;
      } catch (error) {
        log.warn("the metrics of the services fell behind the workload events", { reason: reasonOf(error) });
        await sleep(RETRY_MS, signal).catch(() => {}); // An abort ends the loop.
      }
    }
  }

  async #heard({ id, type }: WorkloadEvent): Promise<void> {
    const { manager, engine, log } = this.#options;
    const workload = manager.find(id);
    const counted = workload ? this.#follow(workload) : this.#workloads.get(id);
    if (counted === undefined || !isOneOf(type, ["exited", "sleeping", "stopped"])) return;
    if (workload === undefined) this.#workloads.delete(id);
    try {
      this.#countCpu(counted, await engine.metrics(id, { signal: this.#closing.signal }));
    } catch (error) {
      log.debug("cannot read the final CPU time of a workload", { id, reason: reasonOf(error) });
    }
  }

  /** Notes a workload's current run, and counts its new restarts. */
  #follow({ id, spec, phase, container, record: { restarts } }: Workload): Counted {
    const counted = this.#workloads.getOrInsertComputed(
      id,
      () => ({ service: serviceOf(id, spec), restarts }),
    );
    // A suspended microVM keeps its process and its CPU time.
    const hasProcess = phase === "running" || container?.status === "suspended";
    if (hasProcess && container !== undefined && container.pid !== counted.pid) {
      counted.pid = container.pid;
      counted.cpuUs = 0;
    }
    this.#totalsOf(counted.service).restarts += Math.max(0, restarts - counted.restarts);
    counted.restarts = restarts;
    return counted;
  }

  #countCpu(counted: Counted, { pid, cpuUs }: { pid: number; cpuUs: number }): void {
    const beforeUs = counted.cpuUs ?? cpuUs;
    if (pid !== counted.pid || cpuUs < beforeUs) return;
    this.#totalsOf(counted.service).cpuUs += cpuUs - beforeUs;
    counted.cpuUs = cpuUs;
  }

  #totalsOf(service: string): ServiceTotals {
    const isListed = this.#totals.has(service) || this.#totals.size < MAX_SERVICES;
    const key = isListed ? service : OTHER_SERVICES;
    const totals = this.#totals.getOrInsert(key, { cpuUs: 0, memoryBytes: 0, restarts: 0 });
    this.#seen.add(key);
    return totals;
  }

  /** Drops the services that have had no workload in the cluster and no request for a whole interval. */
  #sweep(): void {
    const { manager, core } = this.#options;
    const existing = new Set(
      core.list().map(({ workload }) => serviceOf(workload.id, workload.sourceRequest ?? {})),
    );
    for (const service of this.#totals.keys()) {
      if (!existing.has(service) && !this.#seen.has(service)) this.#totals.delete(service);
    }
    this.#seen = existing;
    for (const id of this.#workloads.keys()) if (manager.find(id) === undefined) this.#workloads.delete(id);
  }
}

/**
 * Returns the service for which a workload is counted. A standalone workload is its own application and
 * service. The jobs of an application share one service, because each job has a new name.
 */
function serviceOf(
  id: string,
  request: Parameters<typeof owningApplication>[0] & { name?: string; replica?: { service: string } },
): string {
  const application = owningApplication(request);
  if (application !== undefined) return `${application}/${request.replica?.service ?? "(jobs)"}`;
  const name = poolOfMember(request.name ?? "") ?? (request.name || id);
  return `${name}/${name}`;
}
