import { type HandshakeQuestion, MainHandshakes } from "../hop/handshake.ts";
import { fingerprintOf } from "../hop/protocol.ts";
import type { Notice } from "../telemetry/notices.ts";
import type {
  HopIdentity,
  PortFailure,
  ProxyStats,
  StaleRoute,
  WorkloadActivity,
  WorkloadRequests,
} from "../types.ts";
import type { WorkerNews, WorkerReply, WorkerRequest } from "./messages.ts";

/** Timeout for a worker's reply, in milliseconds. After that, the worker counts as crashed. */
const REPLY_TIMEOUT_MS = 15_000;
/** Timeout for starting a worker, milliseconds: loading its modules takes time on a busy machine. */
const START_TIMEOUT_MS = 60_000;
/** Interval at which a worker's counters are fetched, milliseconds. After a crash, the last fetched values are used. */
const SAMPLE_MS = 1_000;

export interface WorkerHandleOptions {
  createWorker(): Worker;
  /** Called if the worker crashes or does not respond. `last` contains its last fetched counters, up to a second old. */
  onDeath(reason: string, last?: ProxyStats): void;
  onStale?(route: StaleRoute): void;
  onNotice(notice: Notice): void;
  /** Called with lines of the access log. */
  onAccess?(lines: string): void;
  /** Called when a request arrives for the sleeping workload with this address, so that the agent wakes the workload. */
  onWanted(address: string): void;
  /** Called when a TLS listener has reached {@linkcode ProxyLimits.maxServerNames}. The TLS listeners must then be replaced. */
  onCrowded(): void;
}

type FromWorker = WorkerReply | WorkerNews | HandshakeQuestion;
type Body<Type extends WorkerRequest["type"]> = Omit<Extract<WorkerRequest, { type: Type }>, "type" | "id">;

/** The supervisor's handle to a worker thread, with request-reply messages and crash detection. */
export class WorkerHandle {
  readonly #worker: Worker;
  readonly #waiting = new Map<number, PromiseWithResolvers<WorkerReply>>();
  readonly #sampler: ReturnType<typeof setInterval>;
  readonly #handshakes = new MainHandshakes((answer) => this.#dead || this.#worker.postMessage(answer));
  #nextId = 1;
  #dead = false;
  #started = false;
  #last?: ProxyStats;

