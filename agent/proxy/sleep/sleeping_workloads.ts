import type { SleepingWorkloads, WorkloadActivity } from "../types.ts";
import type { WorkerHandle } from "../workers/handle.ts";
import type { SleepChange } from "../workers/messages.ts";

/** Implements {@linkcode SleepingWorkloads} on the main thread: forwards each change to all workers, and sums their usage counters. */
export class SleepingInWorkers implements SleepingWorkloads {
  /** Callbacks for requests to sleeping workloads, by address. */
  readonly #sleeping = new Map<string, () => void>();

  /** `workers` returns the workers that have started. */
  constructor(private readonly workers: () => Pick<WorkerHandle, "changeSleep">[]) {}

  use(address: string): Promise<WorkloadActivity> {
    return this.#change(address);
  }

  hold(address: string, onRequest: () => void): Promise<WorkloadActivity> {
    this.#sleeping.set(address, onRequest);
    return this.#change(address, { kind: "hold" });
  }

  async release(address: string, to = address): Promise<void> {
    this.#sleeping.delete(address);
    await this.#change(address, { kind: "release", to });
  }

  async refuse(address: string, reason: string): Promise<void> {
    await this.#change(address, { kind: "refuse", reason });
  }

  /** Called when a worker has received a request for a sleeping workload. */
  requested(address: string): void {
    this.#sleeping.get(address)?.();
  }

  /** Sends the addresses of all sleeping workloads to a new worker. */
  async restore(worker: Pick<WorkerHandle, "changeSleep">): Promise<void> {
    await Promise.all(
      Array.from(
        this.#sleeping.keys(),
        (address) => worker.changeSleep({ address, change: { kind: "hold" } }),
      ),
    );
  }

  async #change(address: string, change?: SleepChange): Promise<WorkloadActivity> {
    const uses = await Promise.all(this.workers().map((worker) => worker.changeSleep({ address, change })));
    // If no worker has started, the workload's activity is unknown. Its idle time is then 0, so that it stays awake.
    const total: WorkloadActivity = { inUse: 0, idleMs: uses.length === 0 ? 0 : Infinity };
    for (const use of uses) {
      total.inUse += use?.inUse ?? 0;
      total.idleMs = Math.min(total.idleMs, use?.idleMs ?? 0);
    }
    return total;
  }
}
