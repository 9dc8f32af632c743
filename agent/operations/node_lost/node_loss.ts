import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type EndMoveRequest,
  LossPeerService,
  type RestoreAbandonedRequest,
} from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { BackupRecords } from "../../storage/backups/backup_records.ts";
import type { Restorer } from "../../storage/backups/restorer.ts";
import type { ClusterEvents } from "../../cluster/state/cluster_events.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { MAX_WITNESSES } from "../../cluster/core/limits.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import type { CoreDriver } from "../../cluster/state/core_driver.ts";
import type { RequestRecords } from "../../cluster/state/request_records.ts";
import type { SerfMember } from "../../cluster/state/serf_member.ts";
import type { StateFetcher } from "../../cluster/state/state_fetcher.ts";
import type { EnrolledNodes } from "../../cluster/members/enrolled_nodes.ts";
import { lowerMinimum } from "../../storage/mirrors/core/spare_steps.ts";
import { promote, promoteOutdated } from "../../storage/mirrors/core/steps.ts";
import type { Offsite } from "../offsite/offsite.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import { type OnBehalf, onBehalfOf } from "../../rpc/principal.ts";
import { type Locks, releasing } from "../../cluster/state/locks.ts";
import type { AppInventory } from "../../apps/inventory/mod.ts";
import type { Placer } from "../../scheduling/placement/placer.ts";
import { withoutVolumes } from "../../scheduling/placement/volume_nodes.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import { abandon, remove } from "../../storage/volumes/core/epochs.ts";
import {
  hasImage,
  isInSyncOn,
  loweredSince,
  loweredWarning,
  mirrorsInSync,
} from "../../storage/volumes/core/mirroring.ts";
import type { Register } from "../../storage/volumes/core/register.ts";
import type { NodeVolumes } from "../../storage/volumes/node_volumes.ts";
import { noMajority, type Registers } from "../../storage/volumes/registers.ts";
import { type Restore, restoreNotice } from "../../storage/volumes/restores.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import {
  type GroupPlan,
  isGone,
  type LossPlan,
  planLoss,
  refusal,
  type VolumePlan,
} from "./core/loss_plan.ts";
import {
  type ReceivedMove,
  resourcesOf,
  type Snapshot,
  someOf,
  type WorkloadInfo,
} from "../check/core/snapshot.ts";
import type { DefaultMinimums } from "./default_minimums.ts";
import { StartOrder } from "./start_order.ts";
import type { Snapshots } from "../check/snapshots.ts";
import { addCopyReports, type CopyReportsOptions } from "../check/copy_reports.ts";

/** Timeout of a call that checks whether a node is alive, in milliseconds. */
const ANSWER_MS = 4_000;
/**
 * Timeout of the call that lists a node's unfinished moves, in milliseconds. The call waits for moves that
 * are in the process of failing.
 */
const MOVES_MS = 45_000;
/**
 * Maximum number of volume groups that are restored concurrently, and of workloads that are started
 * concurrently.
 */
const MAX_GROUPS = 8;
/**
 * Number of attempts to start a workload. The first attempt can fail because the target node has not yet
 * learned of the revocation or the restore.
 */
const MAX_STARTS = 3;
/** Delay before the next attempt to start a workload or take a lock, in milliseconds. */
const RETRY_MS = 1_000;
/**
 * Concurrency limit for replacing the voters of volumes, and for asking nodes about their unfinished moves.
 */
const MAX_AT_ONCE = 64;

export interface NodeLossOptions extends AbandonedVolumesOptions, ReceivedMovesOptions, CopyReportsOptions {
  nodeName: string;
  volumes: AbandonedVolumesOptions["volumes"] & ReceivedMovesOptions["volumes"];
  snapshots: Snapshots;
  inventory: Pick<AppInventory, "down">;
  core: Pick<ClusterCore, "lockManagers" | "find" | "nodeName" | "replicas">;
  driver: Pick<CoreDriver, "tombstone">;
  membership: Pick<SerfMember, "participants" | "serf">;
  enrolled: Pick<EnrolledNodes, "isEnforced" | "isMember" | "isDenied">;
  revocation: {
    revoke(
      id: string,
      options: OnBehalf,
    ): Promise<{ missing: string[]; unconfirmed: { node: string; subject: string; suspended: boolean }[] }>;
  };
  minimums: Pick<DefaultMinimums, "fit">;
  network: Pick<PeerNetwork, "peer" | "client">;
  registers: Pick<Registers, "records" | "read" | "change" | "force">;
  backupRecords: Pick<BackupRecords, "places" | "removePlace">;
  requestRecords: Pick<RequestRecords, "storeFor" | "remove" | "dependenciesOf">;
  recordSync: Pick<RecordSync, "catchUpAll">;
  states: Pick<StateFetcher, "catchUp">;
  locks: Pick<Locks, "take">;
  placer: Pick<Placer, "choose" | "place">;
  offsite: Pick<Offsite, "openBackup" | "markTarget">;
  events: Pick<ClusterEvents, "emit">;
}

