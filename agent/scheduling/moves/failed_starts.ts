import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { backoffMs } from "../../../runtime/lib/backoff.ts";
import { bareReason, reasonOf } from "../../../runtime/lib/errors.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import { exclusionOf } from "../../cluster/state/constraints.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { conditionsOf } from "../../cluster/core/liveness/conditions.ts";
import { isPortable } from "../../spec/directories.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { amend } from "../../storage/mirrors/core/steps.ts";
import type { VolumeGroups } from "../../storage/mirrors/volume_groups.ts";
import { isInSyncOn, isMirrored } from "../../storage/volumes/core/mirroring.ts";
import type { FailedStart, Register } from "../../storage/volumes/core/register.ts";
import type { Registers } from "../../storage/volumes/registers.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { StartFailure } from "../../workloads/start_failures.ts";
import type { Workload } from "../../workloads/workload.ts";
import type { Eligibility } from "../placement/eligibility.ts";
import { type PlacementCandidate, placementCandidates } from "../placement/offer_ranking.ts";
import type { MoveDelay, PendingMoves } from "../placement/pending_moves.ts";
import type { Placer } from "../placement/placer.ts";
import { moveAction } from "./cluster_moves.ts";
import type { Mover } from "./mover.ts";

/** How often to look for workloads that keep failing to start on this node, in milliseconds. */
const POLL_MS = 2_000;
/**
 * Number of consecutive failed starts of a workload after which its mirrored volumes are handed over to
 * another node.
 */
const MAX_FAILURES = 3;
/**
 * After a workload has failed to start on this node, how long to wait for a second attempt before handing its
 * volumes to another node, in milliseconds. The wait is limited because that attempt may have a long backoff,
 * or never come.
 */
const REPEAT_MS = 5_000;
/**
 * `RETRY_MS` is the delay between attempts to hand a volume over to an eligible mirror. `MOVE_MS` is the
 * timeout of that move. Both are in milliseconds.
 */
const [RETRY_MS, MOVE_MS] = [10_000, 600_000];
/**
 * Exponential backoff during which a node is not chosen again after a move of the volumes to it has failed.
 */
const AFTER_FAILED_MOVE = { firstMs: 2 * RETRY_MS, maxMs: 600_000 };
/**
 * How long the workloads of a volume must keep running before the volume's list of nodes that failed to start
 * them is cleared, in milliseconds. Also the interval of that check.
 */
const RECOVERED_MS = 20_000;

const NO_ELIGIBLE_MIRROR = "it waits for another node that has a copy in sync, and can start it";

export interface FailedStartsOptions {
  nodeId: string;
  core: Pick<ClusterCore, "nodes" | "list" | "isStopped">;
  manager: Pick<WorkloadManager, "startFailures" | "usersOf">;
  groups: Pick<VolumeGroups, "ofWorkload" | "around">;
  registers: Pick<Registers, "records" | "change">;
  eligibility: Pick<Eligibility, "ofGroup">;
  mover: Pick<Mover, "move">;
  /** Moves volumes without a workload to the node with the id `to`. */
  sendUnused(names: string[], options: { to: string; signal: AbortSignal }): Promise<void>;
  placer: Pick<Placer, "putBack">;
  pendingMoves: Pick<PendingMoves, "set">;
  apps: {
    /** Returns whether a replica is supposed to be running. False while a rollout is in progress. */
    shouldServe(application: string, id: string): boolean;
    rollout(application: string): { value: { serving: string } } | undefined;
  };
  /** Emits a message to `hypercore events`. */
  note(text: string, subject: string, privateReason?: string): void;
  log: Log;
}

/**
 * Moves mirrored volumes and their workload to another node if this node is their primary and keeps failing
 * to start the workload. The target is an eligible node with in-sync copies. Each volume's replicated state
 * lists the nodes on which the start has failed, so that each node gets only one try.
 */
export class FailedStarts implements AsyncDisposable {
  readonly #options: FailedStartsOptions;
  readonly #closing = new AbortController();
  /**
   * The running and recent attempts to hand volumes over, by the id of the first of the volumes. No new
   * attempt starts before `untilMs`, in monotonic milliseconds.
   */
  readonly #attempts = new Map<string, { done: Promise<void>; untilMs: number }>();
  /**
   * The failed moves to each node, keyed by the ids of the first moved volume and of that node. The node is
   * not tried again before `untilMs`, in monotonic milliseconds.
   */
  readonly #failedMoves = new Map<string, { count: number; untilMs: number }>();
  /** Why each workload that fails to start has not moved yet, by workload id. */
  readonly #delays = new Map<string, MoveDelay>();
  #running: Promise<unknown> | undefined;

  constructor(options: FailedStartsOptions) {
    this.#options = options;
  }

