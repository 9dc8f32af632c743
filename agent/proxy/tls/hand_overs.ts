import { sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { isWithin } from "../io/deadlines.ts";

export interface HandOversOptions {
  /** Time for which replaced listeners stay open, milliseconds. */
  openMs: number;
  /** Serializes an action with all other changes to the workers. */
  serially(action: () => Promise<void>): Promise<void>;
  /** Opens new TLS listeners in all workers. */
  open(): Promise<void>;
  /** Closes the listeners that were replaced. */
  close(): Promise<unknown>;
  log: Pick<Log, "warn" | "error">;
}

/**
 * Graceful replacement of the proxy's TLS listeners. If a listener closes at the moment when a TCP handshake completes, the kernel
 * resets the connection. Therefore, replaced listeners stay open for a while, and `preferNewest` directs new connections
 * to the new ones.
 */
export class HandOvers implements AsyncDisposable {
  /** Queued replacement; undefined once it has started. */
  #queued?: Promise<void>;
  /** Resolves once the last replacement is complete. Never rejects. */
  #previous: Promise<void> = Promise.resolve();
  readonly #disposing = new AbortController();

  constructor(private readonly options: HandOversOptions) {}

  /**
   * Replaces all TLS listeners. Resolves once the new ones receive all new connections. Concurrent calls share a queued replacement.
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
      this.#previous = opened.catch(() => {}).then(() => this.#close()); // the caller receives the error
      await opened;
    });
  }

  async #close(): Promise<void> {
    const { openMs, close, log } = this.options;
    const { signal } = this.#disposing;
    try {
      await sleep(openMs, signal);
      using _migration = await migrateConnections(log, signal);
      await close();
    } catch (error) {
      if (!signal.aborted) log.error("replaced proxy listeners not closed", { reason: reasonOf(error) });
    }
  }
}

const SETTING = "/proc/sys/net/ipv4/tcp_migrate_req";
/**
 * Timeout for acquiring the lock, in milliseconds. Another proxy on this machine holds the lock while it replaces its listeners.
 */
const LOCK_WAIT_MS = 10_000;

/**
 * Enables the kernel setting tcp_migrate_req until the result is disposed. When a listener closes, the kernel then moves the
 * connections in its accept queue to a newer listener of the port, instead of resetting them.
 *
 * A lock ensures that only one proxy per machine changes the setting at a time; otherwise, one proxy could restore it while another
 * still needs it. The wait for the lock is bounded, because any process can hold it. Rejects with the reason of `signal` if that aborts
 * during the wait.
 */
export async function migrateConnections(log: Pick<Log, "warn">, signal: AbortSignal): Promise<Disposable> {
  using stack = new DisposableStack();
  const file = await Deno.open(SETTING).catch(() => undefined); // reported below
  if (file !== undefined) {
    stack.use(file);
    await isWithin(untilAborted(file.lock(true), signal), LOCK_WAIT_MS);
  }
  try {
    const before = await Deno.readTextFile(SETTING);
    if (before !== "1\n") {
      await Deno.writeTextFile(SETTING, "1\n");
      stack.defer(() => Deno.writeTextFileSync(SETTING, before));
    }
  } catch (error) {
    log.warn("connections arriving during the certificate change may be reset", {
      setting: SETTING,
      error: String(error),
    });
  }
  return stack.move();
}