export interface DeclareOptions extends OnBehalf {
  /** Ids of the volumes that the operator has agreed to discard although they have no backup. */
  goneIds: readonly string[];
  /** Called for each step when it has finished. A failed step does not stop the others. */
  report: (step: { text: string; failed?: true }) => void;
  signal: AbortSignal;
}

type StepOptions = Omit<DeclareOptions, "goneIds">;

/**
 * Options for recovering one group of volumes during `node lost`. All groups in one run of the command share
 * them.
 */
interface GroupOptions extends StepOptions {
  note: (text: string, volume?: string) => void;
  /** Ids of the nodes that are declared lost. */
  lostIds: readonly string[];
  order: StartOrder;
  /**
   * Semaphore that limits the number of concurrent restores. `starts` does the same for starting workloads. A
   * workload that waits for a dependency holds neither semaphore, because the dependency may need it.
   */
  restores: Semaphore;
  starts: Semaphore;
}

/**
 * Carries out an operator's decision that some nodes are lost for good. Each step stores its result in the
 * cluster, so running the command again, even on another node, completes an interrupted run.
 */
export class NodeLoss {
  readonly #options: NodeLossOptions;

  constructor(options: NodeLossOptions) {
    this.#options = options;
  }

  /**
   * Returns the consequences of declaring the named nodes permanently lost, without changing anything; see
   * {@linkcode declare}. Throws if any node can still reach one of them, or if {@linkcode planLoss} rejects
   * the request.
   */
  async plan(names: readonly string[], signal: AbortSignal): Promise<LossPlan> {
    const { snapshots, recordSync, core, nodeId } = this.#options;
    if (names.length === 0) throw cannot("declare nodes lost", "invalid", "none is named");
    const witnesses = core.lockManagers("lost", MAX_WITNESSES).filter((id) => id !== nodeId);
    // Fetch records from other nodes first, because the lost nodes' last changes may not have reached this
    // node.
    await Promise.all(witnesses.map((id) => recordSync.catchUpAll(id)));
    const before = snapshots.take();
    const snapshot = snapshots.take(await this.#moves(before, signal));
    const isLive = (id: string) => snapshot.nodes.get(id)?.life === "live";
    await snapshots.addBackups(
      snapshot,
      snapshot.volumes.filter(({ register }) => !isLive(register.holder)),
      signal,
    );
    await addCopyReports(snapshot, { ...this.#options, signal });
    snapshot.downApplications = this.#options.inventory.down();
    const plan = planLoss(snapshot, names);
    // Plan again if a node that is to be declared lost still counted as live when planning began. For a live
    // node, planning does not ask the other nodes about unfinished moves, so the plan may be incomplete.
    const wasLive = plan.nodes.some(({ id }) => before.nodes.get(id)?.life === "live");
    if (wasLive) return await this.plan(names, signal);
    await this.#requireDead(plan, witnesses, signal);
    return plan;
  }

  /**
   * Declares nodes lost, and recovers their volumes and workloads. First plans this with {@linkcode plan},
   * and passes on its errors. Throws `precondition`, without changing anything, if more data would be
   * discarded than the operator agreed to.
   */
  async declare(names: readonly string[], options: DeclareOptions): Promise<void> {
    const { locks, nodeName, events, registers } = this.#options;
    const { goneIds, report, signal, by = "an operator" } = options;
    const lock = await locks.take("lost-nodes", nodeName);
    if (lock.kind === "held") {
      throw refusal(
        "precondition",
        someOf(names),
        `node "${lock.holder}" is declaring nodes lost; try again`,
      );
    }
    await using _lock = releasing(lock);
    const plan = await this.plan(names, signal);
    const lost = someOf(plan.nodes.map(({ name }) => name));
    const volumes = plan.groups.flatMap(({ volumes }) => volumes);
    const unexpected = volumes.find((volume) => isGone(volume) && !goneIds.includes(volume.register.id));
    if (unexpected !== undefined) {
      throw refusal(
        "precondition",
        lost,
        `volume "${unexpected.register.name}" would lose all its data too, which the plan did not show; run the command again to see the new plan`,
      );
    }
    const note = (value: string, subject?: string) =>
      events.emit(nodeName, { case: "note", value }, { subject, isShared: true });
    note(`${by} has declared ${lost} lost`);
    const others = registers.records.registers().filter(({ id }) =>
      !plan.lowered.some(({ register }) => register.id === id)
    );
    await this.#replaceVoters(plan, options);
    await this.#exclude(plan, options);
    for (const { register, count } of plan.lowered) {
      await registers.change(registers.records.get(register.id)!, lowerMinimum(count));
      const text = loweredWarning(register, count);
      note(text);
      report({ text });
    }
    const lostIds = plan.nodes.map(({ id }) => id);
    const order = new StartOrder(plan.groups.flatMap(startingIn), this.#options);
    const [restores, starts] = [new Semaphore(MAX_GROUPS), new Semaphore(MAX_GROUPS)];
    // Recover the groups of workloads with the fewest volumes first, because they are the quickest.
    await Promise.all(
      plan.groups.toSorted((a, b) => a.volumes.length - b.volumes.length).map((group) =>
        this.#continue(group, { report, signal, by: options.by, note, lostIds, order, restores, starts })
          .finally(() => startingIn(group).forEach((workload) => order.finish(workload)))
      ),
    );
    // The plan does not know whether the remaining nodes have the space for a volume's data.
    await this.#options.minimums.fit(others.map(({ id }) => [id]), { goneIds: lostIds, signal });
    for (const text of loweredSince(others, registers.records)) report({ text });
  }

  /**
   * Returns the unfinished moves from unreachable nodes, by the id of the receiving node. Throws if a node
   * that may have received such a move does not respond.
   */
  async #moves({ nodes, workloads }: Snapshot, signal: AbortSignal): Promise<Map<string, ReceivedMove[]>> {
    const { network, states, nodeId: selfId } = this.#options;
    const nodeIds = [...nodes.values()].filter(({ life }) => life !== "live").map(({ id }) => id);
    const receivers = workloads.flatMap(({ nodeId, state }) =>
      nodeId !== undefined && state.status === "starting" && !nodeIds.includes(nodeId) ? nodeId : []
    );
    const ask = async (id: string): Promise<ReceivedMove[]> => {
      if (id === selfId) return await listMoves(this.#options, nodeIds, signal);
      const { moves } = await network.client(LossPeerService, id)
        .listMoves({ nodeIds }, { signal, timeoutMs: MOVES_MS });
      // Fetch the receiving node's latest state. If a move has failed in the meantime, that node no longer
      // has the moved workload.
      await states.catchUp(id);
      return moves;
    };
    const calls = new Semaphore(MAX_AT_ONCE);
    const answers = Array.from(
      new Set(receivers),
      async (id) => [id, await calls.run(() => ask(id), signal)] as const,
    );
    return new Map(await Promise.all(answers));
  }

  async #requireDead({ nodes }: LossPlan, witnesses: readonly string[], signal: AbortSignal): Promise<void> {
    const { network, core } = this.#options;
    const nodeIds = nodes.map(({ id }) => id);
    const ask = (id: string) =>
      network.peer(id).checkNodes({ nodeIds }, { signal, timeoutMs: ANSWER_MS }).catch(() => undefined);
    await Promise.all([...nodeIds, ...witnesses].map(async (id) => {
      const answer = await ask(id);
      const alive = answer && nodes.find((node) => !answer.unreachableNodeIds.includes(node.id));
      if (alive === undefined) return;
      const reason = id === alive.id ? "it still responds" : `node "${core.nodeName(id)}" still reaches it`;
      throw refusal("precondition", alive.name, reason);
    }));
    signal.throwIfAborted();
  }

  /**
   * Appoints new voters, the nodes that decide who may use a volume, for each volume that has lost the
   * majority of its voters. The volume's primary adds more voters later.
   */
  async #replaceVoters({ outvoted, nodes }: LossPlan, { report, signal }: StepOptions): Promise<void> {
    const { registers } = this.#options;
    const changes = new Semaphore(MAX_AT_ONCE);
    await changes.map(outvoted, async ({ id, name, holder }) => {
      await registers.force(registers.records.get(id)!, (current) => current);
      if (nodes.some((node) => node.id === holder)) return;
      report({
        text: `volume "${name}" keeps its data, and no longer needs the lost nodes to agree on a failover`,
      });
    }, signal);
  }

  /** Removes the nodes that the operator has declared lost from the cluster's membership. */
  async #exclude({ nodes, groups }: LossPlan, { report, signal, by }: StepOptions): Promise<void> {
    const { enrolled, revocation, membership, requestRecords, backupRecords } = this.#options;
    const spawned = groups.flatMap(({ workloads }) => workloads)
      .filter((each) => canStartAgain(each) && each.workload.request.replica === undefined)
      .map(({ workload }) => workload);
    // First store the spawn requests of the lost nodes' standalone workloads, so that the workloads can be
    // restarted later. The members forget a node's workloads once that node is removed.
    for (const node of nodes) {
      await requestRecords.storeFor(
        node,
        spawned.filter(({ nodeId }) => nodeId === node.id),
      );
    }
    for (const { id, name } of nodes) {
      if (enrolled.isEnforced && (enrolled.isMember(id) || enrolled.isDenied(id))) {
        const { missing, unconfirmed } = await revocation.revoke(id, { by });
        report({ text: `revoked ${name}` });
        const suspended = unconfirmed.filter(({ suspended }) => suspended);
        if (suspended.length > 0) {
          const subjects = someOf(suspended.map(({ subject }) => subject));
          const remedy =
            `unless ${name} was compromised, release them with "${commandLine`hypercore node confirm ${
              suspended[0].node
            }`}"`;
          report({
            text: `settings that were last changed on ${name} are quarantined: ${subjects}; ${remedy}`,
          });
        }
        if (missing.length > 0) report({ text: `${someOf(missing)} will fetch the new keys later` });
      } else {
        const member = membership.participants().get(id);
        if (member !== undefined) await membership.serf.forceLeave(member.name, { prune: true });
        report({ text: `removed ${name}` });
      }
    }
    const unmarked = await this.#options.offsite.markTarget(signal);
    if (unmarked !== undefined) {
      report({
        text:
          `the lost nodes are not locked out of the offsite target yet, and will be once this cluster reaches the target: ${unmarked}`,
      });
    }
    // Remove the lost nodes as backup locations. Otherwise, the next backups would wait for them.
    for (const place of backupRecords.places()) {
      if (nodes.some(({ id }) => id === place.nodeId)) await backupRecords.removePlace(place);
    }
  }

  /** Restores a group of volumes that were on the lost nodes, and starts the workloads that use them. */
  async #continue(
    group: GroupPlan,
    options: GroupOptions,
  ): Promise<void> {
    const { driver, core } = this.#options;
    const { report, order, restores, starts, signal } = options;
    const fail = (error: unknown) => {
      signal.throwIfAborted();
      report({ text: reasonOf(error), failed: true });
    };
    await using locks = new AsyncDisposableStack();
    try {
      await restores.run(() => this.#recoverVolumes(group, { ...options, locks }), signal);
    } catch (error) {
      return fail(error);
    }
    for (const { workload: { state, request } } of group.workloads.filter((each) => !canStartAgain(each))) {
      // If a workload of the lost node cannot be started again, remove it, unless it is a replica. A replica
      // stays part of its application, which reports why it cannot start.
      if (request.replica === undefined) driver.tombstone({ id: state.id, generation: state.generation });
    }
    const sorted = group.workloads.toSorted((a, b) => order.rankOf(a.workload) - order.rankOf(b.workload));
    for (const { workload, obstacle, awaitsData, isMoved } of sorted) {
      if (isMoved) report({ text: `started ${workload.name} on ${core.nodeName(workload.nodeId!)}` });
      else if (awaitsData) report({ text: `${workload.name} stays stopped: ${obstacle}` });
      else if (obstacle === undefined) {
        await order.awaitDependencies(workload, {
          onWait: ({ service, condition }) =>
            report({ text: `${workload.name} starts once "${service}" is ${condition}` }),
          signal,
        });
        await starts.run(() => this.#start(workload, options), signal).catch(fail);
      }
      order.finish(workload);
    }
  }

  /**
   * Makes the volumes of a group of workloads that share them available on a live node. Adds to `locks` the
   * locks that must be held until those workloads have started.
   */
  async #recoverVolumes(
    group: GroupPlan,
    options: GroupOptions & { locks: AsyncDisposableStack },
  ): Promise<void> {
    const { report, note, lostIds, locks, signal } = options;
    const starting = startingIn(group);
    // Take the cluster-wide lock for failing over each workload, because an automatic failover may be taking
    // over the same volumes right now.
    for (const { state, volumes } of starting) {
      if (volumes.length > 0) locks.defer(await this.#lock(`takeover/${state.id}`, signal));
    }
    for (const volume of group.volumes) {
      const { register: { name }, mirror, stamp } = volume;
      if (!await this.#takeAway(volume) || (stamp === undefined && !isGone(volume))) continue;
      const text = stamp === undefined
        ? `volume "${name}" was discarded, because it has no backup`
        : `on ${mirror!.nodeName}, ${restoreNotice({ name, restoredAtMs: stamp.atMs })}`;
      note(text, name);
      report({ text });
    }
    for (const each of group.workloads) await this.#endMove(each, options);
    await this.#restore(group, options);
    const ids = group.volumes.map(({ register }) => register.id);
    await this.#options.minimums.fit([ids], { goneIds: lostIds, signal });
  }

  /** Waits for a lock. Returns a function that releases it. */
  async #lock(key: string, signal: AbortSignal): Promise<() => Promise<void>> {
    for (;;) {
      const lock = await this.#options.locks.take(key, "its node is being declared lost");
      if (lock.kind === "granted") return () => lock.release();
      await sleep(RETRY_MS, signal);
    }
  }

  /**
   * Takes a volume away from the lost node, by having the volume's voters agree that this node's copy no
   * longer counts. Returns false if an automatic failover has done so first.
   */
  async #takeAway(volume: VolumePlan): Promise<boolean> {
    const { registers, nodeId } = this.#options;
    const { register, mirror, stamp } = volume;
    const update = (current: Register) => {
      if (current.holder !== register.holder) return undefined;
      if (stamp !== undefined) {
        return promoteOutdated(register, { copy: mirror!, stamp, nowMs: Date.now() })(current);
      }
      if (mirror !== undefined) return promote({ from: register.holder, to: mirror.nodeId })(current);
      // Do not discard the volume if it has gained an in-sync mirror since the recovery was planned.
      if (mirrorsInSync(current).some((copy) => !isInSyncOn(register, copy.nodeId))) return undefined;
      if (isGone(volume)) return { ...remove(current, nodeId)(current)!, discardedAtMs: Date.now() };
      return current.copyId === "" ? undefined : abandon(current);
    };
    const known = registers.records.get(register.id);
    // The volume's record is gone if the volume was removed in the meantime.
    if (known === undefined) return false;
    const after = await registers.change(known, update);
    if (after.holder === register.holder && hasImage(after)) {
      throw refusal(
        "precondition",
        after.holderName,
        `the copies of volume "${after.name}" have changed; try again`,
      );
    }
    return after.holder === "" || after.holder === register.holder || after.restoredAtMs === stamp?.atMs;
  }

  /**
   * Makes the receiving node complete or roll back a workload's unfinished move from a node that was declared
   * lost. The lost node must no longer be the primary of the workload's volumes.
   */
  async #endMove(
    { workload: { move, nodeId }, isMoved = false }: GroupPlan["workloads"][number],
    { report, signal, by }: StepOptions,
  ): Promise<void> {
    const { nodeId: selfId, registers: { records }, core, network, recordSync, states } = this.#options;
    if (move === undefined || nodeId === undefined) return;
    const request = { id: move.id, from: move.from, volumeIds: move.volumeIds, isKept: isMoved };
    if (nodeId === selfId) await endMove(this.#options, request);
    else {
      await network.client(LossPeerService, nodeId)
        .endMove(request, { signal, timeoutMs: 0, headers: onBehalfOf(by) });
      await Promise.all([recordSync.catchUpAll(nodeId), states.catchUp(nodeId)]);
    }
    for (const register of isMoved ? move.volumeIds.flatMap((id) => records.get(id) ?? []) : []) {
      if (register.restoredAtMs > 0) {
        report({ text: `on ${core.nodeName(nodeId)}, ${restoreNotice(register)}` });
      }
    }
  }

  async #restore(
    group: GroupPlan,
    { report, signal, by }: StepOptions,
  ): Promise<void> {
    const { nodeId: selfId, registers: { records }, core, network, recordSync } = this.#options;
    const saved = group.volumes.flatMap(({ register, atMs }) =>
      atMs === undefined ? [] : { current: records.get(register.id)!, atMs }
    );
    const abandoned = saved.filter(({ current }) => current.copyId === "");
    if (abandoned.length === 0) return;
    const taken = saved.find(({ current }) => current.copyId !== "")?.current.holder;
    const users = group.workloads.filter(canStartAgain).map(({ workload }) => workload);
    const nodeId = group.nodeId ?? taken ?? await this.#choose(users, signal);
    const atMs = Object.fromEntries(abandoned.map(({ current, atMs }) => [current.id, BigInt(atMs)]));
    const offsiteIds = group.volumes.flatMap(({ register, isOffsite }) => isOffsite ? register.id : []);
    if (nodeId === selfId) await restoreAbandoned(this.#options, { atMs, offsiteIds }, signal);
    else {
      const options = { signal, timeoutMs: 0, headers: onBehalfOf(by) };
      await network.client(LossPeerService, nodeId).restoreAbandoned({ atMs, offsiteIds }, options);
      await recordSync.catchUpAll(nodeId);
    }
    for (const { current: { name }, atMs } of abandoned) {
      report({ text: `on ${core.nodeName(nodeId)}, ${restoreNotice({ name, restoredAtMs: atMs })}` });
    }
  }

  /**
   * Returns the id of a node that accepts the first of these workloads and has capacity for all of them.
   * Returns the local node's id if there are no workloads.
   */
  async #choose(workloads: readonly WorkloadInfo[], signal: AbortSignal): Promise<string> {
    const { placer, nodeId } = this.#options;
    if (workloads.length === 0) return nodeId;
    const { milliCpus, memoryMib: memory } = resourcesOf(workloads);
    const request = create(VmSpawnRequestSchema, {
      ...withoutVolumes(workloads[0].request),
      ...(workloads.length > 1 &&
        { cores: 0, milliCpus, memory, memoryReservationBytes: BigInt(memory) << 20n }),
      constraints: [...new Set(workloads.flatMap(({ request }) => request.constraints))],
    });
    return (await placer.choose(request, { isFollowing: true, signal })).nodeId;
  }

