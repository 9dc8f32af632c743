import { setTimeout as delay } from "node:timers/promises";
import type { ContainerdClient } from "../containerd/client.ts";
import { probe } from "../containerd/ready.ts";
import type { GarbageReport } from "../engine.ts";
import { RuntimeError } from "../lib/errors.ts";
import type { Log } from "../lib/log.ts";

/** Exponential backoff for polling an unreachable containerd, milliseconds. */
const LOOK_MS = { first: 50, last: 1_000 };
/**
 * Maximum number of attempts at a garbage collection that fails because containerd becomes unreachable again. Afterwards, leftovers
 * remain until the next regular garbage collection.
 */
const MAX_COLLECTIONS = 5;

/** Options of {@linkcode Leftovers}. */
export interface LeftoversOptions {
  client: ContainerdClient;
  collect(): Promise<GarbageReport>;
  log: Log;
}

/**
 * Cleans up after operations whose rollback failed because containerd was unreachable. Collects garbage as soon as containerd
 * responds again.
 */
export class Leftovers implements AsyncDisposable {
  readonly #options: LeftoversOptions;
  readonly #closing = new AbortController();
  #isDue = false;
  #collecting: Promise<void> | undefined;

  constructor(options: LeftoversOptions) {
    this.#options = options;
  }

  /**
   * Requests a garbage collection after an operation with an incomplete rollback. Resolves once the
   * collection has ended. Never rejects.
   */
  add(): Promise<void> {
    if (this.#closing.signal.aborted) return Promise.resolve();
    this.#isDue = true;
    return this.#collecting ??= this.#collectAll().finally(() => this.#collecting = undefined);
  }

  async #collectAll(): Promise<void> {
    const { signal } = this.#closing;
    let left = MAX_COLLECTIONS;
    try {
      for (let pauseMs = LOOK_MS.first; this.#isDue; pauseMs = Math.min(pauseMs * 2, LOOK_MS.last)) {
        await delay(pauseMs, undefined, { signal });
        if (await probe(this.#options.client, signal) === undefined) continue;
        this.#isDue = false;
        if (await this.#isAwayAgain() && --left > 0) this.#isDue = true;
      }
    } catch (error) {
      if (!signal.aborted) {
        this.#options.log.error("cannot collect what is left over", { error: String(error) });
      }
    }
  }

  /** Collects garbage. Returns true if containerd became unreachable meanwhile. */
  async #isAwayAgain(): Promise<boolean> {
    try {
      const report = await this.#options.collect();
      this.#options.log.info("collected what was left over", { ...report });
      return false;
    } catch (error) {
      // All failures were logged.
      return error instanceof RuntimeError && error.code === "unavailable";
    }
  }

  /** Ends the polling and waits for a running collection. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await this.#collecting;
  }
}
