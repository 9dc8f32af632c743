import { create } from "@bufbuild/protobuf";
import { isOneOf } from "../../../runtime/lib/one_of.ts";
import {
  ReplicaSchema,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  type WorkloadState,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type AppRevision,
  type HaltedReplica,
  HaltedReplicaSchema,
  type SharedData,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { adviseNodeLost } from "../../spec/advice.ts";
import {
  commonDirectory,
  commonWrites,
  hasData,
  howToLeave,
  namedNode,
  pinnedDirectories,
  writtenDirectories,
} from "../../spec/directories.ts";
import { asBindMounts } from "../../spec/directory_volumes.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { joinedWorkload } from "../../spec/namespaces.ts";
import { groupWith } from "../../spec/service_groups.ts";
import { absentWriterReason, exclusiveShares, writeSameShare } from "../../spec/shares.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import { decideFailover, failoverOf } from "../../spec/failover.ts";
import { imageOf } from "./image_versions.ts";
import { MISSING_MS, RETRY_MS, SWEEP_MS, UNREACHABLE_MS } from "./limits.ts";
import { isBeingStopped, isHealthOptional } from "./readiness.ts";
import { LimitTurns } from "./limit_turns.ts";
import { RollingUpdate } from "./rolling_update.ts";
import { SetTurns } from "./set_turns.ts";
import {
  applicationIdOf,
  type AppStep,
  type DesiredReplica,
  desiredReplicas,
  type Situation,
  slotIdOf,
} from "./situation.ts";
import { conflictsOnDatabase, databasesLeftBy, runsSideBySide, type Update } from "./update_order.ts";

/**
 * Collects the steps that start and stop replicas. A replica starts on the node that has its data, after the
 * old replicas on that data have stopped (update_order.ts). Members of a stateful set stop one at a time.
 */
export class StartPlan {
  /**
   * A replica that cannot start because the node with its data is cordoned or unreachable or its scope stays full, and the reason as text. Undefined
   * if no replica is blocked.
   */
  refusal: { replica: DesiredReplica; reason: string } | undefined;
  readonly turns: SetTurns;
  readonly rolling: RollingUpdate;
  readonly #limits: LimitTurns;
  readonly #steps: AppStep[] = [];
  readonly #situation: Situation;
  readonly #desired: ReadonlySet<string>;
  /**
   * The template of each replica of the desired and the serving revision, by workload id. Needed because the
   * spawn request that a node publishes may omit mounts.
   */
  readonly #templates = new Map<string, VmSpawnRequest>();
  /** The desired replicas by slot id. */
  readonly #bySlot: ReadonlyMap<string, DesiredReplica>;
  /** The instances that are not desired. */
  readonly #obsolete: readonly ListedInstance[];
  readonly #starting: DesiredReplica[];
  /**
   * The new replicas that cannot start yet. Each waits until the running instances in `others` have stopped.
   */
  readonly #blocked: { replica: DesiredReplica; others: readonly ListedInstance[] }[] = [];
  /** Names of the services that have a replica whose `pull` step has not finished. */
  readonly #pulling = new Set<string>();

  constructor(situation: Situation, desired: readonly DesiredReplica[]) {
    this.#situation = situation;
    const { rollout } = situation;
    this.#desired = new Set([
      ...desired.map(({ id }) => id),
      ...(rollout.phase === "failed" ? rollout.servingIds : []),
    ]);
    this.turns = new SetTurns(situation, this.#desired);
    this.rolling = new RollingUpdate(situation, desired);
    const { target, serving, memory } = situation;
    for (const { id, release: { service } } of [...desiredReplicas(serving), ...desiredReplicas(target)]) {
      this.#templates.set(id, service.template);
    }
    this.#bySlot = new Map(desired.map((each) => [slotIdOf(situation.application, each), each]));
    this.#obsolete = [...situation.instances.values()].filter(({ workload }) =>
      !this.#desired.has(workload.id)
    );
    this.#limits = new LimitTurns(situation, { desired, obsolete: this.#obsolete });
    this.#starting = desired.filter(({ id }) => memory.isBusy(`start ${id}`));
  }

  /**
   * Returns all collected steps. A service whose replicas stop together is stopped only after the new image
   * has been pulled for all of them.
   */
  finish(): AppStep[] {
    for (const { replica: { release: { service } }, others } of this.#blocked.splice(0)) {
      const stopsTogether = service.stopFirst || databasesLeftBy(service.name, this.#situation).length > 0;
      if (stopsTogether && this.#pulling.has(service.name)) continue;
      if (this.turns.take(others) && this.rolling.drain(others)) this.#clear(others);
    }
    this.#clear(this.rolling.replaced.filter((instance) => this.rolling.drain([instance])));
    const surplus = this.#starting.length + this.rolling.replaced.length > 0 ? [] : this.#limits.toStop();
    if (surplus.length > 0 && this.turns.take(surplus) && this.rolling.drain(surplus)) this.#clear(surplus);
    return [...this.#steps, ...this.rolling.finish()];
  }

  /** Stops a replica permanently once it has been obsolete for `delayMs`. */
  stop(instance: ListedInstance, delayMs: number): void {
    const { id } = instance.workload;
    const { memory, nowMs } = this.#situation;
    if (this.rolling.keeps(instance)) return;
    if (isBeingStopped(instance) || !memory.hasHeld(`unwanted ${id}`, delayMs, nowMs)) return;
    if (this.turns.take([instance]) && !memory.isBackingOff(`stop ${id}`, nowMs)) {
      this.#steps.push({ kind: "stop", id });
    }
  }

  /**
   * Starts a replica of the serving revision that exists on no node. If the replica's volumes are on an
   * unreachable node, waits for that node.
   *
   * Mirrored volumes normally fail over along with their workload. If their node failed while no workload
   * used them, for example in the middle of an update, this start triggers their failover.
   */
  resume(replica: DesiredReplica): void {
    const { application, nowMs, memory, instances, absentPrimary, declaredBy } = this.#situation;
    const template = replica.release.service.template;
    const ownSlot = slotIdOf(application, replica);
    const declared = declaredBy(ownSlot);
    const primary = absentPrimary([...requestedVolumes(template), ...declared]);
    if (primary === undefined) return this.start(replica);
    // The node with the replica's volumes is unreachable, so poll for its return. If it comes back without
    // any replicas, no event would trigger a reconciliation of the application.
    memory.wakeAt(nowMs + SWEEP_MS);
    const { members: group } = groupWith(
      requestedVolumes(template),
      new Set(this.#templates.values()),
      requestedVolumes,
    );
    const failover = decideFailover(template, {
      hasVolumes: true,
      isMirrored: primary.hasMirrors === true,
      absence: {
        agent: primary.hasFailed ? "failed" : "stopped",
        writes: primary.hasUnmounted ? "ceased" : "unknown",
      },
      group,
    });
    const isRescheduled = instances.values().some(({ nodeId, workload }) =>
      nodeId === primary.nodeId && failoverOf(workload).failsOver &&
      (shareData(template, this.#templates.get(workload.id) ?? workload.sourceRequest!) ||
        requestedVolumes(workload.sourceRequest!).some((name) => declared.includes(name)))
    );
    if (primary.lacksMajority || !failover.failsOver || isRescheduled) return;
    // If the volumes' primary node is live, fail over without the usual delay, because that node has itself
    // reported that it cannot start the replica.
    const waitMs = this.#situation.isLive(primary.nodeId) ? 0 : MISSING_MS + failover.afterMs;
    if (memory.hasHeld(`lost ${replica.id} ${primary.nodeId}`, waitMs, nowMs)) {
      this.start(replica, primary.nodeId);
    }
  }

  /**
   * Starts a replica during a rollout. If the replica has no predecessor and the primary of its volumes
   * cannot start workloads, the volumes fail over to a mirror.
   */
  rollOut(replica: DesiredReplica): void {
    if (this.#awaitsAbsentNode(replica)) return;
    const primary = ailingPrimary(replica.release.service.template, {
      view: this.#situation,
      instances: this.#situation.instances.values(),
      templates: this.#templates.values(),
    });
    this.start(replica, primary && this.#predecessor(replica) === undefined ? primary : undefined);
  }

  /** Stops the old replicas that have reappeared on the database of a new replica, as after a failover. */
  protect(replica: DesiredReplica): void {
    const others = this.#onSameDatabase(replica).filter(({ isLive }) => isLive);
    if (others.length > 0) this.#blocked.push({ replica, others });
    else this.#isolate(replica);
  }

  /**
   * Starts a replica that is missing from all nodes, as soon as no old replica uses its data. `lostNodeId` is
   * a failed node whose mirrored volumes the replica takes over.
   */
  start(replica: DesiredReplica, lostNodeId?: string): void {
    const { nowMs, memory, rollout, isCordoned } = this.#situation;
    const { id, release } = replica;
    const step = `start ${id}`;
    if (memory.isBusy(step) || memory.isBackingOff(step, nowMs) || this.rolling.waits(id)) return;
    const absent = this.#absentWriter(replica);
    if (absent !== undefined) {
      // The replica's start is blocked by an absent node. Check again later, because removing that node does
      // not trigger a new evaluation of the application.
      memory.wakeAt(nowMs + SWEEP_MS);
      this.refusal = { replica, reason: absentWriterReason(absent) };
      return;
    }
    const lane = this.rolling.blockingReplicas(id);
    const conflicting = blockingReplicas(replica, {
      ...this.#situation,
      others: this.#obsolete,
      templates: this.#templates,
      isRolled: lane !== undefined,
    });
    const others = [...new Set([...conflicting, ...lane ?? []])];
    const halted = rollout.halted.find((each) => each.id === id);
    const dataOn = this.#nodeWithData(replica);
    const isReturning = halted !== undefined && halted.nodeId === dataOn && isCordoned(dataOn);
    const reason = isReturning ? undefined : this.#cordonProblem(replica, conflicting);
    if (reason !== undefined) {
      this.refusal = { replica, reason };
      return;
    }
    if (others.length > 0) {
      // Replicas that stop for a migration job should not also stay down for the pull of their own new image.
      const pulled = this.#onSameDatabase(replica).filter(({ isLive }) => isLive).map((old) => {
        const successor = this.#bySlot.get(old.workload.sourceRequest!.replica!.slotId);
        return successor === undefined || successor === replica || this.#hasImage(successor, [old]);
      });
      if (this.#hasImage(replica, others) && !pulled.includes(false)) this.#blocked.push({ replica, others });
      else this.#pulling.add(release.service.name);
      return;
    }
    if (this.#isolate(replica) || this.#starting.some((other) => this.#mustWaitFor(replica, other))) return;
    const wait = this.#limits.waitOf(replica, this.#starting);
    if (wait?.failure !== undefined) this.refusal = { replica, reason: wait.failure };
    if (wait !== undefined) return;
    this.#starting.push(replica);
    const predecessor = this.#predecessor(replica);
    this.#steps.push({
      kind: "start",
      id,
      request: this.#request(replica),
      generation: Number(halted?.generation ?? 0) + 1,
      to: replica.node?.id ?? (dataOn === lostNodeId ? undefined : dataOn) ?? this.#plannedNode(replica),
      previousNodeId: rollout.halted.find((each) => each.id === predecessor)?.nodeId,
      lostNodeId,
      isReturning,
    });
  }

  /**
   * Returns whether a new replica must wait for an old one on its database, whose node is unreachable. If only
   * the node's agent is away, the old container runs on and keeps its connections, even after a failover or a
   * permanent stop. The rollout then fails unless that agent returns in time.
   */
  #awaitsAbsentNode(replica: DesiredReplica): boolean {
    const { application, serving, target, rollout, memory, nowMs, absentNodes } = this.#situation;
    const isRunningOld = (workload: WorkloadState) =>
      workload.status === "running" && workload.sourceRequest?.replica?.application === application &&
      !this.#desired.has(workload.id) && isOnSameDatabase(workload, { replica, serving, target });
    const node = absentNodes().find(({ isMachineUp, workloads }) =>
      isMachineUp && workloads?.some(isRunningOld)
    );
    // An old replica of a dead machine may be about to fail over, and is then stopped like any other.
    const unsettled = this.#onSameDatabase(replica).filter(({ isLive, workload: { id, generation } }) =>
      !isLive && !rollout.isolatedIds.includes(id) &&
      !rollout.halted.some((each) => each.id === id && each.generation > generation)
    );
    if (node === undefined && unsettled.length === 0) return false;
    if (!memory.hasHeld(`absent ${replica.id}`, UNREACHABLE_MS, nowMs)) {
      memory.wakeAt(nowMs + RETRY_MS); // no event tells that the machine has stopped responding
      return true;
    }
    if (node === undefined) return false;
    const reason = `an old replica may still use its database from node "${node.name}", whose agent is ` +
      `down; start that agent, switch that machine off, or ${adviseNodeLost(node.name)}`;
    this.refusal = { replica, reason };
    return true;
  }

  /**
   * Excludes the old replicas on a new replica's database from the private networks, if any node is
   * unreachable. That node may return with one of them, and run it before it learns of the rollout. Returns
   * whether this is yet to be stored.
   */
  #isolate(replica: DesiredReplica): boolean {
    const { serving, target, rollout, absentNodes } = this.#situation;
    if (rollout.phase !== "rolling" || target.databases.length === 0) return false;
    if (absentNodes().length === 0) return false;
    const imageOfReplica = ({ release: { service } }: DesiredReplica) =>
      imageOf(service.name, service.template);
    const replaced = desiredReplicas(serving).filter((old) =>
      !this.#desired.has(old.id) &&
      conflictsOnDatabase([imageOfReplica(old), imageOfReplica(replica)], { serving, target })
    );
    const old = [...replaced, ...this.#onSameDatabase(replica).map(({ workload }) => workload)];
    const isolatedIds = [...new Set([...rollout.isolatedIds, ...old.map(({ id }) => id)])];
    if (isolatedIds.length === rollout.isolatedIds.length) return false;
    this.#steps.push({ kind: "write", rollout: { ...rollout, isolatedIds } });
    return true;
  }

  /**
   * Returns an unreachable node on which an earlier instance of this replica may still be writing to one of
   * its network shares. An unreachable node whose workloads are unknown counts too.
   */
  #absentWriter(replica: DesiredReplica): ReturnType<Situation["absentNodes"]>[number] | undefined {
    const { application, absentNodes } = this.#situation;
    const template = replica.release.service.template;
    if (replica.node !== undefined || exclusiveShares(template).length === 0) return undefined;
    const isEarlier = (workload: WorkloadState) => {
      const { id, sourceRequest: request } = workload;
      if (request?.replica?.application !== application || hasEnded(workload)) return false;
      return request.replica.slotId === slotIdOf(application, replica)
        ? exclusiveShares(request).length > 0
        : !this.#desired.has(id) && writeSameShare(template, request);
    };
    return absentNodes().find(({ workloads }) => workloads?.some(isEarlier) ?? true);
  }

  /**
   * Returns an error text if the old replicas must keep running, because their node has the data but is
   * cordoned, and so would not accept the new replica.
   */
  #cordonProblem(replica: DesiredReplica, others: readonly ListedInstance[]): string | undefined {
    const closed = others.find(({ nodeId, workload }) =>
      this.#situation.isCordoned(nodeId) &&
      [replica.release.service.template, workload.sourceRequest!].some(hasData)
    );
    if (closed === undefined) return undefined;
    const request = this.#request(replica);
    const [directory] = pinnedDirectories(request);
    if (directory === undefined || requestedVolumes(request).length > 0) {
      return `node "${closed.nodeName}" has its volumes and is cordoned`;
    }
    // Allow the old replicas on a cordoned node to stop if the new replica names another node. This is the
    // only way to move a service with writable bind mounts off a drained node.
    if (![undefined, closed.nodeId, closed.nodeName].includes(namedNode(request))) return undefined;
    return `node "${closed.nodeName}" has its directory "${directory}" and is cordoned; uncordon it or, ${
      howToLeave(request)
    }`;
  }

  /**
   * Returns the id of the node on which a replica, or the replica that it replaces, last used its data.
   * Returns undefined if the replica has no data, or if finding the node is left to the placement.
   */
  #nodeWithData(replica: DesiredReplica): string | undefined {
    const template = replica.release.service.template;
    const { rollout: { halted }, instances, isLive, primariesOf } = this.#situation;
    const before = halted.some(({ id }) => id === replica.id) ? replica.id : this.#predecessor(replica);
    if (before === undefined) return undefined;
    const halt = halted.find(({ id }) => id === before);
    // `halt` records the node on which a rollout stopped the old replica. That record is kept even if the
    // rollout fails, so it can be outdated: if the replica has run again since, its volumes may be on another
    // node.
    const hasRunAgain = halt !== undefined &&
      (instances.get(before)?.workload.generation ?? 0n) > halt.generation;
    const haltedOn = hasRunAgain ? undefined : halt?.nodeId;
    if (requestedVolumes(template).length > 0) {
      const earlier = this.#templates.get(before)!;
      // If the new replica uses a volume where the old one used a host directory, do not tie it to the old
      // replica's node. The volume may have been filled on another node.
      if (pinnedDirectories(earlier).length > 0 && !shareData(template, earlier)) return undefined;
      // If the old replica's node is unreachable, leave the choice of the node to the `Placer`. It knows
      // whether the replica's volumes are still on that node, or were restored elsewhere or discarded.
      if (!haltedOn || !isLive(haltedOn)) return undefined;
      // Check that the volumes are still on the node where the old replica was stopped. They may have failed
      // over to a mirror since, even though that node is live.
      const primaries = primariesOf(requestedVolumes(template));
      return primaries.length === 0 || primaries.includes(haltedOn) ? haltedOn : undefined;
    }
    return followsDirectories(replica, this.#templates.get(before)!)
      ? haltedOn ?? instances.get(before)?.nodeId
      : undefined;
  }

  /**
   * Reports whether the old replicas can be stopped to make way for a new one. They can if none of them
   * receives requests, or if the new replica's image has been pulled. Otherwise, adds a rollout step that
   * pulls the image while the old replicas keep serving.
   */
  #hasImage(replica: DesiredReplica, others: readonly ListedInstance[]): boolean {
    const { application, memory, nowMs, rollout } = this.#situation;
    const { id } = replica;
    const all = others.filter(({ workload }) => rollout.servingIds.includes(workload.id));
    const ownSlot = slotIdOf(application, replica);
    const predecessor = all.find(({ workload }) => workload.sourceRequest?.replica?.slotId === ownSlot);
    const serving = predecessor ?? all.at(0);
    const step = `pull ${id}`;
    if (serving === undefined || memory.hasDone(step)) return true;
    if (!memory.isBackingOff(step, nowMs)) {
      const request = this.#request(replica);
      const { imageRef, imageDigest } = request;
      // Have the old replica's node also check that it can start the new replica, but only if the new replica
      // will run on that node. An additional replica, or one that leaves a cordoned node, may run elsewhere.
      const checked = this.#situation.isCordoned(serving.nodeId) && !hasData(request)
        ? undefined
        : predecessor && request;
      this.#steps.push({ kind: "pull", id, imageRef, imageDigest, nodeId: serving.nodeId, request: checked });
    }
    return false;
  }

  #onSameDatabase(replica: DesiredReplica): ListedInstance[] {
    const { serving, target } = this.#situation;
    return this.#obsolete.filter(({ workload }) => isOnSameDatabase(workload, { replica, serving, target }));
  }

  /**
   * Stops replicas to free their data or capacity for new ones. A replica that receives requests is first
   * added to the rollout's `halted` list, so that it can be restarted if the rollout fails.
   */
  #clear(instances: readonly ListedInstance[]): void {
    const { rollout, memory } = this.#situation;
    const unrecorded: HaltedReplica[] = [];
    for (const { nodeId, workload: { id, status, generation } } of instances) {
      if (status === "stopping") continue;
      const isRecorded = rollout.halted.some((each) => each.id === id && each.generation === generation);
      if (!rollout.servingIds.includes(id)) this.#steps.push({ kind: "stop", id });
      else if (isRecorded) this.#steps.push({ kind: "halt", id, generation: Number(generation), nodeId });
      else unrecorded.push(create(HaltedReplicaSchema, { id, generation, nodeId }));
    }
    if (unrecorded.length === 0 || memory.isBusy("write")) return;
    const isNew = ({ id }: HaltedReplica) => !unrecorded.some((each) => each.id === id);
    const halted = [...rollout.halted.filter(isNew), ...unrecorded];
    this.#steps.push({ kind: "write", rollout: { ...rollout, halted } });
  }

  /**
   * Returns whether `replica` must wait until `other` has started, for one of these reasons:
   *
   * - The first replica of a service resolves the image tag to the digest that all replicas use.
   * - Of replicas that share volumes, the first determines the node of those volumes.
   * - The first replica with writable bind mounts determines the node for the application's other such
   *   replicas.
   */
  #mustWaitFor(replica: DesiredReplica, other: DesiredReplica): boolean {
    const [own, theirs] = [replica, other].map(({ release }) => release.service.template);
    const needsVersion = replica.release.service.name === other.release.service.name &&
      this.#digest(replica) === "" &&
      !own.imageRef.includes("@");
    const needsNode = [own, theirs].every((each) => pinnedDirectories(each).length > 0) &&
      this.#nodeWithData(replica) === undefined;
    return needsVersion || needsNode || shareData(own, theirs) || this.#isSameGroup(own, theirs);
  }

  #isSameGroup(own: VmSpawnRequest, theirs: VmSpawnRequest): boolean {
    const volumes = requestedVolumes(own);
    return volumes.length > 0 &&
      groupWith(volumes, new Set(this.#templates.values()), requestedVolumes).members.includes(theirs);
  }

  /**
   * Returns the id of the replica that a new replica replaces: the replica of the serving revision in the
   * same slot.
   */
  #predecessor({ slot, release: { service } }: DesiredReplica): string | undefined {
    return desiredReplicas(this.#situation.serving).find((each) =>
      each.slot === slot && each.release.service.name === service.name
    )?.id;
  }

  /** Returns the image digest of a replica's service; empty until its first replica has started. */
  #digest({ release: { service, replicaIds } }: DesiredReplica): string {
    const { instances } = this.#situation;
    const { imageDigest, imageRef } = service.template;
    if (imageDigest !== "") return imageDigest;
    for (const id of replicaIds) {
      const request = instances.get(id)?.workload.sourceRequest;
      if (request?.imageRef === imageRef && request.imageDigest !== "") return request.imageDigest;
    }
    return "";
  }

  #request(replica: DesiredReplica): VmSpawnRequest {
    const { application, rollout, revision, target, serving } = this.#situation;
    const hasFailed = rollout.phase === "failed";
    return replicaRequest(replica, {
      application,
      applicationId: applicationIdOf(hasFailed ? serving! : target),
      revision: hasFailed ? rollout.serving : revision,
      value: hasFailed ? serving! : target,
      imageDigest: this.#digest(replica),
      healthIsOptional: isHealthOptional(this.#situation, replica.release.service),
    });
  }

  /**
   * Returns the id of the node that the deployment's plan chose for a new replica. Returns undefined once a
   * start of the replica has failed, so that a node is chosen afresh.
   */
  #plannedNode({ id }: DesiredReplica): string | undefined {
    const { target, rollout, memory } = this.#situation;
    const isFirstTry = rollout.phase === "rolling" && memory.failureOf(`start ${id}`) === undefined;
    return isFirstTry ? target.plannedNodes[id] : undefined;
  }
}