  async #start(workload: WorkloadInfo, { report, signal, by }: StepOptions): Promise<void> {
    const { core, placer, states, requestRecords, nodeId: selfId } = this.#options;
    const { name, nodeId, move, request, state: { id, generation, createdAtMs, restarts } } = workload;
    const options = {
      id,
      generation: Number(generation) + 1,
      createdAtMs: Number(createdAtMs) || undefined,
      restarts,
    };
    const runningOn = () => {
      const found = core.find(id);
      // Returns whether this instance of the workload is the one that was started as its replacement. After
      // an interrupted move, only an instance with a higher generation counts, so that instances left over
      // from the move are ignored.
      const isNew = ({ isLive, workload: instance }: ListedInstance) =>
        isLive && instance.status !== "stopping" && (move === undefined || instance.generation > generation);
      return found.kind === "found" ? found.instances.find(isNew)?.nodeName : undefined;
    };
    // A failover or the application's controller may already have started the workload.
    let node = runningOn();
    for (let attempt = 1; node === undefined; attempt++) {
      try {
        const placed = await placer.place(request, { ...options, signal, by });
        if (placed.nodeId !== selfId) await states.catchUp(placed.nodeId);
        node = placed.response.node;
      } catch (cause) {
        await sleep(RETRY_MS, signal);
        node = runningOn();
        if (node === undefined && attempt === MAX_STARTS) {
          throw new Error(`Cannot start ${name}: ${reasonOf(cause)}`, { cause });
        }
      }
    }
    if (nodeId !== undefined) await requestRecords.remove(move?.from ?? nodeId, [id]);
    report({ text: `started ${name} on ${node}` });
  }
}

