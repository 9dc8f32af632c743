import { create } from "@bufbuild/protobuf";
import {
  type Replica,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  type WorkloadState,
} from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type Absence,
  type FailoverDecision,
  failoverOf,
  WORKER_FAILOVER_MS,
} from "../../../spec/failover.ts";
import { EXPIRED, msUntilExpiry } from "../../../spec/ttl.ts";
import type { ClusterCoreOptions, CoreContext } from "../context.ts";
import { type AwaitedReplica, type DependencyWait, dependencyWait } from "../liveness/dependency_wait.ts";
import { hasEnded, type Instance } from "../instances.ts";
import { MAX_SWITCH_MS, QUORUM_REGAINED_MS, REQUEST_SWEEP_MS } from "../limits.ts";
import { completeRequest } from "../broadcast/published_workload.ts";
import { type Headcount, isMajority } from "../rank.ts";
import type { Rendezvous } from "../rendezvous.ts";
import {
  Evacuations,
  type LostWorkload,
  Rescheduler,
  type RescheduleResult,
  type RescheduleView,
} from "./reschedule.ts";
import type { Serving } from "../routing/service_plan.ts";
import { UnattendedWorkloads } from "./unattended.ts";
import { Witnesses } from "../liveness/witnesses.ts";
import { isPoolMember } from "../../../spec/pool_members.ts";

/** Minimum interval between updates of the failover plan (see {@linkcode Failover.replan}), in milliseconds. */
const REPLAN_MS = 500;
/** How often to check whether the cluster has exactly two members, which needs a warning, in milliseconds. */
const PAIR_SWEEP_MS = 60_000;
/**
 * When a workload expires while its node is unreachable, this many other nodes try to remove it, one after
 * another. If none of them succeeds, all remaining nodes try at once.
 */
const EXPIRY_TURNS = 8;

export interface FailoverOptions extends Pick<ClusterCoreOptions, "isSuspended"> {
  /** With `majority`, this node reschedules workloads only while more than half of the known members are reachable. */
  quorum: "none" | "majority";
  /** Publishes the tombstone of a workload. */
  bury(id: string, generation: bigint): void;
  /** Returns whether the proxy of an unreachable node is still serving. */
  hasProxy(nodeId: string): boolean;
  serving: Pick<Serving, "hasHaltedLater">;
}

/**
 * Reschedules this node's share of the workloads of failed nodes, and of the workloads that live nodes have
 * evicted. Also decides which spawn requests are stored for failover, and when they are removed.
 */
export class Failover implements RescheduleView {
  readonly #context: CoreContext;
  readonly #quorum: FailoverOptions["quorum"];
  readonly #serving: FailoverOptions["serving"];
  readonly #bury: FailoverOptions["bury"];
  readonly #isSuspended: FailoverOptions["isSuspended"];
  /** Ids of the workloads that have a time to live and exist only on unreachable nodes. */
  readonly #expiring = new Set<string>();
  readonly #rescheduler: Rescheduler;
  readonly #evacuations: Evacuations;
  readonly witnesses: Witnesses;
  readonly unattended: UnattendedWorkloads;
  #isRankingStale = false;
  #replanMs = 0;
  #requestSweepMs = REQUEST_SWEEP_MS;
  #pairSweepMs = 0;
  /** Number of consecutive periodic checks in which the cluster had exactly two members. */
  #pairSweeps = 0;
  /** Whether this agent has ever warned that it has no majority. */
  #hasWarned = false;

  constructor(context: CoreContext, { quorum, bury, hasProxy, serving, isSuspended }: FailoverOptions) {
    this.#context = context;
    this.#quorum = quorum;
    this.#bury = bury;
    this.#isSuspended = isSuspended;
    this.#serving = serving;
    this.#evacuations = new Evacuations(context, this);
    const { selfId, random } = context;
    this.unattended = new UnattendedWorkloads(context, hasProxy);
    this.witnesses = new Witnesses(random);
    this.#rescheduler = new Rescheduler({ selfId, random, view: this });
  }

  get sizes() {
    return {
      reschedules: this.#rescheduler.size,
      reschedulesUnderWay: this.#rescheduler.underWay,
    };
  }

