import { isDeepStrictEqual } from "node:util";
import { Mutex } from "async-mutex";
import { WorkerLeaseService } from "../../../proto/gen/hypercore/v1/worker_lease_pb.ts";
import type { Deadlines, Fence } from "../../../runtime/container/fence.ts";
import { sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { type Loop, repeat } from "../../../runtime/lib/repeat.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { isMajority, minorityReason } from "../../cluster/core/rank.ts";
import { Rendezvous } from "../../cluster/core/rendezvous.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import { WORKER_FAILOVER_MS, WORKER_LEASE_MS } from "../../spec/failover.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Workload } from "../../workloads/workload.ts";
import type { SingleWorkers } from "./single_workers.ts";
import type { Voter } from "./voter.ts";

/** Number of members that vote on a lease. In a larger cluster, the lease's key selects them. */
const MAX_VOTERS = 9;
/** How often leases are renewed, how long a voter has to respond, and how often a failure is retried, in milliseconds. */
const [RENEW_MS, VOTE_MS, TICK_MS] = [4_000, 3_000, 500];
/** How long before the end of its lease a worker gets its stop signal, and its time to exit, in milliseconds. */
const [STOP_MS, GRACE_MS] = [3_000, 1_500];
const LEASE_LOST = "it is a single worker, and another node may take it over";

export interface WorkerLeasesOptions {
  nodeId: string;
  core: ClusterCore;
  network: Pick<PeerNetwork, "client">;
  manager: WorkloadManager;
  /** Kills a worker at the end of its lease, even if the agent has crashed or hangs. */
  fence: Fence;
  workers: SingleWorkers;
  voter: Pick<Voter, "vote">;
  log: Log;
}

interface Lease {
  key: string;
  /** When the lease ends, in milliseconds on the fence's clock. Absent before it is granted, and 0 once it is released. */
  endMs?: number;
  /** Id of another node that had a vote for this key in the latest round. */
  rivalId?: string;
}

/** Takes, renews and releases the leases of this node's single workers, and stops a worker before its lease ends. */
export class WorkerLeases implements AsyncDisposable {
  readonly #options: WorkerLeasesOptions;
  readonly #leases = new Map<Workload, Lease>();
  readonly #rounds = new Mutex();
  readonly #closing = new AbortController();
  /** The deadlines that the previous agent has left, by workload id. */
  #inherited: ReadonlyMap<string, number> | undefined;
  #deadlines: Deadlines | undefined;
  /** The keys of the latest round, and when the next round is due. */
  #asked = { keys: [] as string[], dueMs: 0 };
  #sequence = 0;
  #ticks: Loop | undefined;

  constructor(options: WorkerLeasesOptions) {
    this.#options = options;
  }

  start(): void {
    this.#ticks = this.#run();
  }

