import { isDeepStrictEqual } from "node:util";
import { Mutex } from "async-mutex";
import { WorkerLeaseService } from "../../../proto/gen/hypercore/v1/worker_lease_pb.ts";
import type { Deadlines, Fence } from "../../../runtime/container/fence.ts";
import { sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { type Loop, repeat } from "../../../runtime/lib/repeat.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { type Headcount, isMajority, minorityReason } from "../../cluster/core/rank.ts";
import { Rendezvous } from "../../cluster/core/rendezvous.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import { WORKER_FAILOVER_MS, WORKER_LEASE_MS } from "../../spec/failover.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Workload } from "../../workloads/workload.ts";
import { Lease, PINNED } from "./core/lease.ts";
import type { VoteRequest } from "./core/votes.ts";
import type { SingleWorkers } from "./single_workers.ts";
import type { Voter, VoteResponse } from "./voter.ts";

/** Number of members that vote on a lease. In a larger cluster, the lease's key selects them. */
const MAX_VOTERS = 9;
/** How often leases are renewed, how long a voter has to respond, and how often a failure is retried, in milliseconds. */
const [RENEW_MS, VOTE_MS, TICK_MS] = [4_000, 3_000, 500];
/** How long before the end of its lease a worker gets its stop signal, and its time to exit, in milliseconds. */
const [STOP_MS, GRACE_MS] = [3_000, 1_500];
const ABSTENTION: VoteResponse = { holders: {}, isStopping: false };
const LEASE_LOST = "it is a single worker, and another node may take it over";

export interface WorkerLeasesOptions {
  nodeId: string;
  core: ClusterCore;
  network: Pick<PeerNetwork, "client">;
  manager: WorkloadManager;
  /** Kills a worker at the end of its lease, even if the agent has crashed or hangs. */
  fence: Fence;
  workers: SingleWorkers;
  voter: Voter;
  log: Log;
}

interface Claim {
  key: string;
  lease: Lease;
  /** Id of another node that had a vote for this key in the latest round. */
  rivalId?: string;
}

type Asked = Pick<VoteRequest, "keys" | "pinned">;

