import { AbortScope, sleep } from "../../../runtime/lib/async.ts";
import { backoffMs } from "../../../runtime/lib/backoff.ts";
import { Channel } from "../../../runtime/lib/channel.ts";
import { cannot, reasonOf, type RuntimeError } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { DurableState, StoredDrain } from "../../cluster/state/durable.ts";
import { PAUSED_STAY } from "../../spec/state_reasons.ts";
import type { LocalNode } from "../placement/local_node.ts";
import type { MoveDelay } from "../placement/pending_moves.ts";
import { type ClusterMoves, type Movable } from "./cluster_moves.ts";
import { checkUptime, type DrainOptions, type Mover, type MoveStep } from "./mover.ts";

/**
 * Delay between the rounds of a drain. A restarted agent also waits `firstMs` before its first round, during
 * which it recovers a move that the restart has interrupted.
 */
export const DRAIN_RETRY = { firstMs: 10_000, maxMs: 300_000 };
/**
 * How often a drain may start a workload in vain. A failed move can interrupt the workload's service, so it
 * must not be repeated for ever while nobody is watching.
 */
export const MAX_FAILED_STARTS = 3;

/** How often a client's drain looks at the workloads whose expiry it awaits, in milliseconds. */
const EXPIRY_POLL_MS = 1_000;

const MOVING: MoveDelay = { reason: "the move is in progress", isBlocked: false };
const UNFINISHED_MOVE: MoveStep = {
  step: "failed",
  detail: "it still runs on the node, because an earlier move has not finished",
};

export interface NodeDrainOptions {
  nodeId: string;
  durable: Pick<DurableState, "drain" | "finishDrain">;
  local: Pick<LocalNode, "cordon" | "uncordoned" | "isClosed" | "pendingMoves">;
  cluster: Pick<ClusterMoves, "on">;
  mover: Pick<Mover, "drain">;
  moveUnused: DrainOptions["moveUnused"];
  log: Log;
}

/**
 * Drains this node. The drain is stored with the node's cordon, so it outlives its client and the agent. It
 * ends when no workload is left, or when the node is uncordoned.
 *
 * The drain works in rounds. Each round tries once to move every workload.
 */
export class NodeDrain implements AsyncDisposable {
  readonly #options: NodeDrainOptions;
  readonly #closing = new AbortController();
  /** The clients that wait for the next round, whose outcome they report. */
  readonly #clients = new Set<Channel<MoveStep>>();
  /** What delays each workload's move, by workload id. */
  readonly #delays = new Map<string, MoveDelay>();
  /** How many failed moves have started each workload, by workload id. */
  readonly #failedStarts = new Map<string, number>();
  /** Aborted when a client asks for a drain, which ends the delay before the next round. */
  #requested = new AbortController();
  #running: Promise<void> | undefined;

  constructor(options: NodeDrainOptions) {
    this.#options = options;
  }

  start(): void {
    this.#running = this.#run();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort(
      cannot("follow the drain", "unavailable", "the node's agent has stopped"),
    );
    await this.#running;
    for (const client of this.#clients) client.close(this.#closing.signal.reason);
  }

