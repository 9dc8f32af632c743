import { backoffMs } from "../../../runtime/lib/backoff.ts";
import { bareReason, cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import type { StoredPool } from "../../scheduling/pools/pool_records.ts";
import type { PoolProblem } from "../../scheduling/pools/pool_states.ts";
import type { Workload } from "../../workloads/workload.ts";
import { endOf, NotEligible } from "./member_starts.ts";

/** Maximum number of a pool's members that start at once on a node. */
export const MAX_REFILLS = 4;
/** Maximum number of claims that wait for a member of one pool on a node. */
export const MAX_WAITING_CLAIMS = 1_024;
/** Delay after failed starts. A full node or scope is checked again after `firstMs`. */
const RETRY = { firstMs: 1_000, maxMs: 30_000 };
/** Waiting claims fail once this many rounds of starts have failed in a row. */
const MAX_FAILURES = 2;

/** A claim that waits for a member. Exactly one of the two functions is called. */
export interface Waiter {
  give(member: Workload): void;
  reject(error: unknown): void;
}

export interface LocalPoolOptions {
  /** Starts a member, and resolves once it is ready. `isAwaited` says that a claim waits for it. */
  start(
    pool: StoredPool,
    options: { id: string; isAwaited: boolean; signal: AbortSignal },
  ): Promise<Workload>;
  /** Removes unclaimed members in the background. */
  remove(ids: readonly string[]): void;
  /** Asks for a call of `refill` soon. */
  wake(): void;
  newId(): string;
  steadyMs(): number;
}

/** This node's share of one pool: the queue of its ready members, the claims that wait, and the refill. */
export class LocalPool {
  problem: PoolProblem | undefined;
  readonly #options: LocalPoolOptions;
  /** Oldest first, by workload id. */
  readonly #ready = new Map<string, Workload>();
  readonly #starting = new Map<string, AbortController>();
  readonly #waiters = new Set<Waiter>();
  #revision = "";
  #failures = 0;
  #retryAtMs = -Infinity;

  constructor(readonly name: string, options: LocalPoolOptions) {
    this.#options = options;
  }

  get readyCount(): number {
    return this.#ready.values().filter(isUsable).toArray().length;
  }

  has(id: string): boolean {
    return this.#ready.has(id) || this.#starting.has(id);
  }

  /** Takes the oldest ready member of the pool's present revision out of the queue. */
  take({ revision }: StoredPool): Workload | undefined {
    const member = revision === this.#revision ? this.#ready.values().find(isUsable) : undefined;
    if (member !== undefined) this.#ready.delete(member.id);
    return member;
  }

  /** Queues a claim for the next new member. Disposing the result withdraws the claim. */
  wait(waiter: Waiter): Disposable {
    if (this.#waiters.size >= MAX_WAITING_CLAIMS) {
      throw cannot(this.#action, "exhausted", `${MAX_WAITING_CLAIMS} claims are waiting; try again later`);
    }
    this.#waiters.add(waiter);
    // A sandbox may have been deleted since the limit was found to be reached.
    if (this.problem?.kind === "full") this.#retryAtMs = -Infinity;
    this.#options.wake();
    return { [Symbol.dispose]: () => void this.#waiters.delete(waiter) };
  }

  /** Removes the members that are not wanted or not usable, and starts the missing ones. */
  refill(pool: StoredPool): void {
    if (pool.revision !== this.#revision) {
      this.#clear();
      [this.#revision, this.problem, this.#failures, this.#retryAtMs] = [
        pool.revision,
        undefined,
        0,
        -Infinity,
      ];
    }
    for (const member of this.#ready.values().filter((each) => !isUsable(each))) {
      if (member.phase !== "stopping") this.#failed(endOf(member));
      this.#drop([member.id]);
    }
    this.#drop([...this.#ready.keys()].slice(pool.size));
    const wanted = pool.size + this.#waiters.size - this.#ready.size;
    const isDue = this.#options.steadyMs() >= this.#retryAtMs;
    // After a problem, a single start tests whether it persists.
    const most = isDue ? Math.min(wanted, this.problem === undefined ? MAX_REFILLS : 1) : 0;
    while (this.#starting.size < most) void this.#start(pool);
    const { problem } = this;
    if (problem === undefined || this.#starting.size > 0) return;
    if (problem.kind === "failing" && this.#failures < MAX_FAILURES) return;
    this.#rejectAll(
      cannot(this.#action, problem.kind === "full" ? "exhausted" : "unavailable", problem.reason),
    );
  }

  /** Removes all unclaimed members, and rejects the waiting claims with `error`. */
  close(error: RuntimeError): void {
    this.#clear();
    this.#revision = "";
    this.problem = { kind: "excluded", reason: bareReason(error) };
    this.#rejectAll(error);
  }

  async #start(pool: StoredPool): Promise<void> {
    const { start, remove, wake, newId } = this.#options;
    const [id, abort] = [newId(), new AbortController()];
    const isAwaited = this.#waiters.size > this.#starting.size;
    this.#starting.set(id, abort);
    try {
      const member = await start(pool, { id, isAwaited, signal: abort.signal });
      abort.signal.throwIfAborted();
      if (!isUsable(member)) throw endOf(member);
      if (this.problem?.kind === "full") this.#retryAtMs = -Infinity;
      this.problem = undefined;
      this.#offer(member);
    } catch (error) {
      remove([id]);
      if (!abort.signal.aborted) this.#failed(error);
    } finally {
      this.#starting.delete(id);
      wake();
    }
  }

  #offer(member: Workload): void {
    const [waiter] = this.#waiters;
    if (waiter === undefined) {
      this.#ready.set(member.id, member);
      return member.setReady();
    }
    this.#waiters.delete(waiter);
    waiter.give(member);
  }

  #failed(error: unknown): void {
    const nowMs = this.#options.steadyMs();
    const code = error instanceof RuntimeError ? error.code : "failed";
    const kind = error instanceof NotEligible ? "excluded" : code === "exhausted" ? "full" : "failing";
    // A member that has given way to another workload is no problem.
    if (code !== "canceled") this.problem = { kind, reason: bareReason(error) };
    // Starts that fail together count once.
    if (nowMs < this.#retryAtMs) return;
    if (nowMs > this.#retryAtMs + RETRY.maxMs || kind === "full") this.#failures = 0;
    this.#retryAtMs = nowMs + backoffMs(this.#failures++, RETRY);
  }

  #clear(): void {
    for (const abort of this.#starting.values()) abort.abort();
    this.#starting.clear();
    this.#drop([...this.#ready.keys()]);
  }

  #drop(ids: readonly string[]): void {
    for (const id of ids) this.#ready.delete(id);
    this.#options.remove(ids);
  }

  #rejectAll(error: RuntimeError): void {
    for (const waiter of this.#waiters) waiter.reject(error);
    this.#waiters.clear();
  }

  get #action(): string {
    return claimAction(this.name);
  }
}

/** Returns the action in the errors of a claim. */
export function claimAction(pool: string): string {
  return `claim a sandbox of pool "${pool}"`;
}

function isUsable({ phase, health }: Workload): boolean {
  return phase === "running" && health?.status !== "unhealthy";
}
