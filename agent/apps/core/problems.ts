import type {
  AppRollout,
  AppState,
  Dependency,
  ServiceRelease,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { isHealthy, servesUnchecked } from "../../cluster/core/instances.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { failsToWake } from "../../cluster/core/workload_change.ts";
import { hasReason } from "../../spec/state_reasons.ts";
import { endOf } from "./readiness.ts";

/** The statuses of a service that has a problem, worst first. */
export const PROBLEMS = ["down", "degraded", "unhealthy"] as const;

/** A current problem of a service. */
export interface Problem {
  status: typeof PROBLEMS[number];
  service: string;
  /** A sentence that consists of the service's name and `predicate`. */
  text: string;
  /** What is wrong, without the service's name, such as "is down: no node runs it". */
  predicate: string;
  /** Set if no replica of the service works: each is missing, or fails a required health check. */
  isTotal?: boolean;
  /** Set if the service counts as down, but a replica may still serve. */
  mayServe?: boolean;
  /** Set if the reason is that the replica's node is unreachable. */
  isNodeUnreachable?: boolean;
  /** Set if the reason is that a failed update has left the service stopped. */
  isLeftStopped?: boolean;
  /** Set for a failed job whose dependents serve all the same, as after a failed migration with `start-first`. */
  isFailedJob?: boolean;
}

/** The end of the reason that is stored for a revision whose rollout a later revision has interrupted. */
export const INTERRUPTED = "replaced it during its rollout";

/** The state of an application, with the problems that its `troubles` describe. */
export type AppReport = AppState & { problems: readonly Problem[] };

export function problemOf(service: string, fields: Omit<Problem, "service" | "text">): Problem {
  return { ...fields, service, text: `"${service}" ${fields.predicate}` };
}

/** The replicas of an application as the cluster knows them. */
export interface Observed {
  /** The containers of the replicas, by workload id. */
  instances: ReadonlyMap<string, ListedInstance>;
  /**
   * Ids of the replicas that have completed. They count as available even without a container, which a later
   * rollout or the loss of a node may have removed.
   */
  completedIds: readonly string[];
  /** Ids of the replicas that an operator had stopped when they were last seen. */
  suspendedIds?: readonly string[];
  /** Ids of the stopped replicas that a failed update, and not an operator, has stopped. */
  leftStoppedIds?: readonly string[];
  /** New replicas that receive requests during a rolling update or its rollback. */
  addedIds?: readonly string[];
}

/** Returns the current problems of these services, at most one per service. */
export function problemsOf(services: readonly ServiceRelease[], observed: Observed): Problem[] {
  return services.flatMap(({ service, replicaIds, nodes }): Problem | [] => {
    const { name } = service;
    if (service.isGlobal && !service.isDisabled && nodes.length === 0) {
      const predicate = "is down: no schedulable node meets its constraints";
      return problemOf(name, { status: "down", isTotal: true, predicate });
    }
    const unavailable = unavailableIds({ service, replicaIds }, observed);
    const absent = unavailable.filter((id) => !isStoppedInPlace(id, observed) || isLeftStopped(id, observed));
    if (absent.length > 0) {
      const isTotal = unavailable.length === replicaIds.length;
      const lastResort = isTotal &&
        unhealthyProblem(name, absent.flatMap((id) => observed.instances.get(id) ?? []));
      if (lastResort) return lastResort;
      const instance = observed.instances.get(absent[0]);
      const node = nodes.at(replicaIds.indexOf(absent[0]));
      const absence = node && !instance ? `node "${node.name}" has not started it` : absenceOf(instance);
      const isLeft = isLeftStopped(absent[0], observed);
      const reason = isLeft ? "a failed update has left it stopped" : absence;
      // Whether the replica may still be serving although its node's agent does not respond. A workload with
      // mirrored volumes keeps running without the agent.
      const mayServe = instance?.isLive === false && instance.workload.mirrored ||
        instance?.impairment?.status === "unreachable";
      const isNodeUnreachable = instance?.isLive === false && !isLeft;
      if (instance?.workload.status === "failed" && isOnlyAwaited(name, { services, observed })) {
        const predicate = `has failed: ${absence}`;
        return problemOf(name, { status: "degraded", isFailedJob: true, predicate });
      }
      if (isTotal) {
        const predicate = `${mayServe ? "may be" : "is"} down: ${reason}`;
        return problemOf(name, {
          status: "down",
          isTotal,
          mayServe,
          isNodeUnreachable,
          isLeftStopped: isLeft,
          predicate,
        });
      }
      const predicate = `lacks ${absent.length} of ${replicaIds.length} replicas: ${reason}`;
      return problemOf(name, { status: "degraded", isNodeUnreachable, predicate });
    }
    const unchecked = replicaIds.flatMap((id) => observed.instances.get(id)?.workload ?? []).find(
      servesUnchecked,
    );
    if (unchecked === undefined) return [];
    const reason = unchecked.healthReason && `: ${unchecked.healthReason}`;
    const predicate = `serves although its health check has never passed${reason}`;
    return problemOf(name, { status: "unhealthy", predicate });
  });
}

/** Reports whether other services wait for a job's completion before they start, and all of them work now. */
function isOnlyAwaited(
  job: string,
  { services, observed }: { services: readonly ServiceRelease[]; observed: Observed },
): boolean {
  const dependents = services.filter(({ service: { dependsOn }, replicaIds }) =>
    replicaIds.length > 0 &&
    dependsOn.some(({ service, condition }) => service === job && condition === "completed")
  );
  return dependents.length > 0 && dependents.every((each) => unavailableIds(each, observed).length === 0);
}

/**
 * Returns an "unhealthy" problem if one of a service's instances fails its health check but still receives
 * requests. Call this for a service that has no healthy replica.
 */
export function unhealthyProblem(service: string, instances: readonly ListedInstance[]): Problem | undefined {
  const instance = instances.find(isOnlyUnhealthy);
  if (instance === undefined) return undefined;
  const predicate = `gets requests although ${absenceOf(instance)}`;
  return problemOf(service, { status: "unhealthy", isTotal: true, predicate });
}

/** Returns whether an instance is running and its only known problem is a failing health check. */
export function isOnlyUnhealthy({ isLive, impairment, workload }: ListedInstance): boolean {
  return isLive && impairment === undefined && workload.status === "running" &&
    workload.health === "unhealthy";
}

/**
 * Returns the ids of a service's replicas that are unavailable or fail to wake up. During an update, one id
 * is dropped from the result for each new replica that already serves requests.
 */
export function unavailableIds(
  { service, replicaIds }: Pick<ServiceRelease, "service" | "replicaIds">,
  observed: Observed,
): string[] {
  const { instances, addedIds = [] } = observed;
  const successors = addedIds.filter((id) =>
    instances.get(id)?.workload.sourceRequest?.replica?.service === service.name &&
    !replicaIds.includes(id) && isAvailable(id, observed)
  );
  const staysAsleep = (id: string) => instances.has(id) && failsToWake(instances.get(id)!.workload);
  return replicaIds.filter((id) => !isAvailable(id, observed) || staysAsleep(id)).slice(successors.length);
}

/** Reports whether a replica is known to work, or has completed. */
export function isAvailable(id: string, { instances, completedIds }: Observed): boolean {
  const instance = instances.get(id);
  return completedIds.includes(id) || instance?.workload.status === "completed" ||
    (instance !== undefined && isKnownToServe(instance));
}

/**
 * Returns whether an instance's node is live and reports that the instance is serving, or is asleep until a
 * request arrives.
 */
export function isKnownToServe({ isLive, impairment, workload }: ListedInstance): boolean {
  return isLive && impairment === undefined && (isHealthy(workload) || servesUnchecked(workload));
}

/** Reports whether a replica meets a condition of `depends_on` now. */
export function meets(
  id: string,
  { condition, ...observed }: Observed & Pick<Dependency, "condition">,
): boolean {
  const workload = observed.instances.get(id)?.workload;
  if (observed.completedIds.includes(id) || workload?.status === "completed") return true;
  if (workload === undefined || condition === "completed") return false;
  return condition === "healthy" ? isAvailable(id, observed) : workload.startedAtMs > 0n;
}

/** Reports whether an operator has stopped a replica. */
export function isStoppedInPlace(
  id: string,
  { instances, suspendedIds = [] }: Omit<Observed, "completedIds">,
): boolean {
  const instance = instances.get(id);
  return instance === undefined ? suspendedIds.includes(id) : instance.workload.status === "stopped";
}

/** Reports whether a failed update has left a replica stopped, and nobody has started it since. */
export function isLeftStopped(id: string, observed: Observed): boolean {
  return observed.leftStoppedIds?.includes(id) === true && isStoppedInPlace(id, observed);
}

/** Combines an application's instances and its latest rollout into the observed state of its replicas. */
export function observe(instances: readonly ListedInstance[], rollout: AppRollout | undefined): Observed {
  const { completedIds = [], suspendedIds } = rollout ?? {};
  return {
    instances: new Map(instances.map((instance) => [instance.workload.id, instance])),
    completedIds,
    suspendedIds,
    leftStoppedIds: rollout?.leftStoppedIds,
    addedIds: rollout?.phase === "done" ? [] : rollout?.addedIds,
  };
}

/** Returns a clause that says why an instance does not serve. */
export function absenceOf(instance: ListedInstance | undefined): string {
  if (instance === undefined) return "no node runs it";
  if (!instance.isLive) return `its node "${instance.nodeName}" is unreachable`;
  if (instance.impairment !== undefined) return instance.impairment.reason;
  const { status, health, healthReason, reason } = instance.workload;
  if (failsToWake(instance.workload)) return reason;
  // Report what prevents the restart, because that matters more than how the last run exited.
  if (status === "backing-off" && reason !== "" && !hasReason(instance.workload, "exited")) return reason;
  if (status === "failed" || status === "backing-off") return endOf(instance.workload);
  if (status !== "running") return `it is ${status}${reason && `: ${reason}`}`;
  return health === "unhealthy"
    ? `it is unhealthy: ${healthReason}`
    : "it has not passed its health check yet";
}
