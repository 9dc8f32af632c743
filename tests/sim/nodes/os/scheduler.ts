/**
 * Virtual time, and the processes that share it. Only one event runs at a time, with all the promises that it settles. The clock then
 * jumps to the next event, so a run depends on nothing but its seed.
 *
 * @module
 */
import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { setImmediate as realTurn } from "node:timers/promises";
import { type Timer, TimerHeap } from "../../../../gossip/timers.ts";
import type { Host } from "./host.ts";

const context = new AsyncLocalStorage<Process>();

class Scheduler {
  /** Time since the start of the simulation, without its leaps. */
  nowMs = 0;
  /** Sum of all leaps. */
  skippedMs = 0;
  readonly #timers = new TimerHeap();
  readonly #due: (() => void)[] = [];
  #countdown: { left: number; resolve: () => void } | undefined;

  /** Time since the start of the simulation as its processes see it. */
  get clockMs(): number {
    return this.nowMs + this.skippedMs;
  }

  /** Schedules an event that belongs to no process, such as the arrival of a packet. */
  after(delayMs: number, event: () => void): Timer {
    return this.#timers.set(this.nowMs + delayMs, () => this.#due.push(event));
  }

  /** Resolves after this many events of any process. Only one caller can wait at a time. */
  passEvents(count: number): Promise<void> {
    return new Promise((resolve) => this.#countdown = { left: Math.ceil(count) || 1, resolve });
  }

  /** Runs events until `story` has settled, and returns its result. */
  async run<T>(story: Promise<T>): Promise<T> {
    let isOver = false;
    void Promise.allSettled([story]).then(() => isOver = true);
    for (await this.#settle(); !isOver; await this.#settle()) {
      if (this.#due.length === 0) {
        this.nowMs = this.#timers.nextMs ?? assert.fail("all processes wait for ever");
        this.#timers.run(this.nowMs);
      }
      this.#due.shift()!();
      if (this.#countdown && --this.#countdown.left === 0) this.#countdown.resolve();
    }
    return await story;
  }

  /** Waits for all consequences of an event. Node's HTTP/2 defers some of them with the real `setImmediate`. */
  async #settle(): Promise<void> {
    do {
      await realTurn();
    } while (process.getActiveResourcesInfo().includes("Immediate"));
  }
}

/** There is only one, because it stands behind the global timers. */
export const scheduler = new Scheduler();

/** A simulated process. Its timers and the results of its I/O are its events, so without them none of its code runs. */
export class Process {
  readonly startedMs = scheduler.clockMs;
  /** What the kernel closes at the end of the process. */
  readonly resources = new Set<() => void>();
  #isAlive = true;
  /** Events that wait while the process is suspended. */
  #backlog: (() => void)[] | undefined;

  constructor(readonly host: Host) {}

  /** The process whose code is running; undefined outside of the simulation. */
  static get running(): Process | undefined {
    return context.getStore();
  }

  /** Like {@linkcode running}, but throws outside of the simulation. */
  static get current(): Process {
    return context.getStore() ?? assert.fail("no simulated process is running");
  }

  get isAlive(): boolean {
    return this.#isAlive;
  }

  /** Calls `code` now. It and all that it starts belong to this process. */
  run<T>(code: () => T): T {
    return context.run(this, code);
  }

  /** Schedules an event of this process. Returns a function that cancels it. */
  after(delayMs: number, event: () => void): () => void {
    let isCanceled = false;
    const fire = () => {
      if (isCanceled || !this.#isAlive) return;
      if (this.#backlog === undefined) this.run(event);
      else this.#backlog.push(fire);
    };
    const timer = scheduler.after(delayMs, fire);
    return () => {
      isCanceled = true;
      timer.cancel();
    };
  }

  /** Passes on the result of another process's work as an event of this one. */
  receive<T>(work: Promise<T>): Promise<T> {
    return work.finally(() => new Promise<void>((resolve) => this.after(0, resolve)));
  }

  /** Like SIGSTOP. */
  suspend(): void {
    this.#backlog ??= [];
  }

  /** Like SIGCONT. */
  resume(): void {
    for (const fire of this.#backlog ?? []) scheduler.after(0, fire);
    this.#backlog = undefined;
  }

  /** Like SIGKILL: no `finally` and no disposal runs. */
  kill(): void {
    this.#isAlive = false;
    for (const close of this.resources) close();
    this.resources.clear();
  }
}
