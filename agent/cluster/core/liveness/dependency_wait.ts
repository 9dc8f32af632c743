/**
 * Decides whether a replica that is being restarted must wait for the services in its `depends_on` (rule 4i
 * in docs/development/rules.md).
 *
 * @module
 */
import type { Dependency } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { WorkloadState } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { isHealthy } from "../instances.ts";
import { DEPENDENCY_READY_MS, DEPENDENCY_START_MS } from "../limits.ts";

/** A dependency on another service of the same application. */
export interface ServiceDependency {
  service: string;
  /** The state that the service must reach: "started", "healthy" or "completed". */
  condition: Dependency["condition"];
}

/** A replica that dependent replicas may have to wait for. */
export interface AwaitedReplica {
  service: string;
  /** The replica's current state. Absent if a node is only about to start the replica. */
  state?: WorkloadState;
}

/** A dependency that does not meet its condition yet. */
export interface DependencyWait extends ServiceDependency {
  /** Time after which the dependent replica starts anyway, counted from the beginning of its wait, in milliseconds. */
  limitMs: number;
}

/**
 * Returns the dependency that a replica must wait for after a failover; undefined if there is none. `replicas` are the replicas
 * of the application that a reachable node has or is about to start. One replica that meets a condition is enough.
 */
export function dependencyWait(
  dependencies: readonly ServiceDependency[],
  replicas: readonly AwaitedReplica[],
): DependencyWait | undefined {
  const waits = dependencies.flatMap(({ service, condition }) => {
    const states = replicas.filter((each) => each.service === service).map(({ state }) => state);
    if (states.some((state) => state !== undefined && meets(condition, state))) return [];
    return states.filter((state) => state === undefined || isAboutToMeet(condition, state))
      .map((state) => ({ service, condition, limitMs: limitMsOf(state) }));
  });
  return waits.toSorted((a, b) => b.limitMs - a.limitMs).at(0);
}

/**
 * Returns whether a replica does not meet a condition yet, but is expected to meet it soon. False for a
 * failed or unhealthy replica, because it may never recover.
 */
export function isAboutToMeet(
  condition: Dependency["condition"],
  { status, health }: { status: WorkloadState["status"]; health?: WorkloadState["health"] },
): boolean {
  if (status !== "running") return status === "starting";
  return condition === "completed" || (condition === "healthy" && health === "starting");
}

function meets(condition: Dependency["condition"], state: WorkloadState): boolean {
  if (condition === "completed") return false;
  return condition === "healthy" ? isHealthy(state) : state.status === "running";
}

function limitMsOf(state: WorkloadState | undefined): number {
  if (state?.status !== "running") return DEPENDENCY_START_MS;
  return DEPENDENCY_READY_MS + (state.sourceRequest?.health?.startPeriodMs ?? 0);
}
