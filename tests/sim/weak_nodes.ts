/**
 * Many failovers to two weak nodes, with the real rescheduler, lock table and queue of takeovers. The other survivors have no copies,
 * but reschedule too. All work on a weak node shares its CPU, so too much of it at once misses the timeouts of mounts and renewals.
 * The costs are a model, and no measurement.
 *
 * @module
 */
import assert from "node:assert/strict";
import { Rendezvous } from "../../agent/cluster/core/rendezvous.ts";
import { Rescheduler } from "../../agent/cluster/core/failover/reschedule.ts";
import { LockTable } from "../../agent/cluster/state/locks.ts";
import { TakeoverQueue } from "../../agent/storage/mirrors/core/takeover_queue.ts";
import { seededRandom } from "../../gossip/random.ts";

const TICK_MS = 100;
const LEASE_MS = 25_000;
/** Work on an otherwise idle weak node, and the time after which it is given up, milliseconds. */
const MOUNT = { costMs: 3_000, timeoutMs: 30_000 };
const RENEWAL = { costMs: 400, timeoutMs: 4_000 };
const CATCH_UP_STEP = { costMs: 100, timeoutMs: Infinity };
const CATCH_UP_STEPS = 20;
/** Time within which all workloads must run, as a multiple of the mounts on one node alone. */
const MAX_SLOWDOWN = 1.4;

/** Deliberate bugs: mounts begin at once; catch-ups do not wait; a node tries what another one is trying. */
export type PacingCanary = "unpaced" | "eager-repairs" | "no-lock";

/** Each `yield` waits for the next tick. */
type Task<T = void> = Generator<void, T>;

interface WeakNode {
  queue: TakeoverQueue;
  /** Number of tasks that use the CPU. */
  load: number;
  /** End of the lease of its own workloads. */
  leaseEndMs: number;
  isResyncing: boolean;
}

/** One run. The same seed gives the same run. */
export class WeakNodes {
  readonly #canary: PacingCanary | undefined;
  readonly #tasks = new Set<Task>();
  readonly #locks = new LockTable();
  readonly #nodes = [0, 1].map((): WeakNode => ({
    queue: new TakeoverQueue(),
    load: 0,
    leaseEndMs: LEASE_MS,
    isResyncing: false,
  }));
  readonly #lost = new Map<string, { node: WeakNode; dependencies: number; isTried: boolean }>();
  readonly #reschedulers: Rescheduler[];
  readonly #deadlineMs: number;
  /** Number of volumes whose other copy has not caught up. */
  #behind: number;
  #nowMs = 0;

  constructor(seed: number, { survivors, canary }: { survivors: number; canary?: PacingCanary }) {
    const random = seededRandom(seed), perNode = 10 + random.int(20);
    this.#canary = canary;
    this.#behind = 2 * perNode;
    this.#deadlineMs = MAX_SLOWDOWN * perNode * MOUNT.costMs + 15_000;
    for (let i = 0; i < 2 * perNode; i++) {
      this.#lost.set(`w${seed}-${i}`, {
        node: this.#nodes[i % 2],
        dependencies: random.int(3),
        isTried: false,
      });
    }
    const ids = Array.from({ length: survivors }, (_, i) => `n${i}`), ranking = new Rendezvous(ids);
    this.#reschedulers = ids.map((selfId) => {
      const confirmedMs = random.int(5_000);
      return new Rescheduler({
        selfId,
        random,
        view: {
          lost: (id) => this.#lost.has(id) ? { id, from: "dead", deadMs: 0, generation: 1n } : undefined,
          canStart: () => true,
          ranking: () => ranking,
          isAllowed: () => this.#nowMs >= confirmedMs,
          dependencyWait: () => undefined,
          dependencyCount: (id) => this.#lost.get(id)!.dependencies,
        },
      });
    });
  }

  /** Runs until all workloads are back with all copies. Throws if that takes too long, a lease expires, or two nodes try the same. */
  run(): void {
    for (const id of this.#lost.keys()) this.#announce(id);
    for (const node of this.#nodes) this.#tasks.add(this.#renew(node));
    for (; this.#behind > 0; this.#nowMs += TICK_MS) {
      for (const by of this.#reschedulers) {
        for (const { lost } of by.due(this.#nowMs)) this.#tasks.add(this.#reschedule(lost.id, by));
      }
      for (const task of this.#tasks) if (task.next().done) this.#tasks.delete(task);
      assert(
        this.#nodes.every(({ leaseEndMs }) => leaseEndMs > this.#nowMs),
        "a survivor's lease has expired",
      );
      assert(this.#lost.size === 0 || this.#nowMs < this.#deadlineMs, "workloads are not back in time");
      assert(this.#nowMs < 3 * this.#deadlineMs, "copies do not catch up");
    }
  }

  *#reschedule(id: string, by: Rescheduler): Task {
    const workload = this.#lost.get(id), token = `${this.#reschedulers.indexOf(by)}`;
    const lock = (leaseMs: number) =>
      this.#locks.handle(this.#nowMs, { key: id, token, holder: "", leaseMs, nodeId: "" }).granted;
    if (workload === undefined || !(lock(Infinity) || this.#canary === "no-lock")) {
      return by.done(id, { generation: 2n, ok: false, isContended: true, nowMs: this.#nowMs });
    }
    assert(!workload.isTried, "two nodes try the same workload");
    workload.isTried = true;
    const { node, dependencies } = workload, takeover = { group: id, dependencies };
    node.queue.add(takeover, this.#nowMs);
    while (this.#canary !== "unpaced" && !node.queue.tryBegin(takeover, this.#nowMs)) yield;
    const isMounted = yield* this.#work(node, MOUNT);
    node.queue.end(takeover, { isMounted, nowMs: this.#nowMs });
    workload.isTried = false;
    if (isMounted) {
      this.#lost.delete(id);
      this.#announce(id);
      this.#tasks.add(this.#catchUp(node));
    }
    lock(0);
    by.done(id, { generation: 2n, ok: isMounted, nowMs: this.#nowMs });
  }

  *#catchUp(node: WeakNode): Task {
    const mustWait = () => node.isResyncing || node.queue.pausesRepairs(this.#nowMs);
    for (let step = 0; step < CATCH_UP_STEPS; step++) {
      while (this.#canary !== "eager-repairs" && mustWait()) yield;
      node.isResyncing = true;
      yield* this.#work(node, CATCH_UP_STEP);
      node.isResyncing = false;
    }
    this.#behind--;
  }

  *#renew(node: WeakNode): Task {
    for (;;) {
      const askedMs = this.#nowMs;
      if (!(yield* this.#work(node, RENEWAL))) continue;
      node.leaseEndMs = askedMs + LEASE_MS;
      while (this.#nowMs < askedMs + LEASE_MS / 4) yield;
    }
  }

  /** Uses a fair share of a node's CPU. Reports whether the work was done in time. */
  *#work(node: WeakNode, { costMs, timeoutMs }: typeof MOUNT): Task<boolean> {
    let leftMs = costMs;
    node.load++;
    for (const endMs = this.#nowMs + timeoutMs; leftMs > 0 && this.#nowMs < endMs;) {
      yield;
      leftMs -= TICK_MS / node.load;
    }
    node.load--;
    return leftMs <= 0;
  }

  #announce(id: string): void {
    for (const each of this.#reschedulers) each.check(id, this.#nowMs);
  }
}
