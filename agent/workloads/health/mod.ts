/**
 * Health checks of this node's workloads, by Docker's rules. `schedule.ts` decides when a check runs and what
 * its result means, without I/O. `probes.ts` runs a command or a GET request.
 *
 * If a workload without a health check has just moved to this node, it gets a probation period instead: it
 * counts as healthy once it has kept running for a minimum time.
 */

import { Mutex } from "async-mutex";
import type { ContainerEngine, ContainerInfo } from "../../../runtime/engine.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { healthCheck } from "../../spec/health_check.ts";
import { MAX_CONCURRENT_CHECKS, MAX_CONCURRENT_SHELL_STARTS } from "../../spec/limits.ts";
import type { Workload } from "../workload.ts";
import { HealthSchedule } from "./schedule.ts";
import { openProbe, type Probe } from "./probes.ts";

/**
 * Only a few of the long-lived shells that run health checks may be starting at once. After this time, a
 * shell that is still starting no longer counts toward that limit, because its container may be hung. In
 * milliseconds.
 */
export const SHELL_TURN_MS = 1_000;

export interface HealthChecksOptions {
  engine: Pick<ContainerEngine, "exec" | "isFrozen">;
  /** Returns the current time, in milliseconds since the epoch. */
  nowMs: () => number;
  /** Returns the time of a monotonic clock, in milliseconds. */
  steadyMs: () => number;
  /** Starts a timer. Returns a function that cancels it. */
  setTimer: (callback: () => void, delayMs: number) => () => void;
  random: () => number;
  /** Reports whether this node has found that its container runtime does not work. */
  hasRuntimeFailed: () => boolean;
  /** Called when the health status of a workload changes, and after each further check while the workload is unhealthy. */
  onResult: (workload: Workload, schedule: HealthSchedule) => void;
  /**
   * Called when a workload that has moved here, and has no health check, has kept running for the minimum
   * time after which it counts as healthy.
   */
  onProven: (workload: Workload) => void;
}

/** Runs the health checks of all workloads of this node. */
export class HealthChecks implements AsyncDisposable {
  readonly #options: HealthChecksOptions;
  /** Limits how many health checks run at once, across all workloads. */
  readonly #places = new Semaphore(MAX_CONCURRENT_CHECKS);
  readonly #shellStarts = new Semaphore(MAX_CONCURRENT_SHELL_STARTS);
  readonly #watches = new Map<string, HealthWatch>();
  /**
   * The workloads without a health check that have moved here, and must keep running for a minimum time
   * before they count as healthy, by workload id.
   */
  readonly #probations = new Map<string, { workload: Workload; container: ContainerInfo; cancel(): void }>();
  /** The health checks that are still shutting down, each with the id of its workload. */
  readonly #ending = new Map<Promise<void>, string>();

  constructor(options: HealthChecksOptions) {
    this.#options = options;
  }

  /**
   * Starts, restarts or stops the health checks of a workload according to its phase and container. Must be called whenever one of
   * them changes.
   */
  follow(workload: Workload): void {
    const { id, phase, container, spec, record } = workload;
    // A moved workload without a health check must normally stay up for a while before it gets requests. End
    // that wait once it has gone to sleep: it worked until then, and its next request must not be delayed.
    if (phase === "sleeping") workload.probationMs = 0;
    const watch = this.#watches.get(id) ?? (workload.probationMs > 0 ? this.#probations.get(id) : undefined);
    const isRunning = phase === "running" && container !== undefined;
    if (isRunning && watch?.workload === workload && watch.container === container) return;
    this.end(workload);
    if (!isRunning) return;
    const check = healthCheck(spec.health, container.healthcheck);
    if (check === undefined) {
      // The workload has no health check. After a move, it must nevertheless run for a minimum time before it
      // gets requests. `requireHealth` keeps requests away until that time has passed.
      workload.requireHealth();
      return this.#beginProbation(workload, container);
    }
    const status = record.health ?? "starting";
    workload.health = { status, reason: "" };
    const { engine, nowMs, steadyMs, setTimer, random, onResult, hasRuntimeFailed } = this.#options;
    const ageMs = nowMs() - record.startedAtMs;
    const schedule = new HealthSchedule(check.timing, { status, ageMs, nowMs: steadyMs(), random });
    const probe = openProbe(check.test, { container, engine });
    const options = {
      schedule,
      probe,
      places: this.#places,
      shellStarts: this.#shellStarts,
      steadyMs,
      setTimer,
      onResult,
      hasRuntimeFailed,
      isFrozen: () => engine.isFrozen(id),
    };
    this.#watches.set(id, new HealthWatch(workload, container, options));
  }

