import { backoffMs } from "../../../runtime/lib/backoff.ts";
import type { HealthStatus, HealthTiming } from "../../spec/health_check.ts";

/**
 * Delay before the first health check after a start, in milliseconds. Doubles with each check, up to the
 * start interval.
 */
export const FIRST_CHECK_MS = 250;

/**
 * Minimum time allowed for a check's process to start, in milliseconds. As in Docker, the check's own timeout
 * begins afterwards.
 */
export const LAUNCH_TIMEOUT_MS = 30_000;

/** Result of a health check; `unknown` if the node could not run it. */
export interface CheckResult {
  outcome: "passed" | "failed" | "unknown";
  /** Why the check did not pass; empty if it passed. */
  reason: string;
}

/** Action that a {@linkcode HealthSchedule} requests: begin a check, or cancel one that has timed out. */
export interface CheckAction {
  kind: "begin" | "cancel";
  /** Sequence number of the health check to begin or cancel. */
  check: number;
}

export interface HealthScheduleOptions {
  /** Initial status: "starting" for a new container; the stored status if the agent was restarted. */
  status: HealthStatus;
  /** Time since the start of the container, in milliseconds. Negative if the system clock was set back. */
  ageMs: number;
  nowMs: number;
  /** Returns a random number from 0 to 1, for the jitter that spreads the checks of different workloads. */
  random: () => number;
}

/**
 * State machine for the health checks of a workload. Schedules the checks and determines the health status by Docker's rules. At
 * most one check runs at a time. All times are milliseconds of a monotonic clock.
 */
export class HealthSchedule {
  readonly #timing: HealthTiming;
  readonly #random: () => number;
  readonly #startedMs: number;
  #status: HealthStatus;
  #reason = "";
  #failures = 0;
  /**
   * Whether a check has passed since the container started. A workload that wakes from sleep counts as
   * healthy even before that.
   */
  #hasPassed = false;
  #checks = 0;
  #dueMs: number;
  /** When the running health check began. Absent between checks. */
  #checkingMs?: number;
  /** When the command of the check in progress began to run. */
  #launchedMs?: number;

  constructor(timing: HealthTiming, { status, ageMs, nowMs, random }: HealthScheduleOptions) {
    this.#timing = timing;
    this.#random = random;
    this.#status = status;
    this.#startedMs = nowMs - Math.max(0, ageMs);
    this.#dueMs = nowMs + (status === "starting" ? FIRST_CHECK_MS : random() * timing.intervalMs);
  }

  get status(): HealthStatus {
    return this.#status;
  }

  /** Reason why the workload is unhealthy; otherwise empty. */
  get reason(): string {
    return this.#reason;
  }

  get isChecking(): boolean {
    return this.#checkingMs !== undefined;
  }

  /** Time at which {@linkcode poll} must be called next. */
  get nextMs(): number {
    return this.#checkingMs === undefined
      ? this.#dueMs
      : (this.#launchedMs ?? this.#checkingMs) + this.#timeoutMs;
  }

  get #timeoutMs(): number {
    return Math.max(this.#timing.timeoutMs, this.#launchedMs === undefined ? LAUNCH_TIMEOUT_MS : 0);
  }

  /**
   * Returns the action that is due, if any. A check that timed out counts as failed, unless the container is
   * frozen, or the check never launched because the container runtime has failed.
   */
  poll(nowMs: number, { hasRuntimeFailed = false, isFrozen = false } = {}): CheckAction | undefined {
    if (nowMs < this.nextMs) return undefined;
    if (this.#checkingMs === undefined) {
      this.#checkingMs = nowMs;
      this.#launchedMs = undefined;
      return { kind: "begin", check: ++this.#checks };
    }
    const check = this.#checks;
    const reason = `no result within ${this.#timeoutMs / 1000} s`;
    const outcome = isFrozen || (hasRuntimeFailed && this.#launchedMs === undefined) ? "unknown" : "failed";
    this.finish(check, { outcome, reason }, nowMs);
    return { kind: "cancel", check };
  }

  /**
   * Starts the timeout of the check in progress. Call this once its command is running or its request is
   * sent.
   */
  launched(nowMs: number): void {
    this.#launchedMs = nowMs;
  }

  /** Records the result of a health check. Ignores the results of canceled checks. */
  finish(check: number, { outcome, reason }: CheckResult, nowMs: number): void {
    if (check !== this.#checks || this.#checkingMs === undefined) return;
    const isInStartPeriod = this.#checkingMs - this.#startedMs < this.#timing.startPeriodMs;
    const before = this.#status;
    this.#checkingMs = undefined;
    if (outcome === "passed") {
      this.#hasPassed = true;
      this.#failures = 0;
      this.#status = "healthy";
      this.#reason = "";
    } else if (outcome === "failed" && !(isInStartPeriod && !this.#hasPassed)) {
      this.#failures++;
      if (before !== "unhealthy" && this.#failures >= this.#timing.retries) {
        this.#status = "unhealthy";
        this.#reason = reason;
      }
    }
    this.#dueMs = nowMs + this.#delayMs(before, isInStartPeriod);
  }

  #delayMs(before: HealthStatus, isInStartPeriod: boolean): number {
    const { intervalMs, startIntervalMs } = this.#timing;
    if (this.#status === "starting" && isInStartPeriod) {
      return backoffMs(this.#checks, { firstMs: FIRST_CHECK_MS, maxMs: startIntervalMs });
    }
    // Randomize the delay after the workload leaves the status "starting", so that workloads that were
    // started together do not always run their health checks at the same time.
    return before === "starting" && this.#status !== before
      ? intervalMs * (1 + this.#random()) / 2
      : intervalMs;
  }
}
