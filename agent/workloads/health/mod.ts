import type { ContainerInfo } from "../../../runtime/engine.ts";
import { Semaphore, Slots } from "../../../runtime/lib/locks.ts";
import { MAX_CHECK_SHELLS, MAX_CONCURRENT_CHECKS } from "../../spec/limits.ts";
import type { Workload } from "../workload.ts";
import { healthCheck } from "../../spec/health_check.ts";
import { HealthWatch, type HealthWatchOptions } from "./health_watch.ts";

/** Options of {@linkcode HealthChecks}. */
export interface HealthChecksOptions extends Omit<HealthWatchOptions, "places" | "shells"> {
  /** Returns the current time, milliseconds since the epoch. */
  nowMs: () => number;
  /** Called when a workload has run for the time of its probation. */
  onProven: (workload: Workload) => void;
}

/** Runs the health checks of all workloads of this node. */
export class HealthChecks implements AsyncDisposable {
  readonly #parts: HealthChecksOptions & HealthWatchOptions;
  readonly #watches = new Map<string, HealthWatch>();
  /** Runs of workloads that are on probation, by workload id. */
  readonly #probations = new Map<string, { workload: Workload; container: ContainerInfo; cancel(): void }>();
  /** Pending disposals of health watches. */
  readonly #ending = new Set<Promise<void>>();

  constructor(options: HealthChecksOptions) {
    this.#parts = {
      ...options,
      places: new Semaphore(MAX_CONCURRENT_CHECKS),
      shells: new Slots("shells for health checks", MAX_CHECK_SHELLS),
    };
  }

  /**
   * Starts, restarts or stops the health checks of a workload according to its phase and container. Must be called whenever one of
   * them changes.
   */
  follow(workload: Workload): void {
    const { id, phase, container, spec, record } = workload;
    // A workload that sleeps has worked until then, and its next request must not wait.
    if (phase === "sleeping") workload.probationMs = 0;
    const watch = this.#watches.get(id) ?? (workload.probationMs > 0 ? this.#probations.get(id) : undefined);
    const isRunning = phase === "running" && container !== undefined;
    if (isRunning && watch?.workload === workload && watch.container === container) return;
    this.end(workload);
    if (!isRunning) return;
    const check = healthCheck(spec.health, container.healthcheck);
    if (check === undefined) return this.#beginProbation(workload, container);
    const status = record.health ?? "starting";
    workload.health = { status, reason: "" };
    const ageMs = this.#parts.nowMs() - record.startedAtMs;
    this.#watches.set(id, new HealthWatch(workload, container, { ...this.#parts, check, status, ageMs }));
  }

  #beginProbation(workload: Workload, container: ContainerInfo): void {
    if (workload.probationMs === 0) return;
    const { setTimer, onProven } = this.#parts;
    workload.health = { status: "starting", reason: "" };
    const cancel = setTimer(() => onProven(workload), workload.probationMs);
    this.#probations.set(workload.id, { workload, container, cancel });
  }

  /** Suspends the checks of a workload. Resolves once a check in progress has ended. Disposing of the result resumes the checks. */
  async hold(id: string): Promise<Disposable> {
    return await this.#watches.get(id)?.hold() ?? { [Symbol.dispose]() {} };
  }

  end(workload: Workload): void {
    workload.health = undefined;
    const probation = this.#probations.get(workload.id);
    if (probation?.workload === workload) {
      probation.cancel();
      this.#probations.delete(workload.id);
    }
    const watch = this.#watches.get(workload.id);
    if (watch?.workload !== workload) return;
    this.#watches.delete(workload.id);
    const ending = watch[Symbol.asyncDispose]().catch(() => {}).finally(() => this.#ending.delete(ending));
    this.#ending.add(ending);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const { workload } of [...this.#watches.values(), ...this.#probations.values()]) this.end(workload);
    await Promise.all(this.#ending);
  }
}