function startingIn({ workloads }: GroupPlan): WorkloadInfo[] {
  return workloads.flatMap(({ workload, obstacle }) => obstacle === undefined ? workload : []);
}

/** Returns whether a workload of a lost node can start again, now or once its volumes have data. */
function canStartAgain({ obstacle, awaitsData = false }: GroupPlan["workloads"][number]): boolean {
  return obstacle === undefined || awaitsData;
}

export interface AbandonedVolumesOptions {
  nodeId: string;
  registers: Pick<Registers, "records" | "read">;
  restorer: Pick<Restorer, "open">;
  offsite: Pick<Offsite, "openBackup">;
  volumes: Pick<NodeVolumes, "restores" | "copies">;
}

/**
 * Restores volumes of a lost node on the local node. Resolves once they can be mounted. Throws `precondition`
 * for a volume that still has a valid copy.
 */
export async function restoreAbandoned(
  { nodeId, registers, restorer, offsite, volumes }: AbandonedVolumesOptions,
  { atMs: times, offsiteIds }: Pick<RestoreAbandonedRequest, "atMs" | "offsiteIds">,
  signal: AbortSignal,
): Promise<void> {
  const planned: Restore[] = [];
  for (const [id, atMs] of Object.entries(times)) {
    const known = registers.records.get(id);
    if (known === undefined) {
      const reason = "this node does not know the volume yet; try again";
      throw cannot(`restore volume "${id.slice(0, 40)}"`, "not-found", reason);
    }
    const { value: register, isCurrent } = await registers.read(known);
    if (!isCurrent) throw noMajority(register);
    if (register.holder === nodeId && register.copyId !== "") continue;
    if (register.holder === "" || register.copyId !== "") {
      throw cannot(`restore volume "${register.name}"`, "precondition", "it has changed meanwhile");
    }
    const choice = { atMs: Number(atMs), signal };
    const backup = offsiteIds.includes(id)
      ? offsite.openBackup(register, choice)
      : restorer.open(register, { ...choice, isExact: true });
    planned.push({ register, ...await backup });
  }
  if (planned.length === 0) return;
  await volumes.restores.replaceAbandoned(planned);
  await volumes.copies.mirrors?.fitMinCopies([planned.map(({ register }) => register.name)], {
    keepsExplicit: true,
  });
}

