import { statSync } from "node:fs";
import { isDiskFull, reasonOf } from "../lib/errors.ts";
import type { Log } from "../lib/log.ts";

/** Interval at which a failed check is repeated, and at which the runtime's program is examined for changes, milliseconds. */
const INTERVAL_MS = 5_000;

/** Options of {@linkcode RuntimeCheck}. */
export interface RuntimeCheckOptions {
  /** Returns the path of the default runtime. Throws if it or its shim is missing. */
  findProgram(): string;
  /** Runs a container with this program. Throws the reason if that fails. */
  probe(program: string, signal: AbortSignal): Promise<void>;
  log: Log;
}

/**
 * Finds out whether this node can start containers, by running one. Repeats that while it fails, after the runtime's program has
 * changed, and on request. Until a check ends, the previous result applies, so a slow runtime does not count as broken.
 */
export class RuntimeCheck implements AsyncDisposable {
  /** Why this node cannot start containers, with the way out. Undefined if it can, and before the first result. */
  failure: string | undefined;
  /** Whether the first check has ended. */
  hasResult = false;
  readonly #options: RuntimeCheckOptions;
  readonly #stopped = new AbortController();
  #onResult?: (failure: string | undefined) => void;
  #timer?: ReturnType<typeof setInterval>;
  #running?: Promise<void>;
  /** Identity of the program at the last check. */
  #checked = "";

  constructor(options: RuntimeCheckOptions) {
    this.#options = options;
  }

  /** Starts checking. Calls `onResult` with the first result and with each change. */
  start(onResult?: (failure: string | undefined) => void): void {
    this.#onResult = onResult;
    this.#timer = setInterval(() => {
      if (this.failure !== undefined || this.#identity() !== this.#checked) void this.repeat();
    }, INTERVAL_MS);
    void this.repeat();
  }

  /** Checks again, or joins the check in progress. Does nothing before {@linkcode start}. Never rejects. */
  repeat(): Promise<void> {
    if (this.#timer === undefined) return Promise.resolve();
    return this.#running ??= this.#check().finally(() => this.#running = undefined);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    clearInterval(this.#timer);
    this.#timer = undefined;
    this.#stopped.abort();
    await this.#running;
  }

  async #check(): Promise<void> {
    const { findProgram, probe } = this.#options;
    const { signal } = this.#stopped;
    this.#checked = this.#identity();
    try {
      await probe(findProgram(), signal);
      this.#record(undefined);
    } catch (error) {
      if (signal.aborted) return;
      const reason = reasonOf(error);
      // A full disk says nothing about the runtime, and the node must accept the commands that free space.
      this.#record(isDiskFull(error) ? this.failure : failureOf(reason));
    }
  }

  #record(failure: string | undefined): void {
    const { log } = this.#options;
    const { failure: before, hasResult } = this;
    this.failure = failure;
    this.hasResult = true;
    if (hasResult && failure === before) return;
    if (failure === undefined && before !== undefined) log.info("this node can start containers again");
    if (failure !== undefined && before === undefined) {
      log.error("this node takes no workloads", { reason: failure });
    }
    this.#onResult?.(failure);
  }

  /** Returns a text that changes when the program is replaced or removed. */
  #identity(): string {
    try {
      const { dev, ino, ctimeMs } = statSync(this.#options.findProgram());
      return `${dev} ${ino} ${ctimeMs}`;
    } catch (error) {
      return reasonOf(error);
    }
  }
}

function failureOf(reason: string): string {
  return `runc cannot start a container (${reason}); ` +
    "repair or reinstall the packages runc and containerd, and the agent recovers by itself";
}