  /**
   * Resolves once a workload may start: it needs no lease, or holds one that the fence enforces. Otherwise throws
   * `unavailable`. A first start waits for another node's lease to end, whereas a restart is retried anyway.
   */
  async require(workload: Workload, signal: AbortSignal): Promise<void> {
    const { core, fence, workers } = this.#options;
    const untilMs = fence.nowMs() + (workload.record.isComplete ? 0 : WORKER_FAILOVER_MS + RENEW_MS);
    while (workers.list().includes(workload)) {
      await untilAborted(this.#rounds.runExclusive(() => this.#renew()), signal);
      const { endMs = 0, rivalId } = this.#leases.get(workload) ?? {};
      if (endMs - fence.nowMs() > 2 * STOP_MS && !this.#isOutranked(workload)) return;
      if (!core.hasMajority || fence.nowMs() >= untilMs) {
        throw cannot("start a single worker", "unavailable", this.#refusal(rivalId));
      }
      await sleep(TICK_MS / 2, signal);
    }
  }

  /** Lifts the deadlines of the running workers, if a majority agrees to keep their leases until the agent is back. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await this.#ticks?.stop();
    await this.#rounds.runExclusive(() => this.#renew())
      .catch(onFailure(this.#options.log).error("cannot extend the leases of single workers"));
  }

  #run(): Loop {
    const { workers, fence, log } = this.#options;
    let searchMs = 0;
    return repeat(() => {
      for (const [workload, { endMs }] of this.#leases) {
        if (endMs === undefined) continue;
        if (endMs - fence.nowMs() <= STOP_MS || this.#isOutranked(workload)) this.#stop(workload);
      }
      if (fence.nowMs() >= searchMs) {
        searchMs = fence.nowMs() + RENEW_MS;
        workers.findServers().catch(onFailure(log).debug("cannot read the sockets of single workers"));
      }
      if (this.#rounds.isLocked()) return;
      this.#rounds.runExclusive(() => this.#renew())
        .catch(onFailure(log).error("cannot renew the leases of single workers"));
    }, { everyMs: () => this.#deadlines && this.#leases.size === 0 ? RENEW_MS : TICK_MS });
  }

  /** Stops a worker's process, or cancels its first start, whose pull can outlast a lease. */
  #stop({ id, phase, record, abort }: Workload): void {
    const { manager, log } = this.#options;
    if (!record.isComplete) abort.abort(cannot(`start workload "${id}"`, "unavailable", LEASE_LOST));
    if (phase !== "running" || manager.isBusy(id)) return;
    manager.interrupt(id, { reason: LEASE_LOST, graceMs: GRACE_MS })
      .catch(onFailure(log).warn("cannot stop a single worker whose lease ends", { id }));
  }

  /** Asks the voters, if a renewal is due or the workers have changed, and passes the deadlines to the fence. */
  async #renew(): Promise<void> {
    const { fence } = this.#options;
    const isStopping = this.#closing.signal.aborted;
    this.#track(this.#inherited ??= await fence.read());
    const claimed = [...this.#leases].filter(([workload, lease]) => {
      const isClaimed = this.#isClaimed(workload, lease);
      if (!isClaimed) lease.endMs &&= 0;
      return isClaimed;
    });
    // The fence must know of a change before the voters release a lease.
    await this.#setFence();
    const keys = claimed.map(([, { key }]) => key);
    const askedMs = fence.nowMs();
    if (!isStopping && askedMs < this.#asked.dueMs && isDeepStrictEqual(keys, this.#asked.keys)) return;
    const granted = await this.#ask(claimed.map(([, lease]) => lease), { isStopping });
    this.#asked = { keys, dueMs: askedMs + (keys.every((key) => granted.has(key)) ? RENEW_MS : TICK_MS / 2) };
    for (const [workload, lease] of claimed) {
      if (!granted.has(lease.key) || this.#isOutranked(workload)) continue;
      lease.endMs = isStopping ? undefined : askedMs + WORKER_LEASE_MS;
    }
    await this.#setFence();
  }

  /** Updates which workloads need a lease. A worker that runs already has the time of one lease to get it. */
  #track(inherited: ReadonlyMap<string, number>): void {
    const { workers, fence } = this.#options;
    const current = new Set(
      workers.list().filter(({ phase, record }) => phase !== "stopped" && !record.outcome),
    );
    for (const workload of this.#leases.keys()) {
      if (current.has(workload)) continue;
      this.#leases.delete(workload);
      workload.setSingleWorker(false);
    }
    for (const workload of current) {
      const { id, phase, record } = workload;
      const lease = this.#leases.getOrInsert(workload, { key: record.request.replica?.slotId ?? id });
      if (phase === "running") lease.endMs ??= inherited.get(id) ?? fence.nowMs() + WORKER_LEASE_MS;
      workload.setSingleWorker(true);
    }
    this.#inherited = new Map();
  }

  /** Reports whether this node asks for a worker's lease: the worker is to run here, or its process has yet to end. */
  #isClaimed(workload: Workload, { endMs = 0 }: Lease): boolean {
    const { fence, manager } = this.#options;
    const { id, phase, hold } = workload;
    const staysDown = phase === "backing-off" && (hold !== undefined || this.#closing.signal.aborted);
    if (phase !== "stopping" && !staysDown && !this.#isOutranked(workload)) return true;
    // A worker is already backing off while an operation is ending its process.
    return endMs > fence.nowMs() && (phase !== "backing-off" || manager.isBusy(id));
  }

  /** Reports whether another node's instance takes precedence (rule 3c), and so is to get the lease. */
  #isOutranked({ id, phase }: Workload): boolean {
    const { core, nodeId } = this.#options;
    const [best] = core.reads.instances(id);
    return phase !== "stopping" && best?.isLive === true && best.nodeId !== nodeId &&
      best.workload.status !== "stopping";
  }

  /** Asks for leases, and releases the other leases of the previous round. Returns the keys that a majority has granted. */
  async #ask(leases: readonly Lease[], { isStopping }: { isStopping: boolean }): Promise<Set<string>> {
    const { nodeId, core, network, fence } = this.#options;
    const keys = new Set([...leases.map(({ key }) => key), ...this.#asked.keys]);
    if (keys.size === 0) return keys;
    const members = new Rendezvous(core.electorate());
    const votersOf = new Map(keys.values().map((key) => [key, members.first(key, MAX_VOTERS)]));
    const common = { incarnation: core.version.incarnation, sequence: ++this.#sequence, isStopping };
    const voters = new Set([...votersOf.values()].flat());
    const responses = await Promise.all(
      voters.values().map(async (voter) => {
        const { held = [], wanted = [] } = Object.groupBy(
          leases.filter(({ key }) => votersOf.get(key)!.includes(voter)),
          ({ endMs = 0 }) => endMs > fence.nowMs() ? "held" : "wanted",
        );
        const request = { ...common, held: held.map(({ key }) => key), wanted: wanted.map(({ key }) => key) };
        if (voter === nodeId) return await this.#options.voter.vote(nodeId, request);
        if (core.lifeOf(voter) !== "live") return {};
        try {
          return (await network.client(WorkerLeaseService, voter).vote(request, { timeoutMs: VOTE_MS }))
            .holders;
        } catch {
          return {}; // A voter that fails abstains.
        }
      }),
    );
    const granted = new Set<string>();
    for (const lease of leases) {
      const holders = responses.flatMap((each: Record<string, string>) => each[lease.key] ?? []);
      const count = {
        alive: holders.filter((id) => id === nodeId).length,
        known: votersOf.get(lease.key)!.length,
      };
      if (isMajority(count)) granted.add(lease.key);
      lease.rivalId = holders.find((id) => id !== nodeId);
    }
    return granted;
  }

  async #setFence(): Promise<void> {
    const deadlines: Deadlines = new Map(
      this.#leases.entries().flatMap(([{ id, phase }, { endMs }]) =>
        endMs === undefined || (endMs === 0 && phase === "backing-off")
          ? []
          : [[id, [{ atMs: endMs }]] as const]
      ),
    );
    if (isDeepStrictEqual(deadlines, this.#deadlines)) return;
    await this.#options.fence.set(deadlines);
    this.#deadlines = deadlines;
  }

  #refusal(rivalId: string | undefined): string {
    const { core } = this.#options;
    if (!core.hasMajority) {
      return `${minorityReason(core.headcount)}, and it runs only on a node that reaches a majority`;
    }
    if (rivalId === undefined) {
      return "a majority of the members has yet to confirm that no other node runs it";
    }
    const remedy = core.lifeOf(rivalId) === "left" || core.root(rivalId) === undefined
      ? "; start that node's agent, or declare the node lost"
      : "";
    return `node "${core.nodeName(rivalId) ?? rivalId}" may still be running it${remedy}`;
  }
}