export interface ReceivedMovesOptions {
  nodeId: string;
  manager: Pick<WorkloadManager, "undecidedMoves" | "decideMove">;
  volumes: Pick<NodeVolumes, "handover">;
  registers: Pick<Registers, "records">;
}

/**
 * Returns the unfinished moves from the given nodes to the local node that have transferred named volumes.
 */
export async function listMoves(
  { manager, volumes: { handover } }: ReceivedMovesOptions,
  nodeIds: readonly string[],
  signal: AbortSignal,
): Promise<ReceivedMove[]> {
  const moves = [];
  for (const { id, from, volumes } of await manager.undecidedMoves(nodeIds, signal)) {
    const copies = await handover.received(volumes, from);
    if (copies.length === 0) continue;
    const atMs = Math.min(...copies.map(({ atMs }) => atMs));
    moves.push({ id, from, volumeIds: copies.map(({ id }) => id), atMs });
  }
  return moves;
}

/**
 * Finishes a workload's move to this node after the source node was declared lost. With `isKept`, the volumes
 * and the workload stay on this node, and `precondition` is thrown if that is impossible. Otherwise, the
 * workload is removed and the received volume copies are set aside.
 */
export async function endMove(
  { nodeId, manager, volumes: { handover }, registers: { records } }: ReceivedMovesOptions,
  { id, from, volumeIds, isKept }: Omit<EndMoveRequest, "$typeName">,
): Promise<void> {
  const known = () => volumeIds.flatMap((each) => records.get(each) ?? []);
  await handover.acceptAbandoned(known().map(({ name }) => name), { from, isKept });
  const missed = isKept ? known().find(({ holder }) => holder !== nodeId) : undefined;
  if (missed !== undefined) {
    const reason = "the volume has changed meanwhile";
    throw cannot(
      `switch volume "${missed.name}" to the copy from its unfinished move`,
      "precondition",
      reason,
    );
  }
  await manager.decideMove(id);
}
