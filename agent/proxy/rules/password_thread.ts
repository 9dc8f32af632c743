import { Mutex } from "async-mutex";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { Link } from "../rpc/link.ts";
import { workerTransport } from "../rpc/thread_transport.ts";
import type { Verify } from "./password_checks.ts";

/** Timeout for a check, including the start of the thread, milliseconds. */
const CHECK_TIMEOUT_MS = 60_000;

/**
 * The thread that computes the password hashes of all workers, so that guesses stall no event loop and occupy at most one CPU. It starts
 * with the first check. Each worker asks for one check at a time.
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

  /** Returns the link to the thread, which it starts if none runs. */
  #open(): Link<{ verify: Verify }> {
    if (this.#link === undefined || this.#link.isClosed) {
      this.#link = new Link(workerTransport(this.options.createWorker()), () => {});
    }
    return this.#link;
  }

  /** Ends the thread. The next check starts another. */
  #fail(reason: string): void {
    this.options.log.error("the proxy's thread for passwords has failed", { reason });
    this.#link?.close(reason);
  }
}
