import { isDeepStrictEqual } from "node:util";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import { Link } from "../rpc/link.ts";
import { type ReplyTimeout, starvedMsOf, watchStarvation } from "../rpc/reply_timeout.ts";
import { workerTransport } from "../rpc/thread_transport.ts";
import type { ProxyStats } from "../types.ts";
import type { ProxyWorker, SupervisorCalls, WorkerSettings } from "./proxy_worker.ts";

/** Timeout for a worker's reply, in milliseconds. After that, the worker counts as crashed; see `setReplyTimeout`. */
const REPLY_TIMEOUT_MS = 15_000;
/** Timeout for starting a worker, milliseconds: loading its modules takes time on a busy machine. */
const START_TIMEOUT_MS = 60_000;
/** Interval at which a worker's counters are fetched, milliseconds. After a crash, the last fetched values are used. */
const SAMPLE_MS = 1_000;
/**
 * If a worker's counters have not changed, the next this many periodic fetches of them are skipped, so that
 * an idle worker thread can sleep.
 */
const IDLE_SKIPS = 4;
/**
 * The close reason for a worker that was stopped on purpose. Any other reason means that the worker has
 * failed.
 */
const STOPPED = "it has been stopped";

/**
 * The methods that the main thread can call in a worker. `start` must be called first, and returns the
 * thread's directory below /proc.
 */
type WorkerMethod = "start" | keyof ProxyWorker;

export interface WorkerHandleOptions {
  createWorker(): Worker;
  /**
   * Called if the worker crashes or does not respond. `last` contains the worker's last fetched counters,
   * which are up to five seconds old.
   */
  onDeath(reason: string, last?: ProxyStats): void;
  supervisor: SupervisorCalls;
}

/** The methods of an object in another thread. A call resolves with undefined if the thread crashes. */
type Remote<T> = {
  [Name in keyof T]: T[Name] extends (...args: infer Args) => infer Result
    ? (...args: Args) => Promise<Awaited<Result> | undefined>
    : never;
};

/** The supervisor's handle to a worker thread. It calls the worker's methods, and detects crashes. */
export class WorkerHandle {
  /**
   * The worker's methods. A crash during a call is not an error, because the replacement worker receives all
   * settings again.
   */
  readonly remote = this.#remote(REPLY_TIMEOUT_MS);
  readonly #link: Link<Record<WorkerMethod, (...args: unknown[]) => unknown>>;
  #started = false;
  #last?: ProxyStats;
  #skips = 0;
  /** The worker thread's directory below /proc. Undefined until the worker has reported it. */
  #thread?: string;

  constructor({ createWorker, supervisor, onDeath }: WorkerHandleOptions) {
    this.#link = new Link(
      workerTransport(createWorker()),
      (method, args) => Reflect.apply(supervisor[method as keyof SupervisorCalls], supervisor, args),
    );
    const sampler = repeat(() => this.#sample(), { everyMs: SAMPLE_MS });
    void this.#link.closed.then((reason) => {
      sampler[Symbol.dispose]();
      if (reason !== STOPPED) onDeath(reason, this.#last);
    });
  }

  get isStarted(): boolean {
    return this.#started && !this.#link.isClosed;
  }

  /** Starts the worker with the given settings. Throws an Error if the worker crashes while starting. */
  async start(settings: WorkerSettings): Promise<void> {
    // Do not count the time spent waiting for a CPU towards the start timeout. That wait is measured for the
    // whole process, because the id of the worker's thread is unknown until the worker has started.
    const timeout = { timeoutMs: START_TIMEOUT_MS, starvedMs: watchStarvation() };
    this.#thread = await this.#call("start", [settings], timeout) as string | undefined;
    if (this.#link.isClosed) throw new Error(`the worker died: ${await this.#link.closed}`);
    this.#started = true;
  }

  drain(address: string, timeoutMs: number): Promise<void> {
    return this.#remote(timeoutMs + REPLY_TIMEOUT_MS).drain(address, timeoutMs);
  }

  /**
   * Returns the worker's counters. Returns undefined if the worker crashes during the call; its last counters
   * are then passed to {@linkcode WorkerHandleOptions.onDeath} instead.
   */
  async stats(): Promise<ProxyStats | undefined> {
    return this.#last = await this.remote.stats();
  }

  /** Waits up to `graceMs` for requests in flight, then terminates the thread. */
  async stop(graceMs: number): Promise<void> {
    await this.#remote(graceMs + REPLY_TIMEOUT_MS).stop();
    this.#link.close(STOPPED);
  }

  async #sample(): Promise<void> {
    if (!this.#started || this.#skips-- > 0) return;
    const before = this.#last;
    this.#skips = isDeepStrictEqual(await this.stats(), before) ? IDLE_SKIPS : 0;
  }

  #remote(timeoutMs: number): Remote<ProxyWorker> {
    const timeout = { timeoutMs, starvedMs: () => starvedMsOf(this.#thread) };
    return new Proxy({} as Remote<ProxyWorker>, {
      get: (_target, name: keyof ProxyWorker) => (...args: unknown[]) => this.#call(name, args, timeout),
    });
  }

  /**
   * Calls a method of the worker. An exception in the method terminates the worker, because a change may have
   * been only half applied.
   */
  #call(method: WorkerMethod, args: unknown[], timeout: ReplyTimeout): Promise<unknown> {
    return this.#link.callWithin(timeout, method, ...args).catch((error) =>
      this.#link.close(reasonOf(error))
    );
  }
}