/**
 * Returns the id of the node that has a new replica's mirrored volumes, if that node is live but cannot start
 * workloads. Returns undefined if another replica still uses the volumes, or if they cannot fail over.
 * `instances` and `templates` belong to the replica's application.
 */
export function ailingPrimary(
  template: VmSpawnRequest,
  { view, instances, templates }: {
    view: Pick<Situation, "absentPrimary" | "isLive">;
    instances: Iterable<ListedInstance>;
    templates: Iterable<VmSpawnRequest>;
  },
): string | undefined {
  const volumes = requestedVolumes(template);
  const primary = volumes.length > 0 ? view.absentPrimary(volumes) : undefined;
  if (!primary?.hasMirrors || primary.lacksMajority || !view.isLive(primary.nodeId)) return undefined;
  const { members: group } = groupWith(volumes, new Set(templates), requestedVolumes);
  const isUsed = [...instances].some(({ workload: { status, sourceRequest } }) =>
    !isOneOf(status, ["stopping", "completed", "failed"]) &&
    group.some((each) => shareData(each, sourceRequest!))
  );
  return !isUsed && decideFailover(template, { isMirrored: true, group }).failsOver
    ? primary.nodeId
    : undefined;
}

/**
 * Returns whether bind-mounted host directories keep a replica on the node of its predecessor. `earlier` is
 * the predecessor's template.
 */