  /** Checks whether a workload must be rescheduled. If so, a later {@linkcode tick} emits the effect `reschedule`. */
  check(id: string): void {
    this.unattended.check(id, this.#context.instances.live(id)[0] ?? this.#best(id));
    this.#rescheduler.check(id, this.#context.nowMs);
    this.#checkExpiry(id);
  }

  /**
   * Tracks whether a workload can expire on an unreachable node. Also extends the local instance's time to
   * live if another instance has a later expiry, which can happen during a move or a partition.
   */
  #checkExpiry(id: string): void {
    const { instances, selfId } = this.#context;
    const expiresAtMs = instances.expiresAtMs(id);
    if (expiresAtMs > 0n && this.#best(id) !== undefined) this.#expiring.add(id);
    else this.#expiring.delete(id);
    const own = instances.instanceOf(id, selfId)?.state;
    if (
      own?.sourceRequest?.ttlSeconds && own.sourceRequest.expiresAtMs < expiresAtMs &&
      own.status !== "stopping"
    ) {
      this.#context.emit({ kind: "extend", id, untilMs: Number(expiresAtMs) });
    }
  }

  /** Returns how long ago a workload expired, in milliseconds. Negative if it has not expired. */
  #overdueMs(id: string): number {
    const { instances, wallMs } = this.#context;
    return -msUntilExpiry({ expiresAtMs: instances.expiresAtMs(id) }, wallMs);
  }

  /**
   * Removes the workloads of unreachable nodes whose time to live has expired, by publishing tombstones. This
   * frees their names and stored requests. As for a failover, other nodes must first confirm that the node
   * has failed, because a node that is only on the other side of a partition may have extended the time to
   * live.
   */
  #buryExpired(): void {
    const { absent, table, selfId } = this.#context;
    for (const id of this.#expiring) {
      const best = this.#best(id);
      const overdueMs = this.#overdueMs(id);
      if (best === undefined || overdueMs < 0 || this.#isEvicted(best)) continue;
      // The node may have paused the sandbox, and must not lose its files when it returns.
      if (isPoolMember(best.state.sourceRequest)) continue;
      if (this.#isSuspended?.(best.state.sourceRequest ?? {})) continue;
      const turn = this.#context.liveRanking().position(id, selfId, { most: EXPIRY_TURNS });
      if (overdueMs < 2 * REQUEST_SWEEP_MS * turn) continue;
      const { nodeId: from, state: { generation } } = best;
      const view = table.get(from);
      const deadMs = (absent.get(from) ?? view)?.deadMs ?? view?.heardMs ?? 0;
      if (!this.#isConfirmed({ from, deadMs })) continue;
      this.#bury(id, generation);
      this.#context.note(from, `Removing workload "${id}" of an unreachable node: ${EXPIRED}`);
    }
  }

  /**
   * Schedules an update of the failover plan, which assigns workloads to the nodes that would reschedule them. Must be called after
   * a change of the nodes' ranking or of this node's own workloads.
   */
  replan(): void {
    this.#isRankingStale = true;
  }

  /** Emits a warning after the loss of the majority, if this node needs a majority to reschedule workloads. */
  majorityLost({ alive, known }: Headcount): void {
    if (!this.#needsMajority) return;
    this.#hasWarned = true;
    const rest = known === 2
      ? "with two members, rescheduling requires --respawn-quorum any"
      : "rescheduling requires more than half of the members, so revoke the members that are gone for good";
    this.#context.note(
      this.#context.selfId,
      `Cannot reschedule workloads: ${alive} of ${known} members can be reached; ${rest}`,
    );
  }

  /**
   * Warns that a cluster of two members reschedules no workloads. The warning is delayed until two consecutive checks have found
   * two members, because larger clusters often start with two.
   */
  #warnOfPair(): void {
    const isPair = this.#needsMajority && this.#context.headcount().known === 2;
    this.#pairSweeps = isPair ? this.#pairSweeps + 1 : 0;
    if (this.#pairSweeps !== 2) return;
    this.#context.note(
      this.#context.selfId,
      "With two members no workloads are rescheduled when one fails, unless both run with --respawn-quorum any",
    );
  }

  get #needsMajority(): boolean {
    const { respawn, replicas } = this.#context;
    return (respawn || replicas.size > 0) && this.#quorum === "majority";
  }

