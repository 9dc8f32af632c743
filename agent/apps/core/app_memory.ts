import { backoffMs } from "../../../runtime/lib/backoff.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { MAX_RETRY_MS, MAX_STARTS_UNDER_WAY, RETRY_MS, SLOW_START_MS } from "./limits.ts";

/**
 * Assumed maximum clock skew between two nodes, in milliseconds. An uptime calculated from another node's start time can be wrong
 * by this much.
 */
const MAX_SKEW_MS = 60_000;

/**
 * Grace period for a started replica to appear in the cluster's state, in milliseconds. During it, the replica is not started
 * again.
 */
const VISIBLE_MS = 10_000;

/**
 * Result of the latest attempt at a rollout step, such as starting a replica. `count` is the number of
 * consecutive failures, or 0 after a success.
 */
export interface StartFailure {
  reason: string;
  count: number;
  /** Whether the error is non-retryable. */
  isFinal: boolean;
  /** Whether the replica's program had started in one of the failed attempts. */
  hasRun?: boolean;
  /** Earliest time at which the rollout step is tried again, in milliseconds since the epoch. */
  retryMs: number;
}

/** Why one attempt at a rollout step has failed. */
export type StepFailure = Pick<StartFailure, "reason" | "isFinal" | "hasRun">;

/**
 * Observations about an application, made by the node that controls it: for how long conditions have held, and which steps are
 * running or have failed. Not persisted: a node that takes over starts without them, which only delays some steps.
 */
export class AppMemory {
  readonly #first = new Map<string, number>();
  readonly #seen = new Set<string>();
  readonly #busy = new Set<string>();
  readonly #failures = new Map<string, StartFailure>();
  /**
   * The running replica starts that count towards the concurrency limit {@linkcode MAX_STARTS_UNDER_WAY},
   * each with the time at which it stops counting.
   */
  readonly #paced = new Map<string, number>();
  /**
   * Keys of the rollout steps that {@linkcode takePaced} has postponed so that not too many replicas start at
   * once. `now` has those from the current reconciliation of the application, and `before` those from the
   * previous one.
   */
  #postponed = { now: new Set<string>(), before: new Set<string>() };
  #wakeMs = Infinity;

  /**
   * Number of entries that this object holds about the application: observations, failures and running
   * rollout steps. It is proportional to the number of replicas.
   */
  get size(): number {
    return this.#first.size + this.#failures.size + this.#busy.size;
  }

  /**
   * Begins one reconciliation of the application. What earlier reconciliations have observed is discarded at
   * {@linkcode end}, unless this one observes it again.
   */
  begin(): void {
    this.#seen.clear();
    this.#postponed = { now: new Set(), before: this.#postponed.now };
    this.#wakeMs = Infinity;
  }