export function followsDirectories({ slot, release }: DesiredReplica, earlier: VmSpawnRequest): boolean {
  const template = release.service.template;
  const stays = [template, earlier].every((each) => pinnedDirectories(each).length > 0) &&
    namedNode(template) === undefined;
  // Only the first replica must start on the node of the replica that it replaces. The other replicas are
  // placed on the same node as the first. With `onePerNode`, each replica stays on its own node.
  return stays && (slot === 1 || (template.onePerNode && earlier.onePerNode));
}

/**
 * Returns the spawn request for a replica. `revision` is the key of the revision `value`.
 */
export function replicaRequest(
  replica: DesiredReplica,
  { application, applicationId, revision, value, imageDigest, healthIsOptional }: {
    application: string;
    applicationId?: string;
    revision: string;
    value: Pick<AppRevision, "services" | "sideBySide">;
    imageDigest?: string;
    healthIsOptional?: boolean;
  },
): VmSpawnRequest {
  const { slot, release } = replica;
  const service = release.service;
  const declared = value.services.find((each) => each.service.name === service.name)?.service ?? service;
  const sharers = value.services.map((release) => release.service).filter(({ name, template }) =>
    (name !== service.name || runsSideBySide(value, name)) && shareData(declared.template, template)
  );
  const hostname: string | undefined = release.hostnames[replica.id];
  // The first slot may always start, so that exactly one of the replicas that start together gets a database.
  // A global service has no such slot, because a node that joins may take any free one.
  const isAdditional = service.isGlobal ? release.nodes.length > 1 : slot > 1;
  const shared = isAdditional ? commonWrites(service.isGlobal ? declared : service) : [];
  return create(VmSpawnRequestSchema, {
    ...service.template,
    hostname: hostname ?? service.template.hostname,
    imageDigest: imageDigest ?? service.template.imageDigest,
    replica: create(ReplicaSchema, {
      application,
      applicationId,
      service: service.name,
      slot,
      slotId: slotIdOf(application, replica),
      isGlobal: service.isGlobal,
      hasDefaultHostname: hostname !== undefined,
      sticky: service.sticky,
      exitIsFinal: service.exitIsFinal,
      sharedTargets: shared.map(({ target }) => target),
      revision,
      sharers: sharers.map(({ name }) => name),
      healthIsOptional,
    }),
  });
}

