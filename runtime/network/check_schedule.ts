/** Interval for checking the firewall rules while the kernel reports no change, milliseconds. */
export const IDLE_CHECK_MS = 60_000;
/** Interval for checking the firewall rules if the kernel's change events are not available, milliseconds. */
export const BLIND_CHECK_MS = 1_500;
/**
 * Initial backoff between two restorations of the firewall rules, in milliseconds. The backoff doubles if the restored rules
 * disappear again within {@linkcode CONFLICT_PAUSES} times its current value.
 */
export const FIRST_PAUSE_MS = 500;
/**
 * Maximum backoff between two restorations of the firewall rules, in milliseconds. It is reached if another program keeps removing
 * them.
 */
export const MAX_PAUSE_MS = 30_000;
const CONFLICT_PAUSES = 4;

/**
 * Schedules checks of the host's firewall rules or links: soon after each change, otherwise at an interval. If another program keeps
 * removing them, uses exponential backoff.
 */
export class CheckSchedule {
  #dueMs: number;
  #restoredMs = -Infinity;
  #pauseMs = 0;

  /** `conflictPauseMs` is the maximum backoff after a successful restoration. */
  constructor(nowMs: number, readonly intervalMs: number, readonly conflictPauseMs = MAX_PAUSE_MS) {
    this.#dueMs = nowMs + intervalMs;
  }

  /** Schedules an early check. Call it when a program has changed the firewall rules. */
  changed(nowMs: number): void {
    this.#dueMs = Math.min(this.#dueMs, Math.max(nowMs, this.#restoredMs + this.#pauseMs));
  }

  /** Reports whether a check is due. */
  isDue(nowMs: number): boolean {
    return nowMs >= this.#dueMs;
  }

  /** Records the result of a check, and schedules the next one. */
  checked(nowMs: number, outcome: "intact" | "restored" | "failed"): void {
    this.#dueMs = nowMs + this.intervalMs;
    if (outcome === "intact") return;
    const isConflict = nowMs - this.#restoredMs < this.#pauseMs * CONFLICT_PAUSES;
    const maxMs = outcome === "failed" ? MAX_PAUSE_MS : this.conflictPauseMs;
    this.#pauseMs = isConflict ? Math.min(maxMs, this.#pauseMs * 2) : FIRST_PAUSE_MS;
    this.#restoredMs = nowMs;
    this.#dueMs = nowMs + (outcome === "failed" ? this.#pauseMs : Math.max(this.intervalMs, this.#pauseMs));
  }
}
