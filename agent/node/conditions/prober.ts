import { reasonOf } from "../../../runtime/lib/errors.ts";
import { CONDITION_FAILURE_MS, CONDITION_PROBE_MS } from "../../cluster/state/core/limits.ts";

/** Interval at which {@linkcode Prober.tick} must be called, milliseconds. Time is counted in ticks, so a stall of the agent is none. */
export const TICK_MS = 1_000;
/** Times without a pass after which a part is in doubt, is restarted, and fails; milliseconds. */
const [DOUBT_MS, RESTART_MS, FAILURE_MS] = [3_000, 10_000, CONDITION_FAILURE_MS];
/** Longest interval with which nodes that all get the same trouble doubt themselves before any reports a condition, milliseconds. */
export const MAX_PROBE_MS = FAILURE_MS - DOUBT_MS - TICK_MS;
/** Factor by which a part that is merely slow gets more time. */
const SLOW_FACTOR = 4;

/** A test of one part of a node. */
export interface Probe {
  /** Its interval while it passes, milliseconds; {@linkcode CONDITION_PROBE_MS} by default. One that fails is repeated at each tick. */
  intervalMs?: number;
  /** Resolves if the part works, and throws if it does not. It may take any time. */
  run(): Promise<unknown>;
  /** Reports whether the part shows signs of work while its answer is late. That is assumed by default. */
  isBusy?(): Promise<boolean>;
  /** Restarts the helper that does the part's work. */
  restart?(): void;
}

/** The time since a probe has begun that has not passed yet. */
interface Wait {
  totalMs: number;
  /** Like `totalMs`, but time in which the part was busy counts less. */
  weightedMs: number;
  /** Why the latest attempt has failed. */
  error?: string;
  hasRestarted?: boolean;
}

/** Repeats a probe, one attempt at a time, and tells a part that fails from one that is slow. */
export class Prober {
  readonly #probe: Probe;
  readonly #intervalMs: number;
  #wait: Wait | undefined;
  #isRunning = false;
  /** Whether the latest pass has ended a failure. */
  #hasJustRecovered = false;
  #untilDueMs: number;

  constructor(probe: Probe) {
    this.#probe = probe;
    this.#untilDueMs = this.#intervalMs = probe.intervalMs ?? CONDITION_PROBE_MS;
  }

  /** Whether the part fails, may turn out to, or has just recovered. Nodes that shared its trouble then get time to recover too. */
  get isInDoubt(): boolean {
    return this.#hasJustRecovered || (this.#wait?.totalMs ?? 0) >= DOUBT_MS;
  }

  /** Why the part fails; undefined if it does not. */
  get failure(): string | undefined {
    const { totalMs = 0, weightedMs = 0, error } = this.#wait ?? {};
    if (error !== undefined) return totalMs >= FAILURE_MS ? error : undefined;
    return weightedMs >= FAILURE_MS ? "it does not respond" : undefined;
  }

  /** Counts the time, and begins an attempt if one is due. Does not wait for it. */
  async tick(): Promise<void> {
    this.#untilDueMs -= TICK_MS;
    if (this.#wait !== undefined) await this.#count(this.#wait);
    if (!this.#isRunning && (this.#wait !== undefined || this.#untilDueMs <= 0)) void this.#attempt();
  }

  async #count(wait: Wait): Promise<void> {
    const isBusy = await this.#probe.isBusy?.() ?? true;
    wait.totalMs += TICK_MS;
    wait.weightedMs += isBusy ? TICK_MS / SLOW_FACTOR : TICK_MS;
    if (wait !== this.#wait || wait.weightedMs < RESTART_MS || wait.hasRestarted) return;
    wait.hasRestarted = true;
    this.#probe.restart?.();
  }

  async #attempt(): Promise<void> {
    const wait = this.#wait ??= { totalMs: 0, weightedMs: 0 };
    this.#isRunning = true;
    this.#untilDueMs = this.#intervalMs;
    try {
      await this.#probe.run();
      this.#hasJustRecovered = this.failure !== undefined;
      if (this.#hasJustRecovered) this.#untilDueMs = this.#intervalMs;
      this.#wait = undefined;
    } catch (error) {
      wait.error = reasonOf(error);
    } finally {
      this.#isRunning = false;
    }
  }
}
