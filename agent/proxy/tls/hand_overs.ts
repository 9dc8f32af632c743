import { sleep } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";

export interface HandOversOptions {
  /** How long the old TLS listeners stay open after new ones have replaced them, in milliseconds. */
  openMs: number;
  /** Serializes an action with all other changes to the workers. */
  serially(action: () => Promise<void>): Promise<void>;
  /** Opens new TLS listeners in all workers. */
  open(): Promise<void>;
  /** Closes the old TLS listeners after `open` has replaced them. */
  close(): Promise<unknown>;
  log: Pick<Log, "error">;
}

/**
 * Graceful replacement of the proxy's TLS listeners. If a listener closes at the moment when a TCP handshake
 * completes, the kernel resets the connection. Therefore the old listeners stay open for a while, and
 * `preferNewest` directs new connections to the new listeners.
 */
export class HandOvers implements AsyncDisposable {
  /**
   * The pending replacement of the proxy's TLS listeners, which concurrent callers share. Undefined once it
   * has started.
   */
  #queued?: Promise<void>;
  /** Resolves once the latest replacement of the proxy's TLS listeners is complete. Never rejects. */
  #previous: Promise<void> = Promise.resolve();
  readonly #disposing = new AbortController();

  constructor(private readonly options: HandOversOptions) {}

  /**
   * Replaces all TLS listeners. Resolves once the new listeners receive all new connections. Concurrent calls
   * share one queued replacement.
   */
  request(): Promise<void> {
    return this.#queued ??= this.#replace();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#disposing.abort();
    await this.#previous;
  }

  async #replace(): Promise<void> {
    await this.#previous;
    await this.options.serially(async () => {
      this.#queued = undefined;
      if (this.#disposing.signal.aborted) return;
      const opened = this.options.open();
      this.#previous = opened.catch(() => {}).then(() => this.#close()); // The next replacement of the listeners waits until the old ones are closed. Ignore an error here, because `await opened` below throws it.
      await opened;
    });
  }

  async #close(): Promise<void> {
    const { openMs, close, log } = this.options;
    const { signal } = this.#disposing;
    try {
      await sleep(openMs, signal);
      await close();
    } catch (error) {
      if (!signal.aborted) {
        log.error("cannot close the proxy's old listeners after a change of certificates", {
          reason: reasonOf(error),
        });
      }
    }
  }
}
