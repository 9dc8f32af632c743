import { DAY_MS } from "./record.ts";

/** A change of the system clock beyond this is a step, in milliseconds. */
const STEP_MS = 60_000;
/** How long a step must last before it is followed, in milliseconds. */
export const SETTLE_MS = 300_000;

/** What a {@linkcode UsageClock} keeps across restarts, in milliseconds since the epoch. */
export interface ClockState {
  nowMs: number;
  /** The time without the recent steps forward, which may yet be taken back. A downtime is such a step. */
  trustedMs: number;
}

export interface Clocks {
  /** The system clock, in milliseconds since the epoch. */
  nowMs: () => number;
  /** A monotonic clock, in milliseconds. */
  steadyMs: () => number;
}

/**
 * The time at which usage is counted. After a step of the system clock, it continues by the monotonic clock until
 * the step has settled. A step back behind the trusted time must last a day, because bills for that time may
 * have been sent.
 */
export class UsageClock {
  readonly #state: ClockState;
  readonly #clocks: Clocks;
  #steadyMs: number;
  /** By how much the system clock is ahead, and since when by the monotonic clock. */
  #offset: { ms: number; sinceMs: number };

  /** Keeps `state` current. */
  constructor(state: ClockState, clocks: Clocks) {
    this.#state = state;
    this.#clocks = clocks;
    this.#steadyMs = clocks.steadyMs();
    const wallMs = clocks.nowMs();
    state.nowMs = Math.max(state.nowMs, wallMs);
    this.#offset = { ms: wallMs - state.nowMs, sinceMs: this.#steadyMs };
  }

  /** Returns the time. `undoneMs` is by how much it has just gone back because a step forward was wrong. */
  read(): { nowMs: number; undoneMs: number } {
    const state = this.#state;
    const [wallMs, steadyMs] = [this.#clocks.nowMs(), this.#clocks.steadyMs()];
    const elapsedMs = Math.round(steadyMs - this.#steadyMs);
    this.#steadyMs = steadyMs;
    state.nowMs += elapsedMs;
    state.trustedMs += elapsedMs;
    const offsetMs = wallMs - state.nowMs;
    if (Math.abs(offsetMs - this.#offset.ms) > STEP_MS) this.#offset = { ms: offsetMs, sinceMs: steadyMs };
    const lastedMs = steadyMs - this.#offset.sinceMs;
    const isStep = Math.abs(offsetMs) > STEP_MS;
    const isPlausible = wallMs >= state.trustedMs - STEP_MS;
    if (isStep && lastedMs < (isPlausible ? SETTLE_MS : DAY_MS)) return { nowMs: state.nowMs, undoneMs: 0 };
    state.nowMs = wallMs;
    state.trustedMs = !isStep && lastedMs >= DAY_MS ? wallMs : Math.min(state.trustedMs, wallMs);
    this.#offset.ms = 0;
    return { nowMs: wallMs, undoneMs: isStep && isPlausible ? Math.max(0, -offsetMs) : 0 };
  }
}
