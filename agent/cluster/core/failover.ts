import { create } from "@bufbuild/protobuf";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  type WorkloadState,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { isPinned } from "../../workloads/folders.ts";
import type { CoreContext } from "./context.ts";
import { type Copy, hasEnded } from "./copies.ts";
import type { Rendezvous } from "./rendezvous.ts";
import { type Headcount, isMajority } from "./standing.ts";
import { type LostWorkload, Rescheduler, type RescheduleView } from "./reschedule.ts";
import { needsReplica } from "./published_workload.ts";
import { RequestReplicas, RequestReplication } from "./request_replication.ts";
import { Witnesses } from "./witnesses.ts";

/** Minimum interval between updates of the failover plan (see {@linkcode Failover.replan}), in milliseconds. */
const REPLAN_MS = 500;
const REPLICA_SWEEP_MS = 60_000;

/** Options of {@linkcode Failover}. */
export interface FailoverOptions {
  /** With `majority`, this node reschedules workloads only while more than half of the known members are reachable. */
  quorum: "none" | "majority";
  takeoverMs?: number;
}

/**
 * Reschedules this node's share of the workloads of failed nodes. Also replicates the spawn requests of this node's own workloads
 * to the nodes that would reschedule them.
 */
export class Failover implements RescheduleView {
  readonly replicas = new RequestReplicas();
  readonly #context: CoreContext;
  readonly #options: FailoverOptions;
  readonly #rescheduler: Rescheduler;
  readonly #replication = new RequestReplication();
  readonly witnesses: Witnesses;
  #isRankingStale = false;
  #replanMs = 0;
  #replicaSweepMs = 0;
  /** Number of consecutive periodic checks that found exactly two members. */
  #pairSweeps = 0;

