import { isDeepStrictEqual } from "node:util";
import { create } from "@bufbuild/protobuf";
import {
  type AppRollout,
  AppRolloutSchema,
  FailedRevisionSchema,
  type ReplicaNode,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { dependencyWait } from "../../cluster/core/liveness/dependency_wait.ts";
import { hasEnded, isRunning, isServing } from "../../cluster/core/instances.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { isPartial, numberOf } from "../../cluster/core/revision_key.ts";
import { joinedService, joinedWorkload } from "../../spec/namespaces.ts";
import { failoverOf } from "../../spec/failover.ts";
import { MAX_REPLICAS } from "../../spec/limits.ts";
import { hasReason } from "../../spec/state_reasons.ts";
import { replicasToStop } from "./changed_data.ts";
import { nodesFor } from "./global_services.ts";
import {
  APART_MS,
  ARRIVAL_MS,
  DRAIN_MS,
  DRAINED_MS,
  MAX_REVISIONS,
  MISSING_MS,
  READY_MS,
  SUPERSEDED_MS,
  SWEEP_MS,
  UNDECIDED_MS,
  UNKNOWN_MS,
  UNREACHABLE_MS,
} from "./limits.ts";
import {
  awaitsSuccessor,
  isUndecided,
  keptReplicas,
  partialRevision,
  spreadingFailure,
} from "./partial_revision.ts";
import {
  failedForGood,
  failureOf,
  hasCompleted,
  isBeingStopped,
  isOver,
  isReady,
  lossOf,
  neverHealthy,
  waitOf,
} from "./readiness.ts";
import { survivorsOf } from "./releases.ts";
import {
  type AppStep,
  type DesiredReplica,
  desiredReplicas,
  replicaOn,
  type Situation,
} from "./situation.ts";
import { StartPlan } from "./start_plan.ts";
import { inquiryOf } from "./untouched_data.ts";
import { INTERRUPTED, isStoppedInPlace } from "./problems.ts";

/** Returns the next steps for an application, depending on the phase of its rollout. */
export function nextSteps(situation: Situation): AppStep[] {
  switch (situation.rollout.phase) {
    case "rolling":
      return roll(situation);
    case "failed":
      return rollBack(situation);
    default:
      return keep(situation, desiredReplicas(situation.target));
  }
}

/** Returns the initial state of a revision's rollout. `before` is the state of the previous rollout. */
export function begin(before: AppRollout | undefined, revision: string, nowMs: number): AppRollout {
  const { serving = "", servingIds = [], servingServices = [], neverHealthy = [] } = before ?? {};
  const { halted = [], completedIds = [], failures = [] } = before ?? {};
  const isAbandoned = before !== undefined && before.phase === "rolling" && before.revision !== revision;
  const problem = `revision ${numberOf(revision)} ${INTERRUPTED}`;
  return create(AppRolloutSchema, {
    revision,
    phase: "rolling",
    serving,
    servingIds,
    servingServices,
    neverHealthy,
    halted: halted.filter(({ id }) => servingIds.includes(id)),
    completedIds,
    suspendedIds: before?.suspendedIds,
    leftStoppedIds: before?.leftStoppedIds,
    pausedIds: before?.pausedIds.filter((id) => servingIds.includes(id)),
    failedIds: before?.failedIds,
    ...before?.phase !== "done" && { addedIds: before?.addedIds, drainedIds: before?.drainedIds },
    failures: isAbandoned ? withFailure(failures, before.revision, problem) : failures,
    changedAtMs: BigInt(nowMs),
  });
}

/**
 * Returns the ids of the isolated replicas that the next rollout must keep off the private networks, because a
 * node may still have them. A node whose workloads are unknown may have any, so the oldest are kept up to a limit.
 */
export function stillIsolated(
  { phase, isolatedIds, servingIds }: AppRollout,
  { target, instances, absentNodes }: Pick<Situation, "target" | "instances" | "absentNodes">,
): string[] {
  if (isolatedIds.length === 0) return [];
  const wanted = [...desiredReplicas(target).map(({ id }) => id), ...phase === "rolling" ? [] : servingIds];
  const absent = absentNodes();
  const mayExist = (id: string) =>
    instances.has(id) || absent.some(({ workloads }) => workloads?.some((each) => each.id === id) ?? true);
  return isolatedIds.filter((id) => !wanted.includes(id) && mayExist(id)).slice(0, MAX_REPLICAS);
}

/**
 * Returns the next steps of a rollout. They start the replicas of the desired revision and, once all are
 * ready, direct requests to them; a rolling update does so replica by replica. If one of the replicas fails,
 * the rollout has failed.
 *
 * A replica is started only if it exists on no node. If it exists on a failed node,
 * `agent/cluster/core/failover/failover.ts` replaces it, during a rollout as at any other time. See
 * docs/explanations/failover.md.
 */
function roll(situation: Situation): AppStep[] {
  const { rollout, instances, target, memory, nowMs } = situation;
  if (rollout.inquiredIds.length > 0) return [conclude(situation, { problem: rollout.problem })];
  const serving = new Set(rollout.servingIds);
  const desired = desiredReplicas(target);
  const starts = new StartPlan(situation, desired);
  if (target.followsNodes) {
    const step = succeeded(situation, desired);
    if (!starts.rolling.isUnfinished) return [step];
    // An earlier rolling update has failed and is still being rolled back, so keep the phase "failed".
    // Marking the rollout as done now would stop the new replicas that still serve.
    const { addedIds, drainedIds, failures } = rollout;
    const problem = failures.at(0)?.problem ?? "";
    return [{ ...step, rollout: { ...step.rollout, phase: "failed", problem, addedIds, drainedIds } }];
  }
  const unhealthy = spreadingFailure(situation);
  if (unhealthy !== undefined) {
    return failed(situation, unhealthy, "it is still unhealthy, so no further replica gets its version");
  }
  for (const replica of desired) {
    if (serving.has(replica.id) || isOver(situation, replica)) continue;
    const reason = failureOf(situation, replica) ?? lossOf(situation, replica);
    if (reason !== undefined) return failed(situation, replica, reason);
  }
  const isDesired = new Set(desired.map(({ id }) => id));
  /** The services whose new replicas wait for an earlier rollout's, so that deploys in a row pile up none. */
  const crowded = new Set<string | undefined>();
  for (const instance of instances.values()) {
    const { isLive, workload, workload: { id } } = instance;
    if (isDesired.has(id) || serving.has(id)) continue;
    if (!isServing(workload)) starts.stop(instance, delayOf(situation, instance));
    if (starts.rolling.keeps(instance) || !isSuperseded(situation, instance)) continue;
    if (isServing(workload)) starts.stop(instance, DRAIN_MS);
    if (isLive && !hasEnded(workload) && !memory.hasHeld(`superseded ${id}`, SUPERSEDED_MS, nowMs)) {
      crowded.add(serviceOf(workload));
    }
  }
  for (const replica of starts.rolling.returning) {
    const limitMs = READY_MS + (replica.release.service.template.health?.startPeriodMs ?? 0);
    if (memory.hasHeld(`returning ${replica.id}`, limitMs, nowMs)) {
      return failed(situation, replica, `it is not ready after ${limitMs / 60_000} minutes`);
    }
  }
  let areReady = !starts.turns.isReturning && !starts.rolling.isUnfinished;
  for (const replica of desired) {
    const { id, release: { service } } = replica;
    if (instances.has(id) && !serving.has(id)) starts.protect(replica);
    if (isOver(situation, replica)) continue;
    if (!serving.has(id) && !isReady(situation, replica)) areReady = false;
    if (instances.has(id) || staysDown(situation, id) || crowded.has(service.name)) continue;
    const wait = waitOf(situation, service);
    if (wait === undefined) starts.rollOut(replica);
    else if (wait.hasLimit && memory.hasHeld(`waiting ${id}`, READY_MS, nowMs)) {
      return failed(situation, replica, `it waits: ${wait.reason}`);
    }
  }
  if (starts.refusal !== undefined) return failed(situation, starts.refusal.replica, starts.refusal.reason);
  return areReady ? [succeeded(situation, desired)] : starts.finish();
}

/**
 * Returns the next steps after a failed rollout. They keep the replicas of the serving revision running.
 *
 * A special case is an old replica that was stopped for the update, and whose mirrored volumes are on a node
 * that has since failed. Those volumes fail over only when the new replica is rescheduled. So the new replica
 * is not stopped until it, or the old replica, has started on another node.
 */
function rollBack(situation: Situation): AppStep[] {
  const { serving, rollout, instances } = situation;
  const tolerated = survivors(situation);
  const desired = desiredReplicas(serving).filter(({ id, slot, release: { service } }) => {
    if (instances.has(id) || !rollout.halted.some((each) => each.id === id)) return true;
    const successor = instances.values().find((
      { isLive, workload, workload: { sourceRequest, status, generation } },
    ) =>
      sourceRequest?.replica?.service === service.name && sourceRequest.replica.slot === slot &&
      failoverOf(workload, { hasVolumes: true }).failsOver &&
      (!isLive || (status === "starting" && generation > 1n))
    );
    if (successor !== undefined) tolerated.add(successor.workload.id);
    // Keep the old replica only if no replacement for it exists on a live node. If one exists, starting the
    // old replica would stop that replacement.
    return successor?.isLive !== true;
  });
  return keep(situation, desired, tolerated);
}

/**
 * Returns the ids of the replicas that continue to run although the application's first rollout has failed.
 */
function survivors(situation: Situation): Set<string> {
  const { target, rollout, instances } = situation;
  const services = survivorsOf(target, rollout, instances.values());
  const replicas = desiredReplicas({ services }).filter((replica) => {
    const instance = instances.get(replica.id);
    // Call `failureOf` only for a replica that exists on some node. For a missing replica, the call would
    // keep the record of its failed start from being forgotten, and the next rollout would then fail at once.
    return instance !== undefined && instance.workload.status !== "completed" &&
      (failureOf(situation, replica) === undefined || isRunning(instance.workload));
  });
  return new Set(replicas.map(({ id }) => id));
}

/**
 * Returns whether a missing replica must wait for a dependency before it starts, as it would in a failover. A
 * replica is missing if its node came back without the volumes, or stayed down after an outage of all nodes.
 */
function awaitsDependency(
  situation: Situation,
  { replica, desired }: { replica: DesiredReplica; desired: readonly DesiredReplica[] },
): boolean {
  const { instances, memory, nowMs } = situation;
  const { dependsOn } = replica.release.service;
  if (dependsOn.length === 0) return false;
  const replicas = desired.flatMap(({ id, release }) => {
    const service = release.service.name;
    const instance = instances.get(id);
    if (instance?.isLive) return { service, state: instance.workload };
    const isExpected = instance === undefined
      ? !hasCompleted(situation, id) && !staysDown(situation, id)
      : failoverOf(instance.workload).failsOver;
    return isExpected ? { service } : [];
  });
  const wait = dependencyWait(dependsOn, replicas);
  return wait !== undefined && !memory.hasHeld(`dependency ${replica.id}`, wait.limitMs, nowMs);
}

/**
 * Returns the steps that keep the `desired` replicas running: restarts missing ones, and stops all others except the `tolerated`
 * ones.
 */
function keep(
  situation: Situation,
  desired: readonly DesiredReplica[],
  tolerated: ReadonlySet<string> = new Set(),
): AppStep[] {
  const { rollout, instances, memory, nowMs, isStopped } = situation;
  const starts = new StartPlan(situation, desired);
  // After a failed rollout, also keep the replicas that were serving before it. Take their ids from the
  // rollout, because the record of their revision may be unreadable.
  const isDesired = new Set([
    ...desired.map(({ id }) => id),
    ...(rollout.phase === "failed" ? rollout.servingIds : []),
  ]);
  const unwanted = [...instances.values()].filter(({ workload: { id } }) =>
    !isDesired.has(id) && !tolerated.has(id)
  ).filter((instance) => !awaitsSuccessor(situation, instance));
  for (const instance of unwanted) starts.stop(instance, delayOf(situation, instance));
  // A live replica of a newer revision suggests that there is a rollout which this node does not know of yet.
  // That rollout may have stopped an old replica to make way for a new one. Restarting the old replica would
  // then stop the new one.
  const mayBeOutdated = unwanted.some((instance) =>
    instance.isLive && isOfNewerRevision(situation, instance)
  );
  const steps: AppStep[] = [];
  for (const { id } of rollout.halted) {
    if (!isDesired.has(id) && !instances.has(id) && !isStopped(id)) steps.push({ kind: "stop", id });
  }
  const stopped = separatedNetworkOwners(situation, desired);
  const unstarted = isPartial(rollout.serving)
    ? desired.map(({ id }) => id).filter((id) => !rollout.servingIds.includes(id))
    : [];
  const returned = returnedIds(situation);
  for (const replica of desired) {
    const { id } = replica;
    const wasOnNode = replica.node !== undefined && memory.hasHappened(`seen ${id}`, instances.has(id));
    if (instances.has(id) || hasCompleted(situation, id) || staysDown(situation, id)) continue;
    const isHalted = rollout.halted.some((each) => each.id === id);
    // If a global replica disappears, or a replica does so again after its rollback, a rollout whose records
    // have not arrived yet may have stopped it.
    const hasVanished = returned.includes(id) || (wasOnNode && !isHalted && !isStopped(id));
    if (hasVanished && !memory.hasHeld(`missing ${id}`, ARRIVAL_MS, nowMs)) continue;
    if ((isHalted || wasOnNode) && mayBeOutdated) continue;
    if (replica.node !== undefined && !isDue(situation, replica)) continue;
    const isNew = unstarted.includes(id);
    if (
      isNew && waitOf({ ...situation, target: situation.serving! }, replica.release.service) !== undefined
    ) continue;
    // Wait before restarting a missing replica, because some node may be about to report it. A global replica
    // is bound to one node, so it needs no such wait.
    if (
      !isHalted && !isNew && replica.node === undefined && !memory.hasHeld(`missing ${id}`, MISSING_MS, nowMs)
    ) {
      continue;
    }
    if (isStopped(id)) stopped.push(id);
    else if (isHalted || !awaitsDependency(situation, { replica, desired })) starts.resume(replica);
  }
  steps.push(...starts.finish());
  if (stopped.length > 0) steps.push({ kind: "replace", ids: stopped });
  else steps.push(...followNodes(situation));
  const completedIds = desired.map(({ id }) => id).filter((id) => hasCompleted(situation, id));
  const observed = { instances, suspendedIds: rollout.suspendedIds };
  const suspendedIds = desired.map(({ id }) => id).filter((id) =>
    isStoppedInPlace(id, observed) && !rollout.pausedIds.includes(id)
  );
  const { paused, pausedIds } = endPauses(situation, rollout.pausedIds.filter((id) => isDesired.has(id)));
  const failedIds = failedForGood(situation, desired);
  const started = unstarted.filter((id) => instances.has(id));
  if (started.length > 0) {
    const addedIds = rollout.addedIds.filter((id) => !started.includes(id));
    steps.push({
      kind: "write",
      rollout: { ...rollout, addedIds, servingIds: [...rollout.servingIds, ...started] },
    });
  } else if (pausedIds.length < rollout.pausedIds.length) {
    steps.push({ kind: "write", paused, rollout: { ...rollout, pausedIds } });
  } else if (completedIds.some((id) => !rollout.completedIds.includes(id))) {
    steps.push({ kind: "write", rollout: { ...rollout, completedIds } });
  } else if (suspendedIds.join() !== rollout.suspendedIds.join()) {
    const leftStoppedIds = rollout.leftStoppedIds.filter((id) => suspendedIds.includes(id));
    steps.push({ kind: "write", rollout: { ...rollout, suspendedIds, leftStoppedIds } });
  } else if (failedIds.join() !== rollout.failedIds.join()) {
    steps.push({ kind: "write", rollout: { ...rollout, failedIds } });
  } else if (rollout.phase === "done" && rollout.neverHealthy.length > 0) {
    const left = neverHealthy(situation);
    if (left.length < rollout.neverHealthy.length) {
      steps.push({ kind: "write", rollout: { ...rollout, neverHealthy: left } });
    }
  }
  return steps;
}

/** Returns the ids of the replicas that a rollout has stopped, and that this node has seen run again since. */
function returnedIds({ rollout, instances, memory }: Situation): string[] {
  return rollout.halted.filter(({ id, generation }) => {
    const state = instances.get(id)?.workload;
    const isBack = state !== undefined && state.generation > generation && isRunning(state);
    return memory.hasHappened(`back ${id} ${generation}`, isBack);
  }).map(({ id }) => id);
}

/** Returns whether a missing replica must not start, because an operator had stopped it or it had failed for good. */
function staysDown({ rollout }: Situation, id: string): boolean {
  return rollout.suspendedIds.includes(id) || rollout.failedIds.includes(id);
}

/**
 * Global services have one replica per node. If nodes have joined or left, returns a step that updates the
 * set of nodes on which the serving revision's global services run.
 */
function followNodes(situation: Situation): AppStep[] {
  const { serving, instances, memory, nowMs } = situation;
  const services = serving?.services.filter(({ service }) => service.isGlobal) ?? [];
  if (services.length === 0) return [];
  // Schedule another check, because nodes that join or leave do not trigger an evaluation of the application.
  memory.wakeAt(nowMs + SWEEP_MS);
  const live = situation.liveNodes();
  const ids: string[] = [];
  const changed = services.filter((release) => {
    if (release.replicaIds.some((id) => situation.rollout.suspendedIds.includes(id))) return false;
    const keeps = (node: ReplicaNode) => {
      const id = replicaOn(release, node)!;
      const instance = instances.get(id);
      const isLost = !instance?.isLive &&
        memory.hasHeld(`left ${id}`, instance ? UNREACHABLE_MS : DRAINED_MS, nowMs);
      if (isLost) ids.push(id);
      return !isLost;
    };
    const nodes = nodesFor(release.service, { live, before: release.nodes, keeps });
    const owner = services.find(({ service }) => service.name === joinedService(release.service.template));
    return !isDeepStrictEqual(nodes.filter((node) => !owner || replicaOn(owner, node)), release.nodes);
  });
  return changed.length > 0 ? [{ kind: "follow", ids }] : [];
}

/**
 * Returns whether a missing replica of a global service, which runs on every node, should be started. Its
 * node must be live and not cordoned. It is not started if all existing replicas of the service are stopped.
 */
function isDue({ isLive, isCordoned, instances }: Situation, { node, release }: DesiredReplica): boolean {
  const statuses = new Set(release.replicaIds.flatMap((id) => instances.get(id)?.workload.status ?? []));
  return isLive(node!.id) && !isCordoned(node!.id) && !(statuses.size === 1 && statuses.has("stopped"));
}

/**
 * A replica that shares another replica's network namespace must run on the same node as that namespace's
 * owner. A failover can separate the two. Returns the ids of such separated owners. They must be replaced on
 * the node of the sharing replica, which stays with its data.
 */
function separatedNetworkOwners(
  { instances, memory, nowMs }: Situation,
  desired: readonly DesiredReplica[],
): string[] {
  return desired.flatMap(({ id, release }) => {
    const own = instances.get(id);
    const owner = instances.get(joinedWorkload(release.service.template) ?? "");
    if (!own?.isLive || !owner?.isLive || hasEnded(own.workload) || own.nodeId === owner.nodeId) return [];
    return memory.hasHeld(`apart ${id}`, APART_MS, nowMs) ? owner.workload.id : [];
  });
}

/**
 * Returns how long to keep an obsolete replica running, in milliseconds. After a successful rollout, all
 * nodes first need time to switch to the new replicas.
 *
 * A replica of a newer revision than the desired one is kept longer, because this node has probably just not
 * received the latest deployment yet.
 */
function delayOf(situation: Situation, instance: ListedInstance): number {
  if (isOfNewerRevision(situation, instance)) {
    return situation.isKnown(revisionOf(instance)) ? ARRIVAL_MS : UNKNOWN_MS;
  }
  return situation.rollout.phase === "done" ? DRAIN_MS : 0;
}

/**
 * Returns whether a replica of an earlier rollout is no longer needed. The replica of an abandoned rollout
 * receives requests, and so is needed, unless a serving or a later replica of its service works.
 */
function isSuperseded(situation: Situation, instance: ListedInstance): boolean {
  const { rollout, instances } = situation;
  if (isOfNewerRevision(situation, instance) || awaitsSuccessor(situation, instance)) return false;
  const number = numberOf(revisionOf(instance));
  return number <= numberOf(rollout.serving) ||
    instances.values().some((other) =>
      other.isLive && isServing(other.workload) &&
      serviceOf(other.workload) === serviceOf(instance.workload) &&
      (rollout.servingIds.includes(other.workload.id) || numberOf(revisionOf(other)) > number)
    );
}

function isOfNewerRevision({ revision: desired }: Situation, instance: ListedInstance): boolean {
  const revision = revisionOf(instance);
  return revision !== desired && numberOf(revision) >= numberOf(desired);
}

function revisionOf({ workload }: ListedInstance): string {
  return workload.sourceRequest?.replica?.revision ?? "";
}

function succeeded(situation: Situation, desired: readonly DesiredReplica[]): AppStep & { kind: "write" } {
  const { rollout, revision, nowMs } = situation;
  const servingIds = desired.map(({ id }) => id);
  return {
    kind: "write",
    rollout: create(AppRolloutSchema, {
      ...rollout,
      phase: "done",
      serving: revision,
      addedIds: [],
      drainedIds: [],
      servingIds,
      servingServices: [...new Set(desired.map(({ release }) => release.service.name))],
      neverHealthy: neverHealthy(situation),
      completedIds: servingIds.filter((id) => hasCompleted(situation, id)),
      changedAtMs: BigInt(nowMs),
    }),
  };
}

/**
 * Returns the step that handles the failure of a replica. While it is still unclear which new replicas keep
 * running with persistent data, returns no step for a limited time.
 */
function failed(situation: Situation, { id, slot, release }: DesiredReplica, reason: string): AppStep[] {
  const { instances, memory, nowMs } = situation;
  if (isUndecided(situation) && !memory.hasHeld("undecided", UNDECIDED_MS, nowMs)) return [];
  const problem = `replica ${slot} of "${release.service.name}": ${reason}`;
  return [conclude(situation, { problem, logsOf: instances.has(id) ? id : undefined })];
}

/**
 * Returns the step that marks a rollout as failed. New replicas that are running with persistent data are kept
 * rather than rolled back. A new image that has started on data and crashes is left stopped. All of that applies
 * only if the step's inquiry does not find the data untouched.
 */
function conclude(situation: Situation, { problem, logsOf }: { problem: string; logsOf?: string }): AppStep {
  const { revision, instances, nowMs } = situation;
  const outcome = {
    phase: "failed" as const,
    problem,
    failures: withFailure(situation.rollout.failures, revision, problem),
    changedAtMs: BigInt(nowMs),
    inquiredIds: [],
    pausedIds: [],
  };
  const undone = { ...situation.rollout, ...outcome };
  const kept = keptReplicas(situation);
  if (kept.length === 0) return { kind: "write", rollout: undone, logsOf };
  const { rollout, partial } = partialRevision(situation, kept);
  const stoppedIds = replicasToStop(situation, partial).map((each) => each.id);
  const { paused, pausedIds } = endPauses(
    situation,
    rollout.pausedIds.filter((id) => !stoppedIds.includes(id)),
  );
  return {
    kind: "write",
    partial,
    crashing: stoppedIds.flatMap((id) => instances.get(id) ?? []),
    paused,
    rollout: {
      ...rollout,
      ...outcome,
      pausedIds,
      servingIds: [...new Set([...rollout.servingIds, ...stoppedIds])],
      suspendedIds: [...rollout.suspendedIds, ...stoppedIds],
      leftStoppedIds: [...rollout.leftStoppedIds, ...stoppedIds],
    },
    inquiry: inquiryOf(situation, { undone, crashingIds: stoppedIds }),
    logsOf,
  };
}

/** Splits the replicas that an inquiry has stopped into those that can start now, and the ids of the others. */
function endPauses(
  { instances }: Situation,
  ids: readonly string[],
): { paused: ListedInstance[]; pausedIds: string[] } {
  return {
    paused: ids.flatMap((id) => instances.get(id) ?? []).filter(({ isLive, workload }) =>
      isLive && !hasEnded(workload)
    ),
    pausedIds: ids.filter((id) => !instances.get(id)?.isLive),
  };
}

/** Maximum length of the stored reason for a failed rollout, characters. */
const MAX_PROBLEM = 200;

function withFailure(failures: AppRollout["failures"], revision: string, problem: string) {
  const shown = problem.length > MAX_PROBLEM ? `${problem.slice(0, MAX_PROBLEM - 1)}…` : problem;
  const failure = create(FailedRevisionSchema, { revision, problem: shown });
  return [failure, ...failures.filter((each) => each.revision !== revision)].slice(0, MAX_REVISIONS);
}

/**
 * How long an application that is being removed must have had no replicas before its volumes are deleted, in
 * milliseconds. By then, a replica that was started at the moment of the removal is visible, and is stopped
 * first.
 */
const EMPTY_MS = 2_000;

/**
 * What {@linkcode removalSteps} needs to know about an application that is being removed. Its desired
 * revision (`target`) and its `rollout` are absent if their records are missing or unreadable.
 */
type RemovalSituation =
  & Pick<Situation, "nowMs" | "instances" | "memory" | "isStopped">
  & Partial<Pick<Situation, "target" | "rollout">>
  & { removesVolumes: boolean };

/** Returns the next steps for an application that is being removed. Each service stops before its dependencies. */
export function removalSteps(situation: RemovalSituation): AppStep[] {
  const { instances, memory, target, rollout, isStopped, removesVolumes, nowMs } = situation;
  const steps: AppStep[] = [];
  // Also issue a stop for each desired replica that does not exist on any node yet, because a node may be
  // about to start it.
  const ids = [...desiredReplicas(target), ...rollout?.halted ?? []].map(({ id }) => id);
  for (const id of new Set(ids)) {
    if (!instances.has(id) && !isStopped(id)) steps.push({ kind: "stop", id });
  }
  for (const instance of instances.values()) {
    const { id } = instance.workload;
    if (isBeingStopped(instance) || isNeeded(situation, instance)) continue;
    if (!memory.isBackingOff(`stop ${id}`, nowMs)) steps.push({ kind: "stop", id });
  }
  if (instances.size > 0 || steps.length > 0) return steps;
  if (removesVolumes && !memory.hasHeld("empty", EMPTY_MS, nowMs)) return [];
  return memory.isBackingOff("forget", nowMs) ? [] : [{ kind: "forget", removesVolumes }];
}

/** Reports whether live replicas of another service depend on this replica. A replica whose process has exited for good does not. */
function isNeeded({ instances, target }: RemovalSituation, { workload }: ListedInstance): boolean {
  const name = serviceOf(workload);
  const dependents = new Set(
    target?.services.filter(({ service }) => service.dependsOn.some((each) => each.service === name))
      .map(({ service }) => service.name),
  );
  return instances.values().some(({ isLive, workload: other }) =>
    isLive && dependents.has(serviceOf(other) ?? "") && !hasReason(other, "removing-container")
  );
}

function serviceOf({ sourceRequest }: ListedInstance["workload"]): string | undefined {
  return sourceRequest?.replica?.service;
}