  start(): void {
    const { signal } = this.#closing;
    this.#running = Promise.all([
      repeat(() => this.#review(), { everyMs: POLL_MS, signal }).ended,
      repeat(() => this.#forgetRecovered(), { everyMs: RECOVERED_MS, signal }).ended,
    ]);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await this.#running;
    await Promise.all(this.#attempts.values().map(({ done }) => done));
  }

  #review(): void {
    const { manager: { startFailures }, pendingMoves } = this.#options;
    for (const [key, { untilMs }] of this.#attempts) {
      if (untilMs < performance.now()) this.#attempts.delete(key);
    }
    const failures = startFailures.list();
    if (failures.length === 0) this.#failedMoves.clear();
    for (const failure of failures) {
      const { request } = failure;
      const volumes = this.#isWanted(request) ? this.#heldVolumes(request) : [];
      if (volumes.length === 0 || this.#runsHere(request, volumes)) {
        startFailures.forget(request.workloadId);
      } else if (this.#isDue(volumes, failure)) {
        this.#attempt(volumes[0], () => this.#passOn(volumes, failure));
      }
    }
    for (const id of this.#delays.keys()) if (!startFailures.has(id)) this.#delays.delete(id);
    pendingMoves.set("failed-starts", this.#delays);
  }

  #isWanted({ workloadId: id, replica }: VmSpawnRequest): boolean {
    const { core, apps } = this.#options;
    return !core.isStopped(id) && (replica === undefined || apps.shouldServe(replica.application, id));
  }

  /**
   * Returns whether the workload is running on this node. That is possible even after a failed start was
   * recorded, because this node may have refused a second start request, for example while it reported a
   * fault.
   */
  #runsHere({ workloadId }: VmSpawnRequest, volumes: readonly Register[]): boolean {
    return this.#usersOf(volumes.map(({ name }) => name)).some((each) =>
      each.id === workloadId && isUp(each)
    );
  }

  /**
   * Returns the volumes of a workload and those that fail over with them, sorted by name. Returns an empty
   * list unless all are mirrored and this node is their primary.
   */
  #heldVolumes(request: VmSpawnRequest): Register[] {
    const { groups, nodeId } = this.#options;
    const volumes = groups.ofWorkload(requestedVolumes(request), request.replica);
    const areHeld = volumes.every((each) => each.holder === nodeId && isMirrored(each));
    return areHeld ? volumes.sort((a, b) => compareTexts(a.name, b.name)) : [];
  }

  #isDue(volumes: readonly Register[], { request, count, takeover, atMs }: StartFailure): boolean {
    const users = this.#usersOf(volumes.map(({ name }) => name));
    const [self] = this.#options.core.nodes();
    const isUrgent = users.length === 0
      ? takeover !== undefined
      : users.some(({ id }) => id === request.workloadId);
    if (count < MAX_FAILURES && !(isUrgent && performance.now() - atMs >= REPEAT_MS)) return false;
    if (users.length === 0) return true;
    // Do not hand the volumes over while this node reports a fault, such as a failing disk. It then evicts
    // its workloads, and the other nodes take the volumes over without its help.
    return conditionsOf(self).length === 0 &&
      !users.some(({ phase }) => phase === "starting" || phase === "stopped");
  }

  #attempt({ id, name }: Register, work: () => Promise<void>): void {
    if (this.#attempts.has(id)) return;
    const done: Promise<void> = work()
      .catch(
        onFailure(this.#options.log).warn(
          "cannot hand a volume over to another node after its workload failed to start",
          { volume: name },
        ),
      )
      .finally(() => this.#attempts.set(id, { done, untilMs: performance.now() + RETRY_MS }));
    this.#attempts.set(id, { done, untilMs: Infinity });
  }

  async #passOn(
    volumes: Register[],
    { request, reason, takeover }: StartFailure,
  ): Promise<void> {
    const { nodeId, manager: { startFailures }, registers, placer, apps, note } = this.#options;
    const [first] = volumes;
    const { workloadId } = request;
    const earlier = first.mirroring!.failedStart;
    // The volume records the nodes on which the start has failed, and that list is reset whenever `revision`
    // changes. Use the application's serving revision, because replicas that share the volumes can have
    // different revisions of their own, and would keep resetting the list.
    const revision = (request.replica && apps.rollout(request.replica.application)?.value.serving) ??
      workloadId;
    const nodeIds = [...new Set([...earlier?.revision === revision ? earlier.nodeIds : [], nodeId])];
    const target = await this.#eligibleMirror(volumes, { request, without: nodeIds });
    if (target === undefined) {
      const delay = { reason: NO_ELIGIBLE_MIRROR, isBlocked: true };
      // Keep the reason for a failed move, during the backoff that follows that move.
      this.#delays.getOrInsert(workloadId, delay);
    }
    if (target === undefined || !startFailures.has(workloadId)) return;
    await this.#store(first, { revision, nodeIds });
    note(
      `volume "${first.name}" is passed on to node "${target.name}", because workload ${workloadId} cannot start here`,
      first.name,
      reason,
    );
    try {
      await this.#move(volumes, target.id);
      startFailures.forget(workloadId);
    } catch (error) {
      const failure = bareReason(error, moveAction(workloadId));
      this.#delays.set(workloadId, {
        reason: `the move to ${target.name} has failed: ${failure}`,
        isBlocked: true,
      });
      const key = `${first.id} ${target.id}`;
      const count = this.#failedMoves.get(key)?.count ?? 0;
      this.#failedMoves.set(key, {
        count: count + 1,
        untilMs: performance.now() + backoffMs(count, AFTER_FAILED_MOVE),
      });
      // Record that the workload failed to start on the target node, but only if the volume reached that
      // node, which starts a new epoch. Otherwise the move failed earlier, and the node never tried to start
      // the workload.
      if (registers.records.get(first.id)?.epoch !== first.epoch) {
        await this.#store(first, { revision, nodeIds: [...nodeIds, target.id] });
      }
      throw error;
    }
    // If the workload failed to start on this node during a failover, there is no instance here that could
    // have moved with the volumes. In that case, start the workload on the node that now has the volumes. In
    // all other cases, the application's controller starts it.
    if (takeover === undefined || !this.#isWanted(request)) return;
    await placer.putBack(
      { ...request, workloadId: "" },
      { ...takeover, id: workloadId, to: target.id, signal: this.#closing.signal },
    );
  }

  /**
   * Returns a node that has in-sync copies of all these volumes, and could run all their workloads. Returns
   * undefined if there is none.
   */
  async #eligibleMirror(
    volumes: readonly Register[],
    { request, without }: { request: VmSpawnRequest; without: readonly string[] },
  ): Promise<PlacementCandidate | undefined> {
    const { core, eligibility } = this.#options;
    const { signal } = this.#closing;
    const others = this.#usersOf(volumes.map(({ name }) => name)).filter(({ id }) =>
      id !== request.workloadId
    );
    const members = [request, ...others.map(({ id, record }) => ({ ...record.request, workloadId: id }))];
    if (!members.every(isPortable)) return undefined;
    const exclusion = exclusionOf(members);
    for (const node of placementCandidates(core, request)) {
      if (
        without.includes(node.id) || exclusion(node) || !volumes.every((each) => isInSyncOn(each, node.id))
      ) continue;
      if (performance.now() < (this.#failedMoves.get(`${volumes[0].id} ${node.id}`)?.untilMs ?? 0)) continue;
      const refusal = await eligibility.ofGroup(members, { nodeId: node.id, signal }).then(
        (eligible) => eligible.refusal,
        reasonOf,
      );
      if (refusal === undefined) return node;
    }
  }

  async #move(volumes: readonly Register[], to: string): Promise<void> {
    const { mover, sendUnused } = this.#options;
    const names = volumes.map(({ name }) => name);
    const [user] = this.#usersOf(names);
    using scope = new AbortScope([this.#closing.signal], { timeoutMs: MOVE_MS });
    if (user === undefined) await sendUnused(names, { to, signal: scope.signal });
    else await Array.fromAsync(mover.move(user.id, { to, signal: scope.signal }));
  }

  #forgetRecovered(): void {
    const { nodeId, registers } = this.#options;
    for (const value of registers.records.registers()) {
      if (value.holder !== nodeId || value.mirroring?.failedStart === undefined) continue;
      if (this.#hasRecovered(value)) this.#attempt(value, () => this.#store(value, undefined));
    }
  }

  #hasRecovered({ id, name }: Register): boolean {
    const { groups, manager } = this.#options;
    const users = this.#usersOf(groups.around([name]));
    const staysUp = (each: Workload) =>
      isUp(each) && Math.abs(Date.now() - each.record.startedAtMs) >= RECOVERED_MS;
    return users.length > 0 && users.every(staysUp) &&
      !manager.startFailures.list().some(({ request }) => this.#heldVolumes(request).at(0)?.id === id);
  }

  #usersOf(names: readonly string[]): Workload[] {
    return [...new Set(names.flatMap((name) => this.#options.manager.usersOf(name)))];
  }

  async #store(value: Register, failedStart: FailedStart | undefined): Promise<void> {
    await this.#options.registers.change(value, amend(value, { failedStart }));
  }
}

function isUp({ phase }: Workload): boolean {
  return phase === "running" || phase === "sleeping";
}
