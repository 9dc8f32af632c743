import { isDeepStrictEqual } from "node:util";
import type { Verify } from "../rules/password_checks.ts";
import type { PasswordAnswer, PasswordQuestion } from "../rules/password_thread.ts";
import type { Notice } from "../telemetry/notices.ts";
import type { ProxyStats, StaleRoute } from "../types.ts";
import type { ProxyWorker, WorkerCall, WorkerMessage, WorkerSettings } from "./proxy_worker.ts";
import { setReplyTimeout, starvedMsOf, watchStarvation } from "./reply_timeout.ts";
import { everyTick } from "../../../runtime/lib/ticks.ts";

/** Timeout for a worker's reply, in milliseconds. After that, the worker counts as crashed; see `setReplyTimeout`. */
const REPLY_TIMEOUT_MS = 15_000;
/** Timeout for starting a worker, milliseconds: loading its modules takes time on a busy machine. */
const START_TIMEOUT_MS = 60_000;
/** Interval at which a worker's counters are fetched, milliseconds. After a crash, the last fetched values are used. */
const SAMPLE_MS = 1_000;
/** Number of samples that are skipped after one without a change, so that an idle worker sleeps. */
const IDLE_SKIPS = 4;

export interface WorkerHandleOptions {
  createWorker(): Worker;
  /** Called if the worker crashes or does not respond. `last` contains its last fetched counters, up to five seconds old. */
  onDeath(reason: string, last?: ProxyStats): void;
  onStale?(route: StaleRoute): void;
  onNotice(notice: Notice): void;
  /** Called with lines of the access log. */
  onAccess?(lines: string): void;
  /** Called when a request arrives for the sleeping workload with this address, so that the agent wakes the workload. */
  onWanted(address: string): void;
  verify: Verify;
}

/** The methods of an object in another thread. A call resolves with undefined if the thread crashes. */
type Remote<T> = {
  [Name in keyof T]: T[Name] extends (...args: infer Args) => infer Result
    ? (...args: Args) => Promise<Awaited<Result> | undefined>
    : never;
};

/** The supervisor's handle to a worker thread: calls its methods, and detects crashes. */
export class WorkerHandle {
  /** The worker's methods. A crash during a call is not an error, because the next worker gets all settings. */
  readonly remote = this.#remote(REPLY_TIMEOUT_MS);
  readonly #worker: Worker;
  /** Functions that end the pending calls, by id. */
  readonly #waiting = new Map<number, (result: unknown) => void>();
  readonly #sampler: Disposable;
  #nextId = 1;
  /** Reason why the thread has ended; undefined while it runs. */
  #ended?: string;
  #started = false;
  #last?: ProxyStats;
  #skips = 0;
  /** The worker's directory below /proc, once it has reported that. */
  #thread?: string;

  constructor(private readonly options: WorkerHandleOptions) {
    this.#worker = options.createWorker();
    this.#worker.addEventListener("message", ({ data }: MessageEvent<WorkerMessage>) => {
      if (data.type === "stale") options.onStale?.(data.route);
      else if (data.type === "thread") this.#thread = data.directory;
      else if (data.type === "notice") options.onNotice(data.notice);
      else if (data.type === "wanted") options.onWanted(data.address);
      else if (data.type === "access") options.onAccess?.(data.lines);
      else if (data.type === "result") this.#waiting.get(data.id)?.(data.result);
      else void this.#verify(data);
    });
    this.#worker.addEventListener("error", (event) => {
      event.preventDefault();
      this.#die(event.message);
    });
    this.#worker.addEventListener("messageerror", () => this.#die("a message could not be read"));
    this.#sampler = everyTick(SAMPLE_MS, () => void this.#sample());
  }

  get isStarted(): boolean {
    return this.#started && this.#ended === undefined;
  }

  /** Throws an Error if the worker crashes during its start. */
  async start(settings: WorkerSettings): Promise<void> {
    await this.#call("start", [settings], START_TIMEOUT_MS);
    if (this.#ended !== undefined) throw new Error(`the worker died: ${this.#ended}`);
    this.#started = true;
  }

  drain(address: string, timeoutMs: number): Promise<void> {
    return this.#remote(timeoutMs + REPLY_TIMEOUT_MS).drain(address, timeoutMs);
  }

  /**
   * Returns the worker's counters; undefined if the worker crashes during the call, because {@linkcode WorkerHandleOptions.onDeath}
   * has then received them.
   */
  async stats(): Promise<ProxyStats | undefined> {
    return this.#last = await this.remote.stats();
  }

  /** Waits up to `graceMs` for requests in flight, then terminates the thread. */
  async stop(graceMs: number): Promise<void> {
    await this.#remote(graceMs + REPLY_TIMEOUT_MS).stop();
    this.#end("it has been stopped");
  }

  async #sample(): Promise<void> {
    if (!this.#started || this.#skips-- > 0) return;
    const before = this.#last;
    // A worker that is slow to reply gets no further questions.
    this.#skips = Infinity;
    this.#skips = isDeepStrictEqual(await this.stats(), before) ? IDLE_SKIPS : 0;
  }

  async #verify({ password, hash }: PasswordQuestion): Promise<void> {
    const answer: PasswordAnswer = {
      type: "passwordChecked",
      isRight: await this.options.verify(password, hash),
    };
    if (this.#ended === undefined) this.#worker.postMessage(answer);
  }

  #remote(timeoutMs: number): Remote<ProxyWorker> {
    return new Proxy({} as Remote<ProxyWorker>, {
      get: (_target, name: keyof ProxyWorker) => (...args: unknown[]) => this.#call(name, args, timeoutMs),
    });
  }

  async #call(type: WorkerCall["type"], args: unknown[], timeoutMs: number): Promise<unknown> {
    if (this.#ended !== undefined) return undefined;
    const id = this.#nextId++;
    const { promise, resolve } = Promise.withResolvers();
    this.#waiting.set(id, resolve);
    const cancel = setReplyTimeout(() => this.#die(`no reply to "${type}" in ${timeoutMs} ms`), {
      timeoutMs,
      // A worker reports its thread only after it has loaded its modules, which is most of its start.
      starvedMs: type === "start" ? watchStarvation() : () => starvedMsOf(this.#thread),
    });
    try {
      this.#worker.postMessage({ type, id, args });
      return await promise;
    } finally {
      cancel();
      this.#waiting.delete(id);
    }
  }

  #die(reason: string): void {
    if (this.#ended !== undefined) return;
    this.#end(reason);
    this.options.onDeath(reason, this.#last);
  }

  #end(reason: string): void {
    this.#ended = reason;
    this.#sampler[Symbol.dispose]();
    this.#worker.terminate();
    for (const resolve of this.#waiting.values()) resolve(undefined);
  }
}
