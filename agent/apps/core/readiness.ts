import type { WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Dependency, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { isHealthy, isRunning, servesUnchecked } from "../../cluster/core/instances.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { hasData } from "../../spec/directories.ts";
import { MIN_UPTIME_MS } from "../../spec/limits.ts";
import { runsOnce } from "../../spec/restart_policy.ts";
import {
  CAUTIOUS_UPTIME_MS,
  FIRST_UPTIME_MS,
  INITIAL_DATA_MS,
  MAX_LONE_RESTARTS,
  MAX_RESTARTS,
  MAX_STARTS,
  OPTIONAL_HEALTH_MS,
  READY_MS,
  UNREACHABLE_MS,
} from "./limits.ts";
import { type DesiredReplica, desiredReplicas, type Situation } from "./situation.ts";

/** Reports whether a service is a job, that is, whether another service depends on its completion. */
function isJob(situation: Situation, name: string): boolean {
  return isAwaited(situation, { name, condition: "completed" });
}

function isAwaited(
  { target }: Situation,
  { name, condition }: { name: string; condition: Dependency["condition"] },
): boolean {
  return target.services.some(({ service }) =>
    service.dependsOn.some((each) => each.service === name && each.condition === condition)
  );
}

/**
 * Returns whether a service is new and replaces no running service. That requires that no serving service has
 * the same name, and that the new revision removes no service, since a removal could be a rename.
 */
function replacesNothing({ target, rollout }: Situation, name: string): boolean {
  const names = new Set(target.services.map(({ service }) => service.name));
  return rollout.servingServices.every((each) => each !== name && names.has(each));
}

/**
 * Returns whether the new replicas of a service may receive requests even if their health check fails. This
 * is allowed if no restart or dependent service relies on the check, and no version of the service has ever
 * passed it. See docs/explanations/applications.md.
 */
export function isHealthOptional(situation: Situation, { name, template }: Service): boolean {
  return template.health?.onFailure !== "restart" && !isAwaited(situation, { name, condition: "healthy" }) &&
    (replacesNothing(situation, name) || situation.rollout.neverHealthy.includes(name));
}

/**
 * Returns whether a replica is ready: it has completed, or it is healthy. A replica with no health check, or
 * with a failed optional one, is ready after running for a minimum time. So is a new one that has crashed repeatedly.
 */
export function isReady(situation: Situation, { id, release }: DesiredReplica): boolean {
  const { instances, memory, nowMs, rollout } = situation;
  const instance = instances.get(id);
  const { name, template } = release.service;
  if (hasCompleted(situation, id)) return true;
  if (instance === undefined || !instance.isLive || !isRunning(instance.workload) || isJob(situation, name)) {
    return false;
  }
  const { health, restarts } = instance.workload;
  if (health === "healthy") {
    return restarts <= MAX_LONE_RESTARTS || rollout.servingIds.includes(id) ||
      memory.isUpFor(instance, MIN_UPTIME_MS, nowMs);
  }
  if (health !== "" && !mayFailChecks(situation, instance.workload)) return false;
  if (health === "starting") {
    return memory.isUpFor(instance, (template.health?.startPeriodMs ?? 0) + OPTIONAL_HEALTH_MS, nowMs);
  }
  if (rollout.servingIds.includes(id)) return true;
  return memory.isUpFor(instance, minUptimeMs(situation, { name, workload: instance.workload }), nowMs);
}

/** Returns how long a new replica of the service `name` must run to be ready without a passed health check. */
function minUptimeMs(
  situation: Situation,
  { name, workload }: { name: string; workload: WorkloadState },
): number {
  const isFirst = workload.restarts === 0 && replacesNothing(situation, name) &&
    !isAwaited(situation, { name, condition: "healthy" });
  if (!isFirst) return MIN_UPTIME_MS;
  const { isWithheld: isMigration, isRollback } = situation.target;
  // A node reports a replica's exit only after it has completed the start, which takes a while on a busy machine.
  const isStarting = situation.memory.isBusy(`start ${workload.id}`);
  const isCautious = isMigration || isRollback || isStarting || workload.health !== "";
  return isCautious ? CAUTIOUS_UPTIME_MS : FIRST_UPTIME_MS;
}

/**
 * Returns whether a replica may serve requests without passing its health check. It no longer may once a
 * later revision adds a service that waits for the replica to be healthy.
 */
function mayFailChecks(situation: Situation, workload: WorkloadState): boolean {
  return servesUnchecked(workload) &&
    !isAwaited(situation, { name: workload.sourceRequest!.replica!.service, condition: "healthy" });
}

/**
 * Returns the names of the services in the desired revision that receive requests although none of their
 * replicas has ever passed its health check.
 */
export function neverHealthy({ target, instances, rollout }: Situation): string[] {
  return target.services.filter(({ service, replicaIds }) => {
    const states = replicaIds.flatMap((id) => instances.get(id)?.workload ?? []);
    return (rollout.neverHealthy.includes(service.name) || states.some(servesUnchecked)) &&
      !states.some((state) => state.status === "running" && isHealthy(state));
  }).map(({ service }) => service.name);
}

/**
 * Reports whether a replica has run to completion, according to its status or to the rollout's list of
 * completed replicas.
 */
export function hasCompleted({ rollout, instances }: Situation, id: string): boolean {
  return rollout.completedIds.includes(id) || instances.get(id)?.workload.status === "completed";
}

/**
 * Returns the ids of the `desired` replicas that have failed and must not run again, including those whose
 * container has since been lost with its node.
 */
export function failedForGood(
  { instances, rollout }: Situation,
  desired: readonly DesiredReplica[],
): string[] {
  return desired.filter(({ id, release }) => {
    const status = instances.get(id)?.workload.status;
    if (status === undefined || status === "stopping") return rollout.failedIds.includes(id);
    return status === "failed" && runsOnce(release.service.template);
  }).map(({ id }) => id);
}

/**
 * Returns whether the rollout can continue without a replica, because the replica has completed, or has
 * failed and belongs to an optional service.
 */
export function isOver(situation: Situation, { id, release }: DesiredReplica): boolean {
  const isOptional = situation.target.optionalServices.includes(release.service.name);
  return hasCompleted(situation, id) ||
    (isOptional && situation.instances.get(id)?.workload.status === "failed");
}

/** Unmet dependency that blocks the start of a service. */
export interface Wait {
  reason: string;
  /**
   * Whether the rollout fails if the wait for this dependency takes too long. True only if the dependency is
   * a replica that was already serving. A new replica has a separate time limit to become ready, and a job
   * may run for as long as it needs.
   */
  hasLimit: boolean;
}

/** Returns the first unmet dependency of a service; undefined if all dependencies meet their conditions. */
export function waitOf(situation: Situation, { dependsOn }: Service): Wait | undefined {
  const { target, instances, rollout } = situation;
  for (const { service: name, condition } of dependsOn) {
    if (target.optionalServices.includes(name)) continue;
    const release = target.services.find(({ service }) => service.name === name);
    for (const [at, id] of (release?.replicaIds ?? []).entries()) {
      const replica = { id, slot: at + 1, release: release! };
      const hasLimit = rollout.servingIds.includes(id);
      if (condition === "completed" && !hasCompleted(situation, id)) {
        return {
          reason: `"${name}" has not completed`,
          hasLimit: hasLimit && instances.get(id)?.workload.status === "failed",
        };
      }
      if (condition === "healthy" && !isReady(situation, replica)) {
        return { reason: `"${name}" is not healthy`, hasLimit };
      }
      const instance = instances.get(id);
      const isStarted = hasCompleted(situation, id) ||
        (instance?.isLive && instance.workload.startedAtMs > 0n);
      if (!isStarted) return { reason: `"${name}" has not started`, hasLimit };
    }
  }
}

/** Returns whether a replica is ready and, if it has been restarted, has since stayed up for a while. */
export function isSteady(situation: Situation, replica: DesiredReplica): boolean {
  const { instances, memory, nowMs } = situation;
  const instance = instances.get(replica.id);
  return isReady(situation, replica) && (
    !instance?.workload.restarts || hasCompleted(situation, replica.id) ||
    memory.isUpFor(instance, MIN_UPTIME_MS, nowMs)
  );
}

/**
 * Returns whether a new replica has exited too often while no other service was starting. That holds during its
 * further attempts too, even if they pass the health check, until one of them stays up.
 */
function keepsExiting(situation: Situation, { id, release }: DesiredReplica): boolean {
  const { instances, memory, nowMs } = situation;
  const instance = instances.get(id)!;
  const { status, restarts } = instance.workload;
  if (isOtherServiceStarting(situation, release.service.name)) return false;
  const loneRestarts = restarts - memory.first(`alone ${id}`, restarts);
  if (status === "backing-off") return loneRestarts >= MAX_LONE_RESTARTS;
  return loneRestarts > MAX_LONE_RESTARTS &&
    (status === "starting" || (status === "running" && !memory.isUpFor(instance, MIN_UPTIME_MS, nowMs)));
}

/** Returns whether a new replica waits for its restart after a crash, or is between two of many crashes. */
export function isCrashing(situation: Situation, replica: DesiredReplica): boolean {
  const instance = situation.instances.get(replica.id);
  if (!instance?.isLive || instance.workload.exitReason === "unhealthy") return false;
  const { status, restarts } = instance.workload;
  return status === "backing-off" || (restarts > MAX_LONE_RESTARTS && keepsExiting(situation, replica));
}

/** Returns why a new replica has failed; undefined if it has not. */
export function failureOf(situation: Situation, replica: DesiredReplica): string | undefined {
  const { instances, memory, nowMs, isStopped } = situation;
  const { id, release: { service } } = replica;
  if (isStopped(id) || instances.get(id)?.workload.status === "stopped") return "it was stopped";
  for (const step of [`pull ${id}`, `start ${id}`]) {
    const failure = memory.failureOf(step);
    if (failure !== undefined && (failure.isFinal || failure.count >= MAX_STARTS)) return failure.reason;
  }
  const instance = instances.get(id);
  if (instance === undefined || isSteady(situation, replica)) return undefined;
  const { status, restarts, health, healthReason } = instance.workload;
  if (status === "failed") return endOf(instance.workload);
  if (keepsExiting(situation, replica) || (restarts >= MAX_RESTARTS && !isRunning(instance.workload))) {
    return `it was restarted ${restarts} times: ${endOf(instance.workload)}`;
  }
  if (isReady(situation, replica)) return undefined;
  if (
    health === "unhealthy" && !mayFailChecks(situation, instance.workload) &&
    !mayCreateData(situation, replica)
  ) return `it is unhealthy: ${healthReason}`;
  if (isJob(situation, service.name)) return undefined;
  // Do not count the time limit for becoming ready until the replica's container has started, because pulling
  // a large image can take long.
  if (instance.isLive && instance.workload.startedAtMs === 0n) return undefined;
  const limitMs = READY_MS + (instance.workload.sourceRequest?.health?.startPeriodMs ?? 0);
  if (!memory.hasHeld(`unready ${id}`, limitMs, nowMs)) return undefined;
  return `it is not ready after ${limitMs / 60_000} minutes`;
}

/**
 * Returns a failure reason if a new replica's node has been unreachable for too long, without the replica
 * being rescheduled. Otherwise returns undefined.
 */
export function lossOf(situation: Situation, { id }: DesiredReplica): string | undefined {
  const { instances, memory, nowMs } = situation;
  const instance = instances.get(id);
  if (instance === undefined || instance.isLive || hasCompleted(situation, id)) return undefined;
  const isLost = memory.hasHeld(`unreachable ${id}`, UNREACHABLE_MS, nowMs);
  return isLost ? `its node "${instance.nodeName}" is unreachable` : undefined;
}

/** Reports whether another service is still starting, which can explain crashes of replicas of `service`. */
function isOtherServiceStarting(situation: Situation, service: string): boolean {
  const { target, instances, memory, nowMs, rollout } = situation;
  return desiredReplicas(target).some((replica) => {
    const { id, release } = replica;
    if (release.service.name === service) return false;
    const instance = instances.get(id);
    const workload = instance?.workload;
    if (isReady(situation, replica)) {
      if (workload?.status !== "running" || workload.health === "healthy") return false;
      // The replica counts as ready, but has not passed a health check. Check whether it may in fact still be
      // starting, and so not accept connections yet.
      return mayCreateData(situation, replica) ||
        (!rollout.servingIds.includes(id) && !memory.isUpFor(instance!, MIN_UPTIME_MS, nowMs));
    }
    return memory.isBusy(`start ${id}`) || memory.isPostponed(`start ${id}`) ||
      (workload?.restarts === 0 && workload.status !== "failed");
  });
}

/**
 * Returns whether a replica of a new service may still be initializing its data. A database accepts no
 * connections during this time, and stopping it would leave incomplete data.
 */
function mayCreateData(
  { instances, memory, nowMs, rollout }: Situation,
  { id, release }: DesiredReplica,
): boolean {
  const instance = instances.get(id);
  if (instance?.workload.sourceRequest === undefined || !isRunning(instance.workload)) return false;
  return hasData(instance.workload.sourceRequest) &&
    !rollout.servingServices.includes(release.service.name) &&
    !memory.isUpFor(instance, INITIAL_DATA_MS, nowMs);
}

/**
 * Reports whether a live node is stopping a replica. A node that has failed during a stop may not have
 * published the replica's tombstone, so such a replica must be stopped again.
 */
export function isBeingStopped({ isLive, workload }: ListedInstance): boolean {
  return isLive && workload.status === "stopping";
}

/** Describes how a replica last exited, as a clause for an error message. */
export function endOf({ exitCode, exitReason, reason }: WorkloadState): string {
  if (exitReason !== "") return exitReason;
  // Exit code 0 suggests a one-off job whose restart policy is "always", so point to the right policy.
  if (exitCode === 0) return "it stopped with exit code 0; a job needs the restart policy on-failure";
  return exitCode === undefined ? reason || "it has exited" : `it stopped with exit code ${exitCode}`;
}