  constructor(private readonly options: WorkerHandleOptions) {
    this.#worker = options.createWorker();
    this.#worker.addEventListener("message", ({ data }: MessageEvent<FromWorker>) => {
      if (data.type === "stale") options.onStale?.(data.route);
      else if (data.type === "notice") options.onNotice(data.notice);
      else if (data.type === "crowded") options.onCrowded();
      else if (data.type === "wanted") options.onWanted(data.address);
      else if (data.type === "access") options.onAccess?.(data.lines);
      else if (data.type === "handshake" || data.type === "handshakeEnded") this.#handshakes.receive(data);
      else this.#settle(data);
    });
    this.#worker.addEventListener("error", (event) => {
      event.preventDefault();
      this.#die(event.message);
    });
    this.#worker.addEventListener("messageerror", () => this.#die("a message could not be read"));
    this.#sampler = setInterval(() => {
      // The call fails only if the worker crashes, which is reported separately.
      if (this.#started) this.stats().catch(() => {});
    }, SAMPLE_MS);
  }

  get isDead(): boolean {
    return this.#dead;
  }

  get isStarted(): boolean {
    return this.#started && !this.#dead;
  }

  async start(body: Body<"start">): Promise<void> {
    await this.#ask({ type: "start", ...body }, START_TIMEOUT_MS);
    this.#started = true;
  }

  async apply(body: Body<"apply">): Promise<PortFailure[]> {
    const reply = await this.#ask({ type: "apply", ...body });
    return reply.type === "done" ? reply.failures : [];
  }

  async setCertificates(body: Body<"certificates">): Promise<PortFailure[]> {
    const reply = await this.#ask({ type: "certificates", ...body });
    return reply.type === "done" ? reply.failures : [];
  }

  async closeReplaced(): Promise<void> {
    await this.#ask({ type: "closeReplaced" });
  }

  async setChallenges(body: Body<"challenges">): Promise<PortFailure[]> {
    const reply = await this.#ask({ type: "challenges", ...body });
    return reply.type === "done" ? reply.failures : [];
  }

  async hop({ identity: { prover, ...identity } }: { identity: HopIdentity }): Promise<PortFailure[]> {
    this.#handshakes.prover = prover;
    const fingerprint = fingerprintOf(identity.certificate.cert);
    const reply = await this.#ask({ type: "hop", identity, fingerprint });
    return reply.type === "done" ? reply.failures : [];
  }

  async relay(body: Body<"relay">): Promise<PortFailure[]> {
    const reply = await this.#ask({ type: "relay", ...body });
    return reply.type === "done" ? reply.failures : [];
  }

  /**
   * Holds, forwards or rejects the requests for a workload of this node, or only queries its activity. Returns the number of
   * requests in progress and the idle time; undefined if the worker crashes.
   */
  async changeSleep(body: Body<"sleep">): Promise<WorkloadActivity | undefined> {
    try {
      const reply = await this.#ask({ type: "sleep", ...body });
      return reply.type === "use" ? reply.use : undefined;
    } catch (error) {
      if (!this.#dead) throw error;
    }
  }

  async drain(body: Body<"drain">): Promise<PortFailure[]> {
    const reply = await this.#ask({ type: "drain", ...body }, body.timeoutMs + REPLY_TIMEOUT_MS);
    return reply.type === "done" ? reply.failures : [];
  }

  /**
   * Returns the worker's counters; undefined if the worker crashes during the call, because {@linkcode WorkerHandleOptions.onDeath}
   * has then received them.
   */
  async stats(): Promise<ProxyStats | undefined> {
    try {
      const reply = await this.#ask({ type: "stats" });
      if (reply.type === "stats") this.#last = reply.stats;
      return this.#last;
    } catch (error) {
      if (!this.#dead) throw error;
    }
  }

  /** Returns the worker's request counters for each workload; empty if the worker crashes during the call. */
  async requests(): Promise<WorkloadRequests[]> {
    try {
      const reply = await this.#ask({ type: "requests" });
      return reply.type === "requests" ? reply.workloads : [];
    } catch (error) {
      if (!this.#dead) throw error;
      return [];
    }
  }

  /** Waits up to `graceMs` for requests in flight, then terminates the thread. */
  async stop(graceMs: number): Promise<void> {
    try {
      if (!this.#dead) await this.#ask({ type: "stop" }, graceMs + REPLY_TIMEOUT_MS);
    } catch (error) {
      if (!this.#dead) throw error;
    } finally {
      this.#end(new Error("the worker has been stopped"));
    }
  }

  #ask(request: DistributiveOmit<WorkerRequest, "id">, timeoutMs = REPLY_TIMEOUT_MS): Promise<WorkerReply> {
    if (this.#dead) return Promise.reject(new Error("the worker is dead"));
    const id = this.#nextId++;
    const waiting = Promise.withResolvers<WorkerReply>();
    this.#waiting.set(id, waiting);
    const timer = setTimeout(() => this.#die(`no reply to "${request.type}" in ${timeoutMs} ms`), timeoutMs);
    this.#worker.postMessage({ ...request, id });
    return waiting.promise.finally(() => clearTimeout(timer));
  }

  #settle(reply: WorkerReply): void {
    this.#waiting.get(reply.id)?.resolve(reply);
    this.#waiting.delete(reply.id);
  }

  #die(reason: string): void {
    if (this.#dead) return;
    this.#end(new Error(`the worker died: ${reason}`));
    this.options.onDeath(reason, this.#last);
  }

  #end(error: Error): void {
    this.#dead = true;
    clearInterval(this.#sampler);
    this.#worker.terminate();
    for (const waiting of this.#waiting.values()) waiting.reject(error);
    this.#waiting.clear();
  }
}

type DistributiveOmit<T, K extends PropertyKey> = T extends unknown ? Omit<T, K> : never;
