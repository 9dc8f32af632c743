import type { HopRefusal } from "../http_error.ts";
import type { SleepingWorkloads, WorkloadActivity } from "../types.ts";
import type { WorkerHandle } from "../workers/handle.ts";

/**
 * Implements {@linkcode SleepingWorkloads} on the main thread: forwards each change to all workers, and sums
 * the workers' usage counters.
 */
export class SleepingInWorkers implements SleepingWorkloads {
  /** Callbacks for requests to sleeping workloads, by address. */
  readonly #sleeping = new Map<string, () => void>();

  /** `workers` returns the proxy's worker threads that have started. */
  constructor(private readonly workers: () => WorkerHandle[]) {}

  async use(address: string): Promise<WorkloadActivity> {
    return sum(await Promise.all(this.workers().map(({ remote }) => remote.use(address))));
  }

  async hold(address: string, onRequest: () => void): Promise<WorkloadActivity> {
    this.#sleeping.set(address, onRequest);
    return sum(await Promise.all(this.workers().map(({ remote }) => remote.hold(address))));
  }

  async release(address: string, to = address): Promise<void> {
    this.#sleeping.delete(address);
    await Promise.all(this.workers().map(({ remote }) => remote.release(address, to)));
  }

  async refuse(address: string, reason?: string, hop?: HopRefusal): Promise<void> {
    await Promise.all(this.workers().map(({ remote }) => remote.refuse(address, reason, hop)));
  }

  /** Called when a worker has received a request for a sleeping workload. */
  requested(address: string): void {
    this.#sleeping.get(address)?.();
  }

  /** Tells a new proxy worker to hold the requests for all workloads that are currently sleeping. */
  async restore({ remote }: WorkerHandle): Promise<void> {
    await Promise.all(Array.from(this.#sleeping.keys(), (address) => remote.hold(address)));
  }
}

/**
 * Sums a workload's activity over all workers. If the activity is unknown, because a worker has crashed or
 * none has started, the workload does not count as idle.
 */
function sum(activities: (WorkloadActivity | undefined)[]): WorkloadActivity {
  const total = { inUse: 0, idleMs: activities.length === 0 ? 0 : Infinity };
  for (const activity of activities) {
    total.inUse += activity?.inUse ?? 0;
    total.idleMs = Math.min(total.idleMs, activity?.idleMs ?? 0);
  }
  return total;
}