  /**
   * Returns whether a workload of an unreachable node can start on another node before waiting clients time
   * out.
   */
  isImminent(id: string): boolean {
    if (this.#quorum === "majority" && !this.#context.rank.hasMajority) return false;
    return (this.lost(id)?.waitMs ?? Infinity) < MAX_SWITCH_MS && this.ranking(id).size > 0;
  }

  /**
   * Returns whether a delayed rescheduling may proceed, which requires that the workload is still lost and
   * that this node still has quorum.
   */
  isStillDue(id: string): boolean {
    return this.lost(id) !== undefined && (this.#quorum === "none" || this.#context.rank.hasMajority);
  }

  /** Shortens the backoff after failed rescheduling attempts, because resources may have become available. */
  onCapacityChanged(): void {
    this.#rescheduler.nudge(this.#context.nowMs);
  }

  /**
   * Reschedules a mirrored workload away from the node `from`, even if that node has not failed. Does nothing
   * for a workload that cannot fail over.
   */
  evacuate(id: string, from: string): void {
    const instance = this.#context.instances.instanceOf(id, from);
    if (!instance?.state.mirrored || !this.#decide(instance.state).failsOver) return;
    const request = this.#requestOf(id, instance);
    const { generation, createdAtMs, restarts } = instance.state;
    if (request === undefined || this.#context.ranking(instance.state).size === 0) return;
    this.#evacuations.add({
      kind: "reschedule",
      id,
      generation: generation + 1n,
      from,
      request,
      createdAtMs,
      restarts,
    });
  }

  rescheduled(id: string, result: RescheduleResult): void {
    this.#evacuations.done(id, result);
    this.#rescheduler.done(id, { ...result, nowMs: this.#context.nowMs });
  }

  /**
   * Emits the failover actions that are due, such as starting a failed node's workloads elsewhere, querying
   * witnesses, and updating the stored spawn requests.
   */
  tick(): void {
    const { nowMs } = this.#context;
    if (nowMs >= this.#requestSweepMs) this.#sweepRequests();
    if (this.#isRankingStale && nowMs >= this.#replanMs) this.#replan();
    for (const action of this.#rescheduler.due(nowMs)) {
      const { lost } = action;
      if (action.kind === "start") this.#start(lost, action.generation);
      else if (action.kind === "wait") {
        const { service, condition, limitMs } = action.wait;
        this.#context.note(
          lost.from,
          `Workload "${lost.id}" will start on another node once "${service}" is ${condition}, or after ${
            limitMs / 1000
          } s`,
        );
      } else {
        this.#context.note(
          lost.from,
          `Cannot start workload "${lost.id}" on another node: this node does not have its configuration`,
        );
      }
    }
    this.#evacuations.tick();
    this.unattended.tick();
    const others = () => this.#context.liveNodes().filter((id) => id !== this.#context.selfId);
    for (const question of this.witnesses.due(nowMs, others)) {
      this.#context.emit({ kind: "ask-witness", ...question });
    }
    if (nowMs >= this.#pairSweepMs) {
      this.#pairSweepMs = nowMs + PAIR_SWEEP_MS;
      this.#warnOfPair();
    }
  }

  nextMs(): number {
    const replanMs = this.#isRankingStale ? this.#replanMs : Infinity;
    return Math.min(
      replanMs,
      this.#requestSweepMs,
      this.#pairSweepMs,
      this.#rescheduler.nextMs(),
      this.#evacuations.nextMs(),
      this.unattended.nextMs(),
    );
  }

  // ---- Interface for the rescheduler.

  lost(id: string): LostWorkload | undefined {
    const best = this.#best(id);
    if (best === undefined || this.#overdueMs(id) >= 0) return undefined;
    // Do not reschedule a replica if a rolling update has already stopped a newer instance of it. This
    // happens when the replica failed over and was then updated, while the failed node's last known state
    // still lists the old instance.
    if (this.#context.instances.of(id).every(({ state }) => this.#serving.hasHaltedLater(state))) {
      return undefined;
    }
    // Look up whether the workload's node is "absent": it failed before this agent learned its state. The
    // workloads of such a node are known only from their stored spawn requests.
    const absent = this.#context.absent.get(best.nodeId);
    const view = this.#context.table.get(best.nodeId);
    const isEvicted = this.#isEvicted(best);
    const failedMs = isEvicted ? 0 : (absent ?? view)?.deadMs;
    // Decide whether the workload can fail over, assuming that the failed node has stopped writing to the
    // mirrors of the workload's volumes. If the node is in fact still writing, a later check in `isAllowed`
    // delays the failover.
    const failover = this.#decide(best.state, {
      agent: failedMs === undefined ? "stopped" : "failed",
      writes: "ceased",
    });
    if (!failover.failsOver) return undefined;
    const deadMs = failedMs ?? view?.heardMs ?? 0;
    // Wait longer for a node that this agent has never seen alive (an absent node). Nobody may have seen it
    // fail, and it may simply be the last node to start after an outage.
    const waitMs = absent === undefined ? 0 : QUORUM_REGAINED_MS;
    const generations = this.#context.instances.of(id).map(({ state }) => state.generation);
    const generation = generations.reduce((a, b) => a > b ? a : b);
    return { id, from: best.nodeId, deadMs, generation, waitMs };
  }

  canStart(id: string): boolean {
    return this.#requestOf(id) !== undefined;
  }

  dependencyCount(id: string): number {
    const replica = this.#best(id)?.state.sourceRequest?.replica;
    return replica === undefined ? 0 : this.#context.requests.dependenciesOf(replica).length;
  }

  dependencyWait(
    id: string,
    replica: Replica | undefined = this.#best(id)?.state.sourceRequest?.replica,
  ): DependencyWait | undefined {
    const { requests, replicas } = this.#context;
    if (replica === undefined) return undefined;
    const dependencies = requests.dependenciesOf(replica);
    if (dependencies.length === 0) return undefined;
    const evacuated = this.#evacuations.replicasOf(replica.application);
    const others = replicas.of(replica.application).filter((each) => !evacuated.has(each));
    const awaited = others.flatMap((each) => this.#asDependency(each) ?? []);
    return dependencyWait(dependencies, [...evacuated.values(), ...awaited]);
  }

  /**
   * Returns a replica's status for the replicas that depend on it. Returns undefined if the replica's node is
   * unreachable and the replica does not fail over.
   */
  #asDependency(id: string): AwaitedReplica | undefined {
    const { instances } = this.#context;
    const best = this.#best(id);
    // Take the live instance with the highest generation (count of starts), because an older instance that a
    // failover has replaced can still be listed as healthy.
    const [newest] = instances.live(id).toSorted((a, b) => Number(b.state.generation - a.state.generation));
    const state = (best ?? newest)?.state;
    const service = state?.sourceRequest?.replica?.service;
    if (service === undefined) return undefined;
    if (best === undefined) return { service, state };
    if (this.lost(id) === undefined) return undefined;
    // Whether the workload is still running although its node's agent is down. Writes that still reach the
    // mirrors of its volumes show that.
    const runsOn = !this.#isEvicted(best) && !this.unattended.isDue(best) &&
      this.unattended.writtenMs(id) !== undefined;
    return runsOn ? { service, state } : { service };
  }

  ranking(id: string): Rendezvous {
    return this.#context.ranking(this.#best(id)!.state);
  }

  isAllowed(lost: LostWorkload): boolean {
    const { rank, probes, nowMs } = this.#context;
    if (this.#isEvicted(this.#best(lost.id)!)) {
      return probes.inDoubt.length === 0 && (this.#quorum === "none" || rank.isSteady(nowMs));
    }
    // Call `isDue` even if the node's failure is not confirmed yet, because the call starts polling the
    // mirrors of the workload's volumes. That polling should run while other nodes are asked to confirm the
    // failure, not afterwards.
    const isDue = this.unattended.isDue(this.#best(lost.id)!);
    // A single worker stays where it is if its node comes back while it still holds the worker's lease.
    const heardMs = this.#context.table.get(lost.from)?.lastAliveMs ?? -Infinity;
    const isLeased = this.#best(lost.id)!.state.isSingleWorker && nowMs < heardMs + WORKER_FAILOVER_MS;
    return this.#isConfirmed(lost) && isDue && !isLeased;
  }

  /**
   * Reports whether this node may reschedule a workload of a failed node. {@linkcode Witnesses} must confirm the failure. With the
   * quorum `majority`, this node must also reach a majority of the members.
   *
   * Only members heard from after the failure count as reachable. A partition is detected member by member, so a minority may
   * briefly look like a majority.
   */
  #isConfirmed({ from, deadMs }: Pick<LostWorkload, "from" | "deadMs">): boolean {
    const { nowMs, rank, absent } = this.#context;
    const isAbsent = absent.get(from) !== undefined;
    // Wait until the states of all live nodes are known, because one of them may already run the workload.
    if (isAbsent && !this.#context.knowsLiveNodes) return false;
    if (this.#quorum === "none") return this.witnesses.agree(from, { deadMs, nowMs, known: 1 });
    // Warn if this node has had no majority since it started. The same warning is otherwise logged only when
    // a majority is lost, which cannot happen to such a node.
    if (!rank.hasMajority && !this.#hasWarned) {
      const all = this.#context.headcount();
      if (!isMajority(all)) this.majorityLost(all);
    }
    const count = this.#context.headcount(deadMs);
    if (!rank.isSteady(nowMs)) return false;
    const hasQuorum = isMajority(count);
    if (!hasQuorum) this.#context.callRoll(deadMs);
    // Call `agree` even if this node has no quorum yet, because that call starts asking other nodes to
    // confirm the failure. Their answers can then arrive while this node is still checking for a quorum.
    return this.witnesses.agree(from, { deadMs, nowMs, known: count.known }) && hasQuorum;
  }

  #decide(state: WorkloadState, absence?: Absence): FailoverDecision {
    return failoverOf(state, { group: this.#context.requests.sharersOf(state), absence });
  }

  /**
   * Returns whether a live node has evicted this workload instance, so that another node should run it. The
   * node reports the eviction itself, in its signed state, so no other node has to confirm it.
   */
  #isEvicted({ nodeId, state }: Instance): boolean {
    return state.givenUp !== "" && this.#context.instances.isLive(nodeId);
  }

  /**
   * Returns the instance of a workload that needs to fail over: the highest-ranked one that is on a failed
   * node or was evicted. Returns undefined if a reachable node still has an instance, in any status, and has
   * not evicted it.
   */
  #best(id: string): Instance | undefined {
    const { instances, selfId, table } = this.#context;
    const dead: Instance[] = [];
    for (const instance of instances.of(id)) {
      const view = table.get(instance.nodeId);
      if (instance.nodeId === selfId || (view?.life === "live" && !this.#isEvicted(instance))) {
        return undefined;
      }
      if (view?.kind === "foreign" || instance.state.status === "stopping") continue;
      dead.push(instance);
    }
    return dead.length > 1 ? instances.ranked(dead)[0] : dead[0];
  }

  /**
   * Starts the failover of a workload whose node has failed, by emitting the `reschedule` effect.
   * `ClusterEffects` (agent/node/cluster_effects.ts) places the workload on another node and reports the
   * result.
   */
  #start(lost: LostWorkload, generation: bigint): void {
    const { state } = this.#best(lost.id)!;
    const effect = {
      kind: "reschedule",
      id: lost.id,
      generation,
      from: lost.from,
      request: this.#requestOf(lost.id)!,
      createdAtMs: state.createdAtMs,
      restarts: state.restarts,
    } as const;
    // Remember a mirrored standalone workload, so that it can be retried if this failover fails. A replica
    // needs no retry, because its application's controller starts it if no node has it.
    if (state.mirrored && effect.request.replica === undefined) this.#evacuations.standBy(effect);
    this.#context.emit(effect);
    this.#context.note(lost.from, `Starting workload "${lost.id}" on another node, generation ${generation}`);
  }

  /**
   * Returns the complete spawn request of a lost workload, including its host name and image digest. Returns
   * undefined if this node has no request for it.
   */
  #requestOf(id: string, best = this.#best(id)): VmSpawnRequest | undefined {
    if (best === undefined) return undefined;
    const { instances, requests } = this.#context;
    const { replica, hostname, imageDigest = "" } = best.state.sourceRequest ?? {};
    const template = replica && requests.templateOf(replica.application, id);
    // Look up the workload's stored spawn request under every node that has had an instance of it. The
    // current node may have failed before it stored the request, while a previous node's record still exists.
    const stored = [best, ...instances.of(id)].values()
      .map(({ nodeId }) => requests.ofNode(nodeId)?.instances.get(id)?.request).find((each) =>
        each !== undefined
      );
    // Prefer the service's template from the application's revision, if it has all that is needed to start
    // the replica. A replica that has just started may have no stored spawn request yet.
    const preferred = isInRevision(best.state) ? template : undefined;
    const request = preferred ?? stored ?? completeRequest(best.state) ?? template;
    return request &&
      create(VmSpawnRequestSchema, {
        ...request,
        replica,
        // Use the later of two expiry times: the one in the stored spawn request, and the one that the
        // workload's instances report. The time to live may have been extended after the request was stored.
        expiresAtMs: instances.expiresAtMs(id) > request.expiresAtMs
          ? instances.expiresAtMs(id)
          : request.expiresAtMs,
        hostname: hostname || request.hostname,
        imageDigest: imageDigest || request.imageDigest,
      });
  }

  #replan(): void {
    const { nowMs, absent, table } = this.#context;
    this.#isRankingStale = false;
    this.#replanMs = nowMs + REPLAN_MS;
    for (const view of table.nodes.values()) {
      if (view.life === "live" && this.#context.conditions(view.id).length === 0) continue;
      for (const id of view.state?.workloads.keys() ?? []) this.check(id);
    }
    absent.touch();
    this.#storeRequests();
  }

  #sweepRequests(): void {
    const { nowMs, absent } = this.#context;
    this.#requestSweepMs = nowMs + REQUEST_SWEEP_MS;
    absent.sweep();
    this.#storeRequests();
    this.#buryExpired();
    this.#removeRequests();
  }

  /**
   * Emits the effect that stores the spawn requests of this node's workloads. A request is stored once the
   * workload has started and another node could take it over.
   */
  #storeRequests(): void {
    const { own, selfId, requests, respawn } = this.#context;
    // Do nothing until this node has published its first state, because its workloads are not known before
    // that.
    if (own.at.version === 0n) return;
    const wanted: WorkloadState[] = [];
    const kept: string[] = [];
    for (const [id, { state }] of own.workloads) {
      const isRestorable = isRestorableByOperator(state);
      if (!(isRestorable || this.#decide(state).failsOver) || isInRevision(state)) {
        continue;
      }
      const isRanked = respawn || state.sourceRequest?.replica !== undefined;
      const hasSuccessor = isRestorable
        ? this.#context.size > 1
        : this.#context.ranking(state).size > Number(isRanked);
      if (hasSuccessor && state.status !== "starting") wanted.push(state);
      else kept.push(id);
    }
    if (wanted.length === 0 && requests.ofNode(selfId) === undefined) return;
    this.#context.emit({ kind: "store-requests", wanted, kept });
  }

  /**
   * Removes obsolete spawn requests of unreachable nodes. A request is obsolete if its workload was stopped,
   * has finished, or is now stored by another node. One live node is responsible for each unreachable node.
   * If the unreachable node was only cut off, it writes its records again later.
   */
  #removeRequests(): void {
    const { instances, tombstones, selfId, table, requests } = this.#context;
    const isObsolete = (id: string) =>
      tombstones.has(id) ||
      instances.live(id).some(({ nodeId, state }) =>
        hasEnded(state) || isInRevision(state) || requests.ofNode(nodeId)?.instances.has(id)
      );
    for (const nodeId of [...requests.nodeIds()]) {
      if (nodeId === selfId || table.get(nodeId)?.life === "live") continue;
      if (this.#context.liveRanking().position(nodeId, selfId, { most: 1 }) !== 0) continue;
      const ids = [...requests.ofNode(nodeId)?.instances.keys() ?? []].filter(isObsolete);
      if (ids.length > 0) this.#context.emit({ kind: "remove-requests", nodeId, ids });
    }
  }
}

/**
 * Returns whether `node lost` could restart a standalone workload from the backups of its volumes. Always
 * false for a replica, whose request is stored in the application's revision.
 */
function isRestorableByOperator(state: WorkloadState): boolean {
  const { replica, backup } = state.sourceRequest ?? {};
  if (replica !== undefined || (backup === undefined && state.backupAtMs === 0n)) return false;
  // Evaluate a stopped workload as if it were running. Its stored spawn request is then kept, so that an
  // operator can restore it from a backup if its node is lost.
  const failover = failoverOf(state, state.status === "stopped" ? { status: "running" } : {});
  return failover.failsOver || failover.reason === "no-mirror";
}

function hasVolumes({ sourceRequest }: WorkloadState): boolean {
  return sourceRequest?.mounts.some(({ type }) => type === "volume") === true;
}

/**
 * Returns whether a workload can fail over without a separately stored spawn request. That is true of a
 * replica without volumes: the application's controller restarts it from the application's revision.
 *
 * A replica with volumes needs a stored request for two reasons. The controller cannot ask the mirrors
 * whether the primary is still writing, and the revision does not list the volumes that the image declares.
 */
function isInRevision(state: WorkloadState): boolean {
  return state.sourceRequest?.replica !== undefined && !hasVolumes(state);
}
