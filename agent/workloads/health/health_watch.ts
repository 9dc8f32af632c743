import { AbortScope } from "../../../runtime/lib/async.ts";
import type { ContainerInfo } from "../../../runtime/engine.ts";
import type { Semaphore } from "../../../runtime/lib/locks.ts";
import type { Workload } from "../workload.ts";
import { CommandProbe, type CommandProbeOptions } from "./probes.ts";
import type { HealthCheck } from "../../spec/health_check.ts";
import { httpCheck } from "./http_probe.ts";
import { type CheckResult, HealthSchedule, type HealthScheduleOptions } from "./schedule.ts";

/** Dependencies of {@linkcode HealthWatch}. */
export interface HealthWatchOptions extends Pick<CommandProbeOptions, "engine" | "shells"> {
  /** Limits the concurrent checks of all workloads. */
  places: Semaphore;
  /** Returns the time of a monotonic clock, milliseconds. */
  steadyMs: () => number;
  /** Starts a timer. Returns a function that cancels it. */
  setTimer: (callback: () => void, delayMs: number) => () => void;
  random: () => number;
  /** Called when the health status of a workload changes, and after each further check while the workload is unhealthy. */
  onResult: (workload: Workload, schedule: HealthSchedule) => void;
}

/** Runs the health checks of a container until disposal. A {@linkcode HealthSchedule} determines when they run. */
export class HealthWatch implements AsyncDisposable {
  readonly #parts: HealthWatchOptions;
  readonly #schedule: HealthSchedule;
  readonly #probe: Probe;
  readonly #closing = new AbortController();
  #cancelTimer?: () => void;
  /** Controller that aborts the check in progress. An aborted check completes only after its processes have ended. */
  #check?: AbortController;
  #checking: Promise<void> = Promise.resolve();

  constructor(
    readonly workload: Workload,
    readonly container: ContainerInfo,
    options: HealthWatchOptions & { check: HealthCheck } & Pick<HealthScheduleOptions, "ageMs" | "status">,
  ) {
    const { check, random, steadyMs, ageMs, status } = options;
    this.#parts = options;
    this.#schedule = new HealthSchedule(check.timing, { status, ageMs, nowMs: steadyMs(), random });
    this.#probe = openProbe(check, container, options);
    this.#plan();
  }

  /** Ends the checks and their processes. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort(new Error("the workload is no longer checked"));
    this.#cancelTimer?.();
    await this.#checking;
    await this.#probe[Symbol.asyncDispose]?.();
  }

  /** Suspends the checks. Resolves once a check in progress has ended. Disposing of the result resumes the checks. */
  async hold(): Promise<Disposable> {
    const released = Promise.withResolvers<void>();
    const before = this.#checking;
    this.#checking = before.then(() => released.promise);
    await before;
    return { [Symbol.dispose]: released.resolve };
  }

  #plan(): void {
    this.#cancelTimer?.();
    if (this.#closing.signal.aborted) return;
    const delayMs = Math.max(0, Math.ceil(this.#schedule.nextMs - this.#parts.steadyMs()));
    this.#cancelTimer = this.#parts.setTimer(() => this.#act(), delayMs);
  }

  #act(): void {
    if (this.#schedule.isChecking) {
      return this.#update((nowMs) => {
        if (this.#schedule.poll(nowMs)?.kind === "cancel") this.#check?.abort(new Error("timed out"));
      });
    }
    this.#checking = this.#checking.then(() => this.#begin());
  }

  /** Waits for the semaphore, then runs a check. The wait does not count towards the check's timeout. */
  async #begin(): Promise<void> {
    const closing = this.#closing.signal;
    try {
      using _place = await this.#parts.places.acquire(closing);
      const action = this.#schedule.poll(this.#parts.steadyMs());
      this.#plan();
      if (action === undefined) return;
      this.#check = new AbortController();
      using scope = new AbortScope([this.#check.signal, closing]);
      const result = await this.#probe.run(scope.signal);
      this.#update((nowMs) => this.#schedule.finish(action.check, result, nowMs));
    } catch (error) {
      if (!closing.aborted) throw error;
    }
  }

  /** Applies `change` to the schedule. Then calls `onResult` if the status has changed or is "unhealthy". */
  #update(change: (nowMs: number) => void): void {
    if (this.#closing.signal.aborted) return;
    const before = this.#schedule.status;
    change(this.#parts.steadyMs());
    this.#plan();
    const { status } = this.#schedule;
    if (status !== before || status === "unhealthy") this.#parts.onResult(this.workload, this.#schedule);
  }
}

interface Probe extends Partial<AsyncDisposable> {
  /** Runs a health check. Never rejects. */
  run(signal: AbortSignal): Promise<CheckResult>;
}

function openProbe({ test }: HealthCheck, container: ContainerInfo, parts: HealthWatchOptions): Probe {
  const { id, address: hostname = "" } = container;
  if (test.kind === "command") return new CommandProbe({ ...parts, id, args: test.args });
  return { run: (signal) => httpCheck({ ...test, hostname }, signal) };
}