/**
 * Returns the replicas in `others` that must stop before `replica` starts:
 *
 * - the replicas that use its files, or an old image on one of its databases, unless they run side by side
 * - all replicas of its service, if they would listen in the same network namespace
 * - all replicas of its service, if the service has `stopFirst` and no rolling update
 * - all replicas of its service that have not ended, if the service is a single worker
 *
 * For a global replica, only databases count on other nodes. `templates` has the templates of `others` by
 * workload id, because a published spawn request may omit mounts.
 */
export function blockingReplicas(
  replica: DesiredReplica,
  { application, others, templates, serving, target, isRolled }: Update & {
    application: string;
    others: readonly ListedInstance[];
    templates: ReadonlyMap<string, VmSpawnRequest>;
    isRolled: boolean;
  },
): ListedInstance[] {
  const ownSlot = slotIdOf(application, replica);
  const { node, release: { service } } = replica;
  const { sharedData, singleWorkers } = target;
  const overlapping = target.services.map((each) => each.service).filter(({ name, template }) =>
    runsSideBySide(target, name) && shareData(service.template, template)
  ).map(({ name }) => name);
  const { networkMode } = service.template;
  const sharesPorts = networkMode === "host" || joinedWorkload({ networkMode }) !== undefined;
  return others.filter(({ isLive, nodeId, workload }) => {
    if (isLive && isOnSameDatabase(workload, { replica, serving, target })) return true;
    if (!isLive || (node !== undefined && node.id !== nodeId)) return false;
    const { sourceRequest } = workload;
    const theirs = templates.get(workload.id) ?? sourceRequest;
    const stopsFirst = (service.stopFirst && !isRolled) ||
      (singleWorkers.includes(service.name) && !hasEnded(workload));
    const isReplaced = (stopsFirst || (sharesPorts && theirs?.networkMode === networkMode)) &&
      sourceRequest?.replica?.service === service.name;
    // The old replica that this one replaces may share data with it even if their mounts differ. Both use the
    // anonymous volumes that their image declares, and a changed host path can still resolve to the same
    // directory.
    const isPredecessor = sourceRequest?.replica?.slotId === ownSlot &&
      ([sourceRequest, theirs!].map(asBindMounts).some(hasData) || exclusiveShares(theirs!).length > 0);
    const hasSameMounts = sharesMounts([service.name, sourceRequest?.replica?.service], sharedData);
    if (isReplaced) return true;
    if (overlapping.includes(sourceRequest?.replica?.service ?? "")) return false;
    return isPredecessor || hasSameMounts ||
      (theirs !== undefined &&
        (shareFiles(service.template, theirs) || writeSameShare(service.template, theirs)));
  });
}