  #beginProbation(workload: Workload, container: ContainerInfo): void {
    if (workload.probationMs === 0) return;
    const { setTimer, onProven } = this.#options;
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
    this.#ending.set(ending, workload.id);
  }

  /**
   * Resolves once the checks that {@linkcode end} has stopped have no processes left in the workload's
   * container.
   */
  async ended(id: string): Promise<void> {
    for (const [ending, owner] of this.#ending) if (owner === id) await ending;
  }

  /**
   * Stops the health checks. The long-lived shells that run them in the containers keep running, so that the
   * next agent can reuse them.
   */
  async [Symbol.asyncDispose](): Promise<void> {
    for (const watch of this.#watches.values()) watch.detach();
    for (const { workload } of [...this.#watches.values(), ...this.#probations.values()]) this.end(workload);
    await Promise.all(this.#ending.keys());
  }
}

interface HealthWatchOptions
  extends Pick<HealthChecksOptions, "steadyMs" | "setTimer" | "onResult" | "hasRuntimeFailed"> {
  schedule: HealthSchedule;
  probe: Probe;
  places: Semaphore;
  shellStarts: Semaphore;
  /** Reports whether the watchdog has frozen the container. Its health then stays as it is. */
  isFrozen: () => boolean;
}

/** Runs the health checks of a container until disposal. A {@linkcode HealthSchedule} determines when they run. */
class HealthWatch implements AsyncDisposable {
  readonly #options: HealthWatchOptions;
  readonly #schedule: HealthSchedule;
  readonly #probe: Probe;
  readonly #closing = new AbortController();
  #cancelTimer?: () => void;
  /** Controller that aborts the check in progress. An aborted check completes only after its processes have ended. */
  #check?: AbortController;
  /** Held while a health check runs, and by {@linkcode hold}. */
  readonly #checking = new Mutex();
  /** The promise of the workload's most recent health check. */
  #running?: Promise<void>;

  constructor(
    readonly workload: Workload,
    readonly container: ContainerInfo,
    options: HealthWatchOptions,
  ) {
    this.#options = options;
    this.#schedule = options.schedule;
    this.#probe = options.probe;
    this.#plan();
  }

  /**
   * Stops the health checks and kills their processes. Does not wait until a {@linkcode hold} is released,
   * because the code that called `hold` may itself be waiting for this disposal.
   */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort(new Error("the workload is no longer checked"));
    this.#cancelTimer?.();
    await Promise.allSettled([this.#running]);
    await this.#probe[Symbol.asyncDispose]?.();
  }

  /**
   * Leaves the long-lived shell that runs the container's health checks running, for the next agent to reuse.
   * Does nothing during a check, because nobody would enforce that check's timeout.
   */
  detach(): void {
    if (!this.#schedule.isChecking) this.#probe.detach?.();
  }

  /**
   * Suspends the container's health checks until the result is disposed. Resolves once a check in progress
   * has ended.
   */
  async hold(): Promise<Disposable> {
    return { [Symbol.dispose]: await this.#checking.acquire() };
  }

  #plan(): void {
    this.#cancelTimer?.();
    if (this.#closing.signal.aborted) return;
    const delayMs = Math.max(0, Math.ceil(this.#schedule.nextMs - this.#options.steadyMs()));
    this.#cancelTimer = this.#options.setTimer(() => this.#act(), delayMs);
  }

  #act(): void {
    if (this.#schedule.isChecking) {
      return this.#update((nowMs) => {
        const { hasRuntimeFailed, isFrozen } = this.#options;
        const action = this.#schedule.poll(nowMs, {
          hasRuntimeFailed: hasRuntimeFailed(),
          isFrozen: isFrozen(),
        });
        if (action?.kind === "cancel") this.#check?.abort(new Error("timed out"));
      });
    }
    void this.#begin();
  }

  /**
   * Runs a health check as soon as the concurrency limits allow it. The wait does not count towards the
   * check's timeout.
   */
  async #begin(): Promise<void> {
    try {
      using turn = await this.#awaitShellTurn();
      await this.#checking.runExclusive(() => this.#running = this.#run(turn));
    } catch (error) {
      if (!this.#closing.signal.aborted) throw error;
    }
  }

  /**
   * Waits until this workload may start the long-lived shell that runs its health checks. Concurrent starts
   * are limited, because after an upgrade all workloads need a new shell at once. A starting workload does
   * not wait, because a deployment is waiting for its first check.
   */
  async #awaitShellTurn(): Promise<DisposableStack> {
    const { shellStarts, setTimer } = this.#options;
    const turn = new DisposableStack();
    if (!this.#probe.needsShell || this.#schedule.status === "starting") return turn;
    turn.use(await shellStarts.acquire(this.#closing.signal));
    turn.defer(setTimer(() => turn.dispose(), SHELL_TURN_MS));
    return turn;
  }

  async #run(turn: DisposableStack): Promise<void> {
    const closing = this.#closing.signal;
    using _place = await this.#options.places.acquire(closing);
    const action = this.#schedule.poll(this.#options.steadyMs());
    this.#plan();
    if (action === undefined) return;
    if (this.#options.isFrozen()) {
      return this.#update((nowMs) =>
        this.#schedule.finish(action.check, { outcome: "unknown", reason: "" }, nowMs)
      );
    }
    this.#check = new AbortController();
    using scope = new AbortScope([this.#check.signal, closing]);
    const result = await this.#probe.run(scope.signal, () => {
      turn.dispose();
      if (scope.signal.aborted) return;
      this.#schedule.launched(this.#options.steadyMs());
      this.#plan();
    });
    this.#update((nowMs) => this.#schedule.finish(action.check, result, nowMs));
  }

  /**
   * Applies `change` to the schedule of the workload's health checks. Then calls `onResult` if the health
   * status has changed or is "unhealthy".
   */
  #update(change: (nowMs: number) => void): void {
    if (this.#closing.signal.aborted) return;
    const before = this.#schedule.status;
    change(this.#options.steadyMs());
    this.#plan();
    const { status } = this.#schedule;
    if (status !== before || status === "unhealthy") this.#options.onResult(this.workload, this.#schedule);
  }
}
