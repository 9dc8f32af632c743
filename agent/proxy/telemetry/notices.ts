import type { Counters } from "./counters.ts";

/** Maximum number of distinct log messages per worker and minute. Further messages are dropped. */
export const MAX_NOTICES = 64;
/** Minimum interval between identical log messages, in milliseconds. */
const INTERVAL_MS = 60_000;

/** An entry for the agent's log. */
export interface Notice {
  level: "warn" | "error";
  message: string;
  fields: Record<string, string | number>;
}

export interface NoticesOptions {
  counters: Counters;
  /** Monotonic clock, milliseconds. */
  now: () => number;
  /** Sends a log message from this worker to the thread that writes the log. */
  post(notice: Notice): void;
}

/** Log of one worker, rate-limited so that clients and workloads cannot flood it. */
export class Notices {
  readonly #sentMs = new Map<string, number>();

  constructor(private readonly options: NoticesOptions) {}

  /** Sends a warning, unless one with the same `key` was sent within the last minute. */
  warn(key: string, message: string, fields: Notice["fields"]): void {
    this.#send(key, { level: "warn", message, fields });
  }

  /**
   * Counts and logs an unexpected exception that has aborted a connection. Other connections are not
   * affected.
   */
  fault(error: unknown): void {
    this.options.counters.faults++;
    const stack = error instanceof Error && error.stack ? error.stack : String(error);
    // Deduplicates by code location, because the message may contain data from a client.
    const key = /\n\s*at .*/.exec(stack)?.[0] ?? "fault";
    this.#send(key, { level: "error", message: "proxy connection failed unexpectedly", fields: { stack } });
  }

  #send(key: string, notice: Notice): void {
    const nowMs = this.options.now();
    const sentMs = this.#sentMs.get(key);
    if (sentMs !== undefined && nowMs - sentMs < INTERVAL_MS) return;
    for (const [other, ms] of this.#sentMs) if (nowMs - ms >= INTERVAL_MS) this.#sentMs.delete(other);
    if (this.#sentMs.size >= MAX_NOTICES) return;
    this.#sentMs.set(key, nowMs);
    this.options.post(notice);
  }
}
