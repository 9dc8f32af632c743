import type { NodeMemory } from "../../../runtime/memory/mod.ts";
import { withOomKillPriority } from "../../../runtime/memory/oom_priority.ts";
import type { Command } from "../../../runtime/volumes/sandbox.ts";
import { RESTIC_GROWTH_MS, RESTIC_PEAK_BYTES, RESTIC_SMALL_BYTES } from "./limits.ts";

/** How often the free memory is measured again while a process waits for it, in milliseconds. */
const POLL_MS = 1_000;

export interface ResticProcessesOptions {
  /** The containerd namespace whose containers' memory limit restic shares. */
  containerdNamespace?: string;
  /** Measures the node's free memory. Without it, no process waits. */
  memory?: Pick<NodeMemory, "measure">;
}

export interface ReservationRequest {
  /** How many processes the caller would like to run at once; 1 by default. */
  wanted?: number;
  /**
   * Whether other nodes wait for the caller while they hold reservations of their own. Such a request does not wait
   * for long-running processes, however little memory is free, because two backups could otherwise deadlock.
   */
  isAwaited?: boolean;
  signal?: AbortSignal;
}

/** The permission to run up to `count` restic processes at once, until it is disposed. */
export interface Reservation extends Disposable {
  readonly count: number;
}

interface Waiter extends Required<Omit<ReservationRequest, "signal">> {
  grant(reservation: Reservation): void;
}

/**
 * Runs only as many restic processes as a node's free memory allows, across all of its backups, restores and uploads.
 * One process can always run.
 *
 * A new process has not allocated its memory yet, so it counts with {@linkcode RESTIC_PEAK_BYTES} at first. After
 * {@linkcode RESTIC_GROWTH_MS}, the measured free memory accounts for it.
 */
export class ResticProcesses {
  readonly #options: ResticProcessesOptions;
  /** The reservations. `sinceMs` is a monotonic time. */
  readonly #held = new Set<{ count: number; sinceMs: number }>();
  /** The requests that wait for memory, oldest first. */
  readonly #waiting = new Set<Waiter>();
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(options: ResticProcessesOptions = {}) {
    this.#options = options;
  }

  /**
   * Waits until at least one more process fits into the memory, and reserves as many of the wanted ones as fit. Throws
   * the signal's reason if it aborts meanwhile.
   */
  async reserve({ wanted = 1, isAwaited = false, signal }: ReservationRequest = {}): Promise<Reservation> {
    signal?.throwIfAborted();
    const { promise, resolve, reject } = Promise.withResolvers<Reservation>();
    const waiter: Waiter = { wanted, isAwaited, grant: resolve };
    const leave = (): void => {
      this.#waiting.delete(waiter);
      reject(signal!.reason);
      this.#admit();
    };
    signal?.addEventListener("abort", leave);
    this.#waiting.add(waiter);
    this.#admit();
    return await promise.finally(() => signal?.removeEventListener("abort", leave));
  }

  /** Wraps a restic command so that the kernel kills it before any workload when memory runs out. */
  withOomKillPriority(command: Command): Command {
    return withOomKillPriority(command, this.#options.containerdNamespace);
  }

  #admit(): void {
    clearTimeout(this.#timer);
    if (this.#waiting.size === 0) return;
    const freeBytes = this.#freeBytes();
    for (const waiter of this.#waiting) {
      const count = Math.min(waiter.wanted, this.#room(freeBytes, waiter));
      if (count === 0 && waiter.wanted > 0) continue;
      this.#waiting.delete(waiter);
      waiter.grant(this.#hold(count));
    }
    if (this.#waiting.size > 0) this.#timer = setTimeout(() => this.#admit(), POLL_MS);
  }

  /** Returns how many more processes may start now. */
  #room(freeBytes: number, { isAwaited }: Waiter): number {
    const growing = [...this.#held].filter(({ sinceMs }) => performance.now() - sinceMs < RESTIC_GROWTH_MS)
      .reduce((sum, { count }) => sum + count, 0);
    // An upload can take days, so a process starts beside long-running ones as soon as a small one would fit.
    const fitsOne = this.#held.size === 0 ||
      (growing === 0 && (isAwaited || freeBytes >= RESTIC_SMALL_BYTES));
    return Math.max(fitsOne ? 1 : 0, Math.floor(freeBytes / RESTIC_PEAK_BYTES) - growing);
  }

  #hold(count: number): Reservation {
    const held = { count, sinceMs: performance.now() };
    if (count > 0) this.#held.add(held);
    return {
      count,
      [Symbol.dispose]: () => {
        this.#held.delete(held);
        this.#admit();
      },
    };
  }

  #freeBytes(): number {
    try {
      return this.#options.memory?.measure().freeBytes ?? Infinity;
    } catch {
      return 0; // The adjustment of the containers' memory limit logs the same error.
    }
  }
}