  /**
   * Cordons this node and stores the drain. Then yields the steps of one round, which reports each workload
   * and volume that cannot move as "failed". If there is none, waits for the workloads that stay until they
   * expire. `signal` ends only the reporting. Throws `precondition` if the node is uncordoned meanwhile.
   */
  async *request(drain: StoredDrain, signal: AbortSignal): AsyncGenerator<MoveStep> {
    checkUptime(drain);
    await this.#options.local.cordon(drain);
    const client = new Channel<MoveStep>("the drain");
    this.#clients.add(client);
    this.#requested.abort();
    using scope = new AbortScope([signal, this.#closing.signal, this.#options.local.uncordoned]);
    let hasFailed = false;
    try {
      for await (const step of client.read(signal)) {
        hasFailed ||= step.step === "failed";
        yield { ...step, isStored: true };
      }
      signal.throwIfAborted();
      for await (const step of this.#awaitExpiry({ isOnce: hasFailed, signal: scope.signal })) {
        yield { ...step, isStored: true };
      }
    } finally {
      this.#clients.delete(client);
    }
  }

  /**
   * Reports until when each workload with a time to live stays, and again after an extension. Returns when
   * they are gone or paused or, with `isOnce`, after the first report.
   */
  async *#awaitExpiry(
    { isOnce, signal }: { isOnce: boolean; signal: AbortSignal },
  ): AsyncGenerator<MoveStep> {
    for (let before = new Map<string, string>();; await sleep(EXPIRY_POLL_MS, signal)) {
      const stays = this.#stays();
      for (const [id, detail] of stays) if (before.get(id) !== detail) yield { id, step: "waiting", detail };
      const remaining = new Set(this.#remaining().map(({ id }) => id));
      for (const id of before.keys().filter((id) => !stays.has(id))) {
        yield remaining.has(id) ? { id, step: "failed", detail: PAUSED_STAY } : { id, step: "stopped" };
      }
      if (isOnce || stays.size === 0) return;
      before = stays;
    }
  }

  /** Returns until when the workloads with a time to live stay, by workload id. */
  #stays(): Map<string, string> {
    return new Map(this.#remaining().flatMap(({ id, stay }) => stay === undefined ? [] : [[id, stay]]));
  }

  async #run(): Promise<void> {
    if (this.#options.durable.drain !== undefined) {
      this.#delayAll("the drain resumes after the agent's restart");
    }
    for (let retries = 0; await this.#awaitRound(retries); retries++) {
      if (this.#requested.signal.aborted) {
        this.#requested = new AbortController();
        this.#failedStarts.clear();
        retries = -1;
      }
      const clients = [...this.#clients];
      this.#clients.clear();
      const error = await this.#round(clients).then(() => undefined, (error) => this.#explain(error));
      for (const client of clients) client.close(error);
    }
  }

  /** Waits until the next round is due. Returns false if the agent is stopping. */
  async #awaitRound(retries: number): Promise<boolean> {
    const { durable, local } = this.#options;
    if (durable.drain === undefined) this.#forget();
    using due = new AbortScope([this.#closing.signal, this.#requested.signal, local.uncordoned], {
      timeoutMs: durable.drain === undefined ? Infinity : backoffMs(retries, DRAIN_RETRY),
    });
    if (!due.signal.aborted) await new Promise((resolve) => due.signal.addEventListener("abort", resolve));
    return !this.#closing.signal.aborted;
  }

  /** Tries once to move each workload, and ends the drain if none is left. */
  async #round(clients: readonly Channel<MoveStep>[]): Promise<void> {
    const { nodeId, durable, local, mover, moveUnused } = this.#options;
    const { drain } = durable;
    if (drain === undefined) throw uncordonedError();
    // A machine that is shutting down moves its workloads in hand_over.ts, and drains again after its boot.
    if (local.isClosed) throw cannot("follow the drain", "unavailable", "the node is shutting down");
    using scope = new AbortScope([this.#closing.signal, local.uncordoned]);
    const before = new Map(this.#remaining().map(({ id, generation }) => [id, generation]));
    const started = new Set<string>(), failed = new Set<string>();
    const stays = this.#stays();
    const except = new Set(before.keys().filter((id) => stays.has(id) || this.#hasFailedTooOften(id)));
    for (const [id, reason] of stays) this.#delays.set(id, { reason, isBlocked: false });
    this.#delayAll("it waits for other moves");
    // If a shutdown cancels a move, keep the new instance, because the old instance stops with this machine.
    const moving = { ...drain, except, signal: scope.signal, keepsNewInstance: () => local.isClosed };
    for await (const step of mover.drain(nodeId, { ...moving, moveUnused })) {
      if (scope.signal.aborted) continue;
      if (step.step === "started") started.add(step.id!);
      if (step.step === "failed") failed.add(step.id!);
      this.#record(step);
      for (const client of clients) client.push(step);
      // Clients that arrived during this round see its progress. The next round decides what has failed.
      if (step.step !== "failed") { for (const client of this.#clients) client.push(step); }
    }
    scope.signal.throwIfAborted();
    const remaining = this.#remaining();
    for (const { id, generation } of remaining) {
      if (except.has(id)) continue;
      // The round skips a workload that has a newer instance on another node after an interrupted move.
      if (!failed.has(id)) { for (const client of clients) client.push({ id, ...UNFINISHED_MOVE }); }
      if (!before.has(id)) continue;
      if (started.has(id) || generation !== before.get(id)) this.#countFailedStart(id);
    }
    if (remaining.length === 0) await durable.finishDrain(drain);
  }

  #remaining(): Movable[] {
    return this.#options.cluster.on(this.#options.nodeId).filter(({ replica }) => !replica?.isGlobal);
  }

  /** Publishes `reason` for each workload that has no other reason to wait. */
  #delayAll(reason: string): void {
    for (const { id } of this.#remaining()) this.#delays.getOrInsert(id, { reason, isBlocked: false });
    this.#publish();
  }

  #record(step: MoveStep): void {
    const { log } = this.#options;
    const { id = "", node } = step;
    const earlier = this.#delays.get(id);
    const delay = delayAfter(step, earlier);
    if (delay === undefined) this.#delays.delete(id);
    else this.#delays.set(id, delay);
    this.#publish();
    if (step.step === "moved") log.info("the drain has moved a workload or volume", { id, node });
    if (delay?.isBlocked && delay.reason !== earlier?.reason) {
      log.warn("the drain cannot move a workload yet", { id, reason: delay.reason });
    }
  }

  #countFailedStart(id: string): void {
    this.#failedStarts.set(id, (this.#failedStarts.get(id) ?? 0) + 1);
    if (!this.#hasFailedTooOften(id)) return;
    const reason = `the drain has stopped trying after ${MAX_FAILED_STARTS} attempts, because ${
      this.#delays.get(id)?.reason
    }`;
    this.#delays.set(id, { reason, isBlocked: true });
    this.#publish();
  }

  #hasFailedTooOften(id: string): boolean {
    return (this.#failedStarts.get(id) ?? 0) >= MAX_FAILED_STARTS;
  }

  /** Returns the error with which a round that has thrown `error` ends for its clients. */
  #explain(error: unknown): unknown {
    const { durable, log } = this.#options;
    if (durable.drain === undefined) return uncordonedError();
    if (this.#closing.signal.aborted) return this.#closing.signal.reason;
    log.warn("a round of the drain has failed, will retry", { reason: reasonOf(error) });
    return error;
  }

  #forget(): void {
    this.#delays.clear();
    this.#publish();
  }

  #publish(): void {
    this.#options.local.pendingMoves.set("drain", this.#delays);
  }
}

/** Returns what delays a workload's move after a step of the drain; undefined if the workload has left. */
function delayAfter(
  { step, detail = "", reason = detail }: MoveStep,
  earlier?: MoveDelay,
): MoveDelay | undefined {
  switch (step) {
    case "moved":
    case "stopped":
      return undefined;
    case "failed":
      return { reason, isBlocked: true };
    case "waiting":
      return { reason: `it waits, because ${detail}`, isBlocked: true };
    default:
      // Keep the failure of an earlier round until the move has succeeded, so that its warning does not flap.
      return earlier?.isBlocked ? earlier : MOVING;
  }
}

function uncordonedError(): RuntimeError {
  return cannot("finish the drain", "precondition", "the node was uncordoned meanwhile");
}
