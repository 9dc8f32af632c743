import { Mutex } from "async-mutex";
import type { Log } from "../../../runtime/lib/log.ts";
import type { Verify } from "./password_checks.ts";

/** Timeout for a check, including the start of the thread, milliseconds. */
const CHECK_TIMEOUT_MS = 60_000;

/** Asks for the check of a password: a worker asks the main thread, which asks the password thread. */
export interface PasswordQuestion {
  type: "password";
  password: string;
  hash: string;
}

/** Answers the last {@linkcode PasswordQuestion}. `isRight` is undefined if the check has failed. */
export interface PasswordAnswer {
  type: "passwordChecked";
  isRight: boolean | undefined;
}

/**
 * The thread that computes the password hashes of all workers, so that guesses stall no event loop and occupy at most one CPU. It starts
 * with the first check. Each worker asks for one check at a time.
 */
export class PasswordThread implements Disposable {
  readonly #queue = new Mutex();
  #worker?: Worker;
  #answer?: (isRight: boolean | undefined) => void;
  #isDisposed = false;

  constructor(private readonly options: { createWorker(): Worker; log: Log }) {}

  readonly verify: Verify = (password, hash) =>
    this.#queue.runExclusive(async () => {
      if (this.#isDisposed) return undefined;
      const { promise, resolve } = Promise.withResolvers<boolean | undefined>();
      this.#answer = resolve;
      const timer = setTimeout(() => this.#fail("it does not answer"), CHECK_TIMEOUT_MS);
      try {
        (this.#worker ??= this.#start()).postMessage(
          { type: "password", password, hash } satisfies PasswordQuestion,
        );
      } catch (error) {
        this.#fail(String(error));
      }
      return await promise.finally(() => clearTimeout(timer));
    });

  [Symbol.dispose](): void {
    this.#isDisposed = true;
    this.#end();
  }

  #start(): Worker {
    const worker = this.options.createWorker();
    worker.addEventListener("message", ({ data }: MessageEvent<PasswordAnswer>) => {
      if (worker === this.#worker) this.#answer?.(data.isRight);
    });
    worker.addEventListener("error", (event) => {
      event.preventDefault();
      this.#fail(event.message);
    });
    return worker;
  }

  /** Ends the thread. The next check starts another. */
  #fail(reason: string): void {
    this.options.log.error("the proxy's thread for passwords has failed", { reason });
    this.#end();
  }

  #end(): void {
    this.#worker?.terminate();
    this.#worker = undefined;
    this.#answer?.(undefined);
  }
}