  constructor(context: CoreContext, options: FailoverOptions) {
    this.#context = context;
    this.#options = options;
    const { selfId, random } = context.parts;
    this.witnesses = new Witnesses(random);
    this.#rescheduler = new Rescheduler({
      selfId,
      random,
      view: this,
      takeoverMs: options.takeoverMs,
    });
  }

  get sizes() {
    return {
      reschedules: this.#rescheduler.size,
      reschedulesUnderWay: this.#rescheduler.underWay,
      replicas: this.replicas.size,
      replications: this.#replication.size,
    };
  }

  /** Checks whether a workload must be rescheduled. */
  check(id: string): void {
    this.#rescheduler.check(id, this.#context.nowMs);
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
    const rest = known === 2
      ? "with two members that takes --respawn-quorum any"
      : "that takes more than half of them";
    this.#context.note(
      this.#context.parts.selfId,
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
      this.#context.parts.selfId,
      "With two members no workloads are rescheduled when one fails, unless both run with --respawn-quorum any",
    );
  }

  get #needsMajority(): boolean {
    const { parts: { respawn }, replicas } = this.#context;
    return (respawn || replicas.size > 0) && this.#options.quorum === "majority";
  }

  /** Shortens the backoff of failed reschedulings, because resources may have become available. */
  roomMayBe(): void {
    this.#rescheduler.nudge(this.#context.nowMs);
  }

  /** Stores the spawn request of another node's workload. Returns the reason if it is rejected. */
  storeRequest(given: { id: string; ownerNodeId: string; request: VmSpawnRequest }): string | undefined {
    const refusal = this.replicas.keep(given.id, given.ownerNodeId, given.request);
    this.check(given.id);
    return refusal;
  }

  replicationDone(id: string, nodeId: string, ok: boolean): void {
    this.#replication.done(id, nodeId, { ok, nowMs: this.#context.nowMs });
  }

  rescheduled(id: string, result: { generation: bigint; ok: boolean }): void {
    this.#rescheduler.done(id, { ...result, nowMs: this.#context.nowMs });
  }

  /** Emits the effects that are due: reschedulings, questions to witnesses, and replications of requests. */
  tick(): void {
    const { nowMs, copies } = this.#context;
    if (this.#isRankingStale && nowMs >= this.#replanMs) this.#replan();
    for (const action of this.#rescheduler.due(nowMs)) {
      const { lost } = action;
      if (action.kind === "start") this.#start(lost, action.generation);
      else {
        this.#context.note(
          lost.from,
          `Cannot start workload "${lost.id}" elsewhere: this node has no replica of its request`,
        );
      }
    }
    const others = () => this.#context.liveNodes().filter((id) => id !== this.#context.parts.selfId);
    for (const question of this.witnesses.due(nowMs, others)) {
      this.#context.emit({ kind: "ask-witness", ...question });
    }
    for (const [id, to] of this.#replication.due(nowMs, this.#incarnationOf)) {
      this.#context.emit({ kind: "replicate-request", id, to });
    }
    if (nowMs >= this.#replicaSweepMs) {
      this.#replicaSweepMs = nowMs + REPLICA_SWEEP_MS;
      this.replicas.sweep(nowMs, (id) => copies.of(id).length > 0);
      this.#warnOfPair();
    }
  }

  nextMs(): number {
    const replanMs = this.#isRankingStale ? this.#replanMs : Infinity;
    return Math.min(replanMs, this.#replicaSweepMs, this.#rescheduler.nextMs(), this.#replication.nextMs());
  }

  // ---- Interface for the rescheduler.

  lost(id: string): LostWorkload | undefined {
    const best = this.#best(id);
    if (best === undefined || hasEnded(best.state) || best.state.sourceRequest?.restart === "no") {
      return undefined;
    }
    const waitMs = restoreDelay(best.state);
    // Not rescheduled, because the workload needs its data, which is on the failed node.
    if (waitMs === undefined) return undefined;
    const { deadMs } = this.#context.parts.table.get(best.nodeId)!;
    if (deadMs === undefined) return undefined;
    const generations = this.#context.copies.of(id).map(({ state }) => state.generation);
    const generation = generations.reduce((a, b) => a > b ? a : b);
    return { id, from: best.nodeId, deadMs, generation, waitMs };
  }

  canStart(id: string): boolean {
    const best = this.#best(id);
    if (best === undefined) return false;
    return this.replicas.has(id) || (best.state.sourceRequest !== undefined && !needsReplica(best.state));
  }

  hasReplica(id: string): boolean {
    return this.replicas.has(id);
  }

  ranking(id: string): Rendezvous {
    return this.#context.ranking(this.#best(id)!.state);
  }

  /**
   * Reports whether this node may reschedule a workload of a failed node. {@linkcode Witnesses} must confirm the failure. With the
   * quorum `majority`, this node must also reach a majority of the members.
   *
   * Only members heard from after the failure count as reachable. A partition is detected member by member, so a minority may
   * briefly look like a majority.
   */
  isAllowed({ from, deadMs }: LostWorkload): boolean {
    const { nowMs, standing } = this.#context;
    if (this.#options.quorum === "none") return this.witnesses.agree(from, { deadMs, nowMs, known: 1 });
    const count = this.#context.headcount(deadMs);
    return standing.isSteady(nowMs) && isMajority(count) &&
      this.witnesses.agree(from, { deadMs, nowMs, known: count.known });
  }

  /** Returns the highest-ranked copy of a workload on failed nodes; undefined if a reachable node has a copy in any state. */
  #best(id: string): Copy | undefined {
    const { copies, parts: { selfId, table } } = this.#context;
    const dead: Copy[] = [];
    for (const copy of copies.of(id)) {
      const view = table.get(copy.nodeId);
      if (copy.nodeId === selfId || view === undefined || view.life === "live") return undefined;
      if (view.kind !== "hypercore" || copy.state.status === "stopping") continue;
      dead.push(copy);
    }
    return dead.length > 1 ? copies.ranked(dead)[0] : dead[0];
  }

  #start(lost: LostWorkload, generation: bigint): void {
    const { state } = this.#best(lost.id)!;
    this.#context.emit({
      kind: "reschedule",
      id: lost.id,
      generation,
      from: lost.from,
      request: this.#wholeRequest(lost.id, state),
      createdAtMs: state.createdAtMs,
      restarts: state.restarts,
    });
    this.#context.note(lost.from, `Starting workload "${lost.id}" elsewhere, generation ${generation}`);
  }

  /**
   * Returns the spawn request for rescheduling a workload, with the digest of the image that it ran. Prefers this node's replica of
   * the request, because the published request may be incomplete.
   */
  #wholeRequest(id: string, { sourceRequest }: WorkloadState): VmSpawnRequest {
    const request = this.replicas.get(id) ?? sourceRequest!;
    const imageDigest = request.imageDigest || sourceRequest?.imageDigest || "";
    return request.imageDigest === imageDigest
      ? request
      : create(VmSpawnRequestSchema, { ...request, imageDigest });
  }

  #replan(): void {
    const { nowMs, parts: { own, selfId, table } } = this.#context;
    this.#isRankingStale = false;
    this.#replanMs = nowMs + REPLAN_MS;
    for (const view of table.nodes.values()) {
      if (view.deadMs === undefined) continue;
      for (const id of view.state?.workloads.keys() ?? []) this.check(id);
    }
    const secret: string[] = [];
    for (const [id, { state }] of own.workloads) {
      if (state.status !== "stopping" && !hasEnded(state) && needsReplica(state)) secret.push(id);
    }
    this.#replication.plan(secret, {
      rankingOf: (id) => this.#context.ranking(own.workloads.get(id)!.state),
      selfId,
      nowMs,
      incarnationOf: this.#incarnationOf,
    });
  }

  #incarnationOf = (nodeId: string): bigint | undefined => {
    return this.#context.parts.table.get(nodeId)?.state?.incarnation;
  };
}

/**
 * Returns the delay between a node's failure and the rescheduling of its workload, in milliseconds:
 *
 * - undefined for a workload with a pinned folder, which no backup contains
 * - 0 for a workload without volumes
 * - the time set by the user if the workload's volumes have a backup
 * - undefined otherwise: the workload waits for its node
 */
function restoreDelay({ sourceRequest, backupAtMs }: WorkloadState): number | undefined {
  if (sourceRequest?.mounts.some(isPinned)) return undefined;
  if (!sourceRequest?.mounts.some(({ type }) => type === "volume")) return 0;
  const seconds = sourceRequest.backup?.restoreAfterSeconds ?? 0;
  return seconds > 0 && backupAtMs > 0n ? seconds * 1000 : undefined;
}