/** Takes, renews and releases the leases of this node's single workers, and stops a worker before its lease ends. */
export class WorkerLeases implements AsyncDisposable {
  readonly #options: WorkerLeasesOptions;
  readonly #claims = new Map<Workload, Claim>();
  readonly #rounds = new Mutex();
  readonly #closing = new AbortController();
  /** The voters that have asked for a round, and that the next round includes. */
  readonly #callers = new Set<string>();
  /** The deadlines that the fence has; undefined before the first round. */
  #deadlines: Deadlines | undefined;
  /** The request of the latest round, and when the next round is due. */
  #asked: Asked = { keys: [], pinned: [] };
  #dueMs = 0;
  #isClosed = false;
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
      const { lease, rivalId } = this.#claims.get(workload) ?? {};
      if ((lease?.endMs ?? 0) - fence.nowMs() > 2 * STOP_MS && !this.#isOutranked(workload)) return;
      if (!core.hasMajority || !isMajority(this.#headcount()) || fence.nowMs() >= untilMs) {
        throw cannot("start a single worker", "unavailable", this.#refusal(rivalId));
      }
      await sleep(TICK_MS / 2, signal);
    }
  }

  /** Renews the leases at a voter's request. A second round pins them if the first shows that too many voters stop. */
  renewFor(voterId: string): Promise<void> {
    this.#callers.add(voterId);
    return this.#rounds.runExclusive(async () => {
      await this.#renew();
      await this.#renew();
    });
  }

  /** Pins this node's leases, and keeps voting until the holders of its votes have pinned theirs if they must. */
  async [Symbol.asyncDispose](): Promise<void> {
    const { nodeId, voter, log } = this.#options;
    this.#closing.abort();
    voter.announceStop();
    await this.#ticks?.stop();
    await Promise.all([
      this.renewFor(nodeId).catch(onFailure(log).error("cannot extend the leases of single workers")),
      this.#callHolders({ onlyPinned: false }),
    ]);
    this.#isClosed = true;
    await this.#rounds.waitForUnlock();
  }

  #run(): Loop {
    const { workers, fence, log } = this.#options;
    let searchMs = 0;
    return repeat(() => {
      for (const [workload, { lease: { endMs } }] of this.#claims) {
        if (endMs === undefined) continue;
        const mustStop = endMs - fence.nowMs() <= STOP_MS || this.#isOutranked(workload);
        // The workload may have turned out to be a server since the last round.
        if (mustStop && workers.list().includes(workload)) this.#stop(workload);
      }
      if (fence.nowMs() >= searchMs) {
        searchMs = fence.nowMs() + RENEW_MS;
        workers.findServers().catch(onFailure(log).debug("cannot read the sockets of single workers"));
        // This node may have missed the release of a pinned vote, which would then stay for ever.
        void this.#callHolders({ onlyPinned: true });
      }
      if (this.#rounds.isLocked()) return;
      this.#rounds.runExclusive(() => this.#renew())
        .catch(onFailure(log).error("cannot renew the leases of single workers"));
    }, { everyMs: () => this.#deadlines && this.#claims.size === 0 ? RENEW_MS : TICK_MS });
  }

  /** Makes the reachable nodes that have this node's votes renew or release them. Never throws. */
  async #callHolders({ onlyPinned }: { onlyPinned: boolean }): Promise<void> {
    const { nodeId, core, network, voter, log } = this.#options;
    const votes = await voter.list().catch(onFailure(log).warn("cannot read the votes on single workers"));
    const ids = new Set(votes?.filter(({ isPinned }) => isPinned || !onlyPinned).map((vote) => vote.nodeId));
    await Promise.allSettled(
      ids.values().map(async (id) => {
        if (id === nodeId) return await this.renewFor(id);
        if (core.lifeOf(id) !== "live") return;
        await network.client(WorkerLeaseService, id).renew({}, { timeoutMs: 3 * VOTE_MS });
      }),
    );
  }

  /** Stops a worker's process, or cancels its first start, whose pull can outlast a lease. */
  #stop({ id, phase, record, abort }: Workload): void {
    const { manager, log } = this.#options;
    if (!record.isComplete) abort.abort(cannot(`start workload "${id}"`, "unavailable", LEASE_LOST));
    if (phase !== "running" || manager.isBusy(id)) return;
    manager.interrupt(id, { reason: LEASE_LOST, graceMs: GRACE_MS })
      .catch(onFailure(log).warn("cannot stop a single worker whose lease ends", { id }));
  }

  /** Asks the voters, if a renewal is due or the request has changed, and passes the deadlines to the fence. */
  async #renew(): Promise<void> {
    const { nodeId, fence } = this.#options;
    if (this.#isClosed) return;
    const isStopping = this.#closing.signal.aborted;
    this.#track(this.#deadlines === undefined ? await fence.read() : undefined);
    const claimed = [...this.#claims].filter(([workload, { lease }]) => {
      const isClaimed = this.#isClaimed(workload, lease);
      if (!isClaimed) lease.endMs &&= 0;
      return isClaimed;
    });
    // The fence must know of a change before the voters release a lease, or let it expire again.
    await this.#setFence();
    const asked: Asked = {
      keys: claimed.map(([, { key }]) => key),
      pinned: claimed.flatMap(([, { key, lease }]) => lease.needsPin({ isStopping }) ? key : []),
    };
    const askedMs = fence.nowMs();
    if (this.#callers.size === 0 && askedMs < this.#dueMs && isDeepStrictEqual(asked, this.#asked)) return;
    const responsesOf = await this.#ask(asked);
    this.#dueMs = askedMs + RENEW_MS;
    for (const [workload, claim] of claimed) {
      const { key, lease } = claim;
      const responses = responsesOf.get(key)!;
      claim.rivalId = responses.flatMap(({ holders }) => holders[key] ?? []).find((id) => id !== nodeId);
      if (this.#isOutranked(workload)) continue;
      const confirmed = responses.filter(({ holders }) => holders[key] === nodeId);
      const isPinned = asked.pinned.includes(key);
      if (lease.count({ askedMs, isPinned, isStopping, voterCount: responses.length, confirmed })) continue;
      this.#dueMs = askedMs + TICK_MS / 2;
    }
    await this.#setFence();
  }

  /**
   * Updates which workloads need a lease. In the first round, `inherited` has the deadlines that the previous agent
   * has left, and a running worker without one has a pinned lease. A running workload that becomes a single worker
   * later has the time of one lease to get it.
   */
  #track(inherited: ReadonlyMap<string, number> | undefined): void {
    const { workers, fence } = this.#options;
    const current = new Set(
      workers.list().filter(({ phase, record }) => phase !== "stopped" && !record.outcome),
    );
    for (const workload of this.#claims.keys()) {
      if (current.has(workload)) continue;
      this.#claims.delete(workload);
      workload.setSingleWorker(false);
    }
    for (const workload of current) {
      const { id, phase, record } = workload;
      const key = record.request.replica?.slotId ?? id;
      const { lease } = this.#claims.getOrInsert(workload, { key, lease: new Lease() });
      if (phase === "running") {
        lease.endMs ??= inherited ? inherited.get(id) ?? PINNED : fence.nowMs() + WORKER_LEASE_MS;
      }
      workload.setSingleWorker(true);
    }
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

  /**
   * Reports whether another node's instance takes precedence (rule 3c), and so is to get the lease. An instance
   * that runs as a server wants no lease.
   */
  #isOutranked({ id, phase }: Workload): boolean {
    const { core, nodeId } = this.#options;
    const [best] = core.reads.instances(id);
    if (phase === "stopping" || best?.isLive !== true || best.nodeId === nodeId) return false;
    const { status, isSingleWorker } = best.workload;
    return status === "running" ? isSingleWorker : status !== "stopping";
  }

  /** Asks for leases, and releases the other leases of the previous round. Returns each voter's response, by key. */
  async #ask(asked: Asked): Promise<Map<string, VoteResponse[]>> {
    const { core, workers } = this.#options;
    const keys = [...new Set([...asked.keys, ...this.#asked.keys])];
    const members = new Rendezvous(keys.length === 0 ? [] : workers.voterIds());
    const votersOf = new Map(keys.map((key) => [key, members.first(key, MAX_VOTERS)]));
    const version = { incarnation: core.version.incarnation, sequence: ++this.#sequence };
    const voters = new Set([...this.#callers, ...[...votersOf.values()].flat()]);
    this.#callers.clear();
    this.#asked = asked;
    const responses = new Map<string, VoteResponse>();
    await Promise.all(
      voters.values().map(async (id) => {
        // A former voter keeps its pinned vote, which the lease may still rest on.
        const keys = asked.keys.filter((key) =>
          votersOf.get(key)!.includes(id) || asked.pinned.includes(key)
        );
        responses.set(id, await this.#vote(id, { ...version, keys, pinned: asked.pinned }));
      }),
    );
    return new Map(votersOf.entries().map(([key, ids]) => [key, ids.map((id) => responses.get(id)!)]));
  }

  async #vote(voterId: string, request: VoteRequest): Promise<VoteResponse> {
    const { nodeId, core, network, voter } = this.#options;
    try {
      if (voterId === nodeId) return await voter.vote(nodeId, request);
      if (core.lifeOf(voterId) !== "live") return ABSTENTION;
      return await network.client(WorkerLeaseService, voterId).vote(request, { timeoutMs: VOTE_MS });
    } catch {
      return ABSTENTION;
    }
  }

  async #setFence(): Promise<void> {
    const deadlines: Deadlines = new Map(
      this.#claims.entries().flatMap(([{ id, phase }, { lease: { endMs } }]) =>
        endMs === undefined || endMs === PINNED || (endMs === 0 && phase === "backing-off")
          ? []
          : [[id, [{ atMs: endMs }]] as const]
      ),
    );
    if (isDeepStrictEqual(deadlines, this.#deadlines)) return;
    await this.#options.fence.set(deadlines);
    this.#deadlines = deadlines;
  }

  #headcount(): Headcount {
    const { nodeId, core, workers } = this.#options;
    const ids = [...workers.voterIds()];
    return {
      alive: ids.filter((id) => id === nodeId || core.lifeOf(id) === "live").length,
      known: ids.length,
    };
  }

  #refusal(rivalId: string | undefined): string {
    const { core } = this.#options;
    const count = this.#headcount();
    if (!core.hasMajority || !isMajority(count)) {
      const remedy = core.hasMajority ? "; start the stopped agents, or declare their nodes lost" : "";
      return `${minorityReason(count)}, and it runs only on a node that reaches a majority${remedy}`;
    }
    if (rivalId === undefined) {
      return "a majority of the members has yet to confirm that no other node runs it";
    }
    const remedy = core.lifeOf(rivalId) === "live"
      ? ""
      : "; start that node's agent, or declare the node lost";
    return `node "${core.nodeName(rivalId) ?? rivalId}" may still be running it${remedy}`;
  }
}
