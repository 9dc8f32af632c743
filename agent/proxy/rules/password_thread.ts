import { Mutex } from "async-mutex";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { Link } from "../rpc/link.ts";
import { workerTransport } from "../rpc/thread_transport.ts";
import type { Verify } from "./password_checks.ts";

/** Timeout for a password check, including the start of the thread, in milliseconds. */
const CHECK_TIMEOUT_MS = 60_000;

/**
 * The thread that computes the password hashes for all workers, so that password guessing blocks no event
 * loop and occupies at most one CPU. The thread starts with the first check. Each worker requests one check
 * at a time.
 */
export class PasswordThread implements Disposable {
  readonly #queue = new Mutex();
  #link?: Link<{ verify: Verify }>;
  #isDisposed = false;

  constructor(private readonly options: { createWorker(): Worker; log: Log }) {}

  readonly verify: Verify = (password, hash) =>
    this.#queue.runExclusive(async () => {
      if (this.#isDisposed) return undefined;
      try {
        return await this.#open().callWithin({ timeoutMs: CHECK_TIMEOUT_MS }, "verify", password, hash) ===
          true;
      } catch (error) {
        if (!this.#isDisposed) this.#fail(reasonOf(error));
        return undefined;
      }
    });

  [Symbol.dispose](): void {
    this.#isDisposed = true;
    this.#link?.close("the proxy has stopped");
  }

  /** Returns the link to the password thread, and starts the thread if it is not running. */
  #open(): Link<{ verify: Verify }> {
    if (this.#link === undefined || this.#link.isClosed) {
      this.#link = new Link(workerTransport(this.options.createWorker()), () => {});
    }
    return this.#link;
  }

  /** Terminates the password thread after a failure. The next check starts a new thread. */
  #fail(reason: string): void {
    this.options.log.error("the proxy's thread for passwords has failed", { reason });
    this.#link?.close(reason);
  }
}