/** Reports whether an old replica must stop before the new `replica` starts on a database that both use. */
function isOnSameDatabase(
  workload: WorkloadState,
  { replica: { release: { service } }, ...update }: Update & { replica: DesiredReplica },
): boolean {
  const old = imageOf(workload.sourceRequest!.replica!.service, workload.sourceRequest!);
  return !hasEnded(workload) && conflictsOnDatabase([old, imageOf(service.name, service.template)], update);
}

/**
 * Reports whether `sharedData` says that the services `a` and `b` write to the same files. One is from the
 * new revision and one from the earlier. Their order does not matter, because a rollback swaps new and
 * earlier.
 */
export function sharesMounts(
  [a, b]: readonly [string, string | undefined],
  sharedData: readonly SharedData[],
): boolean {
  return sharedData.some(({ service, earlierService }) =>
    (service === a && earlierService === b) || (service === b && earlierService === a)
  );
}

/**
 * Returns whether two workloads have a volume in common, or can write to the same files in bind-mounted host
 * directories.
 */
export function shareData(a: VmSpawnRequest, b: VmSpawnRequest): boolean {
  return requestedVolumes(a).some((volume) => requestedVolumes(b).includes(volume)) ||
    commonDirectory(writtenDirectories(a), writtenDirectories(b)) !== undefined;
}

/**
 * Returns whether two workloads use the same data. Unlike in {@linkcode shareData}, a managed directory that
 * both mount counts only if both can write to the same paths in it.
 */
export function shareFiles(a: VmSpawnRequest, b: VmSpawnRequest): boolean {
  return shareData(asBindMounts(a), asBindMounts(b));
}