  /**
   * Ends one reconciliation of the application. Returns the time at which the next one is due, in
   * milliseconds since the epoch, or `Infinity` if none is scheduled.
   */
  end(): number {
    for (const key of this.#first.keys()) if (!this.#seen.has(key)) this.#first.delete(key);
    for (const step of this.#failures.keys()) {
      if (!this.#seen.has(step) && !this.#busy.has(step)) this.#failures.delete(step);
    }
    return this.#wakeMs;
  }

  /**
   * Returns the value that was stored when the named observation was first made. If it is new, stores and
   * returns `value`. An observation is forgotten if the next evaluation does not repeat it.
   */
  first(observation: string, value: number): number {
    this.#seen.add(observation);
    return this.#first.getOrInsert(observation, value);
  }

  /**
   * Returns whether the named event is happening now or has happened before. The event is forgotten as soon as
   * a reconciliation does not ask for it.
   */
  hasHappened(event: string, isHappening: boolean): boolean {
    if (!isHappening && !this.#first.has(event)) return false;
    this.first(event, 0);
    return true;
  }

  /** Returns for how long the named condition has been true without interruption, in milliseconds. */
  holds(condition: string, nowMs: number): number {
    // Never use a start time in the future, which is possible if the clock was set back.
    const sinceMs = Math.min(nowMs, this.first(condition, nowMs));
    this.#first.set(condition, sinceMs);
    return nowMs - sinceMs;
  }

  /**
   * Reports whether `condition` has been true for at least `durationMs`. If not, schedules another
   * reconciliation of the application for the end of that period.
   */
  hasHeld(condition: string, durationMs: number, nowMs: number): boolean {
    const leftMs = durationMs - this.holds(condition, nowMs);
    if (leftMs > 0) this.wakeAt(nowMs + leftMs);
    return leftMs <= 0;
  }

  /** Reports whether a running replica has been up for `durationMs` since its last start. */
  isUpFor(instance: ListedInstance, durationMs: number, nowMs: number): boolean {
    const { id, startedAtMs, restarts, generation } = instance.workload;
    if (startedAtMs > 0n && nowMs - Number(startedAtMs) > durationMs + MAX_SKEW_MS) return true;
    return this.hasHeld(`up ${id} ${generation} ${restarts} ${startedAtMs}`, durationMs, nowMs);
  }

  /**
   * Handles a system clock that was set back, by moving the times at which rollout steps may next run closer
   * to `nowMs`. Otherwise the steps would wait until the clock has caught up.
   */
  limitDelays(nowMs: number): void {
    for (const step of this.#paced.keys()) this.#paced.set(step, nowMs + SLOW_START_MS);
    for (const failure of this.#failures.values()) {
      failure.retryMs = Math.min(failure.retryMs, nowMs + VISIBLE_MS);
    }
  }

  wakeAt(ms: number): void {
    this.#wakeMs = Math.min(this.#wakeMs, ms);
  }

  /** Marks a rollout step, such as starting a replica, as running. Returns false if it is running already. */
  take(step: string): boolean {
    if (this.#busy.has(step)) return false;
    this.#busy.add(step);
    return true;
  }

  /**
   * Marks a rollout step as running, subject to the concurrency limit {@linkcode MAX_STARTS_UNDER_WAY}.
   * Returns false if the limit is reached or the step is already running.
   */
  takePaced(step: string, nowMs: number): boolean {
    for (const [other, untilMs] of this.#paced) if (untilMs <= nowMs) this.#paced.delete(other);
    if (this.#paced.size >= MAX_STARTS_UNDER_WAY) {
      this.wakeAt(Math.min(...this.#paced.values()));
      this.#postponed.now.add(step);
      return false;
    }
    if (!this.take(step)) return false;
    this.#paced.set(step, nowMs + SLOW_START_MS);
    return true;
  }

  /**
   * Stops counting a rollout step towards the limit on concurrent steps that {@linkcode takePaced} enforces.
   * Returns false if the step was not being counted.
   */
  release(step: string): boolean {
    return this.#paced.delete(step);
  }

  /**
   * Returns whether a rollout step was due in the previous reconciliation of the application, but was
   * postponed by the limit on concurrent steps.
   */
  isPostponed(step: string): boolean {
    return this.#postponed.before.has(step);
  }

  isBusy(step: string): boolean {
    return this.#busy.has(step);
  }

  /**
   * Records the result of a rollout step, such as starting a replica. `failure` is absent after a success.
   */
  done(step: string, nowMs: number, failure?: StepFailure): void {
    this.#busy.delete(step);
    this.release(step);
    if (failure === undefined && !/^(pull|start) /.test(step)) return void this.#failures.delete(step);
    if (failure === undefined) {
      const result = { reason: "", isFinal: false, count: 0, retryMs: nowMs + VISIBLE_MS };
      return void this.#failures.set(step, result);
    }
    const count = (this.#failures.get(step)?.count ?? 0) + 1;
    const retryMs = nowMs + backoffMs(count - 1, { firstMs: RETRY_MS, maxMs: MAX_RETRY_MS });
    const hasRun = failure.hasRun || this.#failures.get(step)?.hasRun;
    this.#failures.set(step, { ...failure, hasRun, count, retryMs });
  }

  /** Reports whether a rollout step that pulls an image or starts a replica has succeeded. */
  hasDone(step: string): boolean {
    return this.failureOf(step)?.count === 0;
  }

  failureOf(step: string): StartFailure | undefined {
    this.#seen.add(step);
    return this.#failures.get(step);
  }

  /**
   * Reports whether a rollout step, such as starting a replica, must not be repeated yet. A failed step waits
   * until its backoff ends, a successful one until its effect is visible in the cluster's state. Schedules a
   * new evaluation of the application for the end of the wait.
   */
  isBackingOff(step: string, nowMs: number): boolean {
    const retryMs = this.failureOf(step)?.retryMs ?? 0;
    if (retryMs > nowMs) this.wakeAt(retryMs);
    return retryMs > nowMs;
  }
}
