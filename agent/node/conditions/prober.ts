import { reasonOf } from "../../../runtime/lib/errors.ts";
import { CONDITION_FAILURE_MS, CONDITION_PROBE_MS } from "../../cluster/core/limits.ts";

/**
 * Interval at which {@linkcode Prober.tick} must be called, in milliseconds. Time is counted in ticks, so a
 * pause of the agent does not count against a probe.
 */
export const TICK_MS = 1_000;
/**
 * How long a health probe can go without passing, in milliseconds. After `DOUBT_MS`, the probed component is
 * suspected of failing. After `RESTART_MS`, it is restarted. After `FAILURE_MS`, it counts as failed.
 */
const [DOUBT_MS, RESTART_MS, FAILURE_MS] = [3_000, 10_000, CONDITION_FAILURE_MS];
/**
 * Maximum interval between two runs of a probe of the node's own health, in milliseconds. It is short enough
 * that, if all nodes get the same problem at once, each notices its own problem before any other node reports
 * a failure. No node then takes over workloads that it could not run either.
 */
export const MAX_PROBE_MS = FAILURE_MS - DOUBT_MS - TICK_MS;
/**
 * Factor by which a health probe's timeouts are extended if the probed component, such as the disk, is slow
 * but still working.
 */
const SLOW_FACTOR = 4;

/** A health check of one component of a node, such as its disk. */
export interface Probe {
  /**
   * Interval between runs while the probe passes, in milliseconds. Defaults to {@linkcode
   * CONDITION_PROBE_MS}. A failing probe is retried at every tick.
   */
  intervalMs?: number;
  /** Resolves if the component works, and throws if it does not. May take arbitrarily long. */
  run(): Promise<unknown>;
  /**
   * Returns whether the probed component shows activity, although it has not answered the probe in time. If
   * this method is absent, the component is assumed to be busy.
   */
  isBusy?(): Promise<boolean>;
  /** Restarts the process behind the probed component, such as containerd. */
  restart?(): void;
}

/** Elapsed time and other state of a health probe that has started but not passed yet. */
interface Wait {
  totalMs: number;
  /**
   * How long the probe has been waiting to pass, in milliseconds. While the probed component is busy, only a
   * fraction of the time counts, so that a slow component has longer to respond than a hanging one.
   */
  weightedMs: number;
  /** Error message of the latest failed attempt. */
  error?: string;
  hasRestarted?: boolean;
}

/** Runs a probe repeatedly, one attempt at a time, and distinguishes a failed component from a slow one. */
export class Prober {
  readonly #probe: Probe;
  readonly #intervalMs: number;
  #wait: Wait | undefined;
  #isRunning = false;
  /** Whether the latest probe succeeded after the component had been failing. */
  #hasJustRecovered = false;
  #untilDueMs: number;

  constructor(probe: Probe) {
    this.#probe = probe;
    this.#untilDueMs = this.#intervalMs = probe.intervalMs ?? CONDITION_PROBE_MS;
  }

  /**
   * Whether the probed component has failed, is suspected of failing, or has just recovered. A recent
   * recovery counts so that other nodes with the same problem have time to recover too.
   */
  get isInDoubt(): boolean {
    return this.#hasJustRecovered || (this.#wait?.totalMs ?? 0) >= DOUBT_MS;
  }

  /** Why the probed component, such as the node's disk, counts as failed. Undefined if it does not. */
  get failure(): string | undefined {
    const { totalMs = 0, weightedMs = 0, error } = this.#wait ?? {};
    if (error !== undefined) return totalMs >= FAILURE_MS ? error : undefined;
    return weightedMs >= FAILURE_MS ? "it does not respond" : undefined;
  }

  /**
   * Advances this prober's timers by {@linkcode TICK_MS}, and starts a probe if one is due. Does not wait for
   * the probe to finish.
   */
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
