import type { Changes } from "../../../runtime/lib/changes.ts";
import type { ClusterCore } from "../core/cluster_core.ts";
import type { ClusterEffect } from "../core/contract.ts";

/** Maximum delay before the next tick, in milliseconds. Limits how long the core stalls after the system clock was set back. */
const MAX_SLEEP_MS = 5_000;

/**
 * Drives a {@linkcode ClusterCore}, a state machine without I/O: passes inputs and the time to the core, and performs its effects
 * in order.
 */
export class CoreDriver implements Disposable {
  readonly #core: ClusterCore;
  readonly #changes: Pick<Changes, "notify">;
  #perform: (effect: ClusterEffect) => void = () => {
    throw new Error("effects cannot be performed yet");
  };
  readonly #waiting: ((nowMs: number) => ClusterEffect[])[] = [];
  #isBusy = false;
  #isDisposed = false;
  #timer: ReturnType<typeof setTimeout> | undefined;
  /** Time of the next tick for which the timer is set. Undefined once the timer has fired. */
  #wakeMs: number | undefined;

  /** `changes` is notified after each input that raises {@linkcode ClusterCore.changeCount}. */
  constructor(core: ClusterCore, changes: Pick<Changes, "notify">) {
    this.#core = core;
    this.#changes = changes;
  }

  /** Sets the function that performs effects. Call it once, before the first input. */
  performWith(perform: (effect: ClusterEffect) => void): void {
    this.#perform = perform;
  }

  /** Publishes a tombstone for a permanently stopped workload, so that no node restarts it. */
  tombstone(stopped: { id: string; generation: bigint }): void {
    this.input((nowMs) => this.#core.tombstone(nowMs, stopped));
  }

  /**
   * Passes an event to the cluster's state machine by calling `give`, and performs the effects that it
   * returns. Events that arrive in the meantime are queued.
   */
  input(give: (nowMs: number) => ClusterEffect[]): void {
    if (this.#isDisposed) return;
    this.#waiting.push(give);
    if (this.#isBusy) return;
    this.#isBusy = true;
    const { changeCount } = this.#core;
    try {
      for (let next = this.#waiting.shift(); next !== undefined; next = this.#waiting.shift()) {
        for (const effect of next(Date.now())) this.#perform(effect);
      }
    } finally {
      this.#isBusy = false;
      if (this.#core.changeCount !== changeCount) this.#changes.notify();
    }
    this.#arm();
  }

  [Symbol.dispose](): void {
    this.#isDisposed = true;
    clearTimeout(this.#timer);
  }

  /**
   * Sets the timer for the next tick. Keeps the existing timer if the time is unchanged, which is true after
   * most inputs, because creating a timer costs more than many inputs do.
   */
  #arm(): void {
    const nowMs = Date.now();
    const wakeMs = Math.min(this.#core.nextWakeMs(), nowMs + MAX_SLEEP_MS);
    if (wakeMs === this.#wakeMs) return;
    this.#wakeMs = wakeMs;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => {
      this.#wakeMs = undefined;
      this.input((nowMs) => this.#core.tick(nowMs));
    }, Math.max(1, wakeMs - nowMs));
  }
}
