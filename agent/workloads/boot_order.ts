/**
 * The order in which a node stops its workloads at shutdown and starts them at boot, which follows
 * `depends_on`. Only workloads on the same node wait for each other.
 *
 * @module
 */
import { isAboutToMeet, type ServiceDependency } from "../cluster/core/liveness/dependency_wait.ts";
import type { ReplicaSpec } from "../spec/mod.ts";
import type { Workload } from "./workload.ts";

/** Returns the direct and indirect dependencies of a replica's service, which are free of cycles. */
export type DependencyLookup = (replica: ReplicaSpec) => readonly ServiceDependency[];

type Ordered = Pick<Workload, "spec" | "phase" | "health" | "isBooting">;

/**
 * Returns the first dependency that a workload should wait for, because a replica among `workloads` is about
 * to satisfy it. Returns undefined if there is none.
 */
export function pendingDependency(
  { spec: { replica } }: Ordered,
  { dependencies, workloads }: { dependencies: readonly ServiceDependency[]; workloads: readonly Ordered[] },
): ServiceDependency | undefined {
  return dependencies.find(({ service, condition }) =>
    workloads.some((other) => {
      if (!isReplicaOf(other, { application: replica?.application, service })) return false;
      if (other.phase !== "running") return other.isBooting;
      return isAboutToMeet(condition, { status: other.phase, health: other.health?.status });
    })
  );
}

/**
 * Stops workloads in reverse dependency order: calls `stop` for a workload once it has resolved for all its
 * dependents. `stop` must not reject.
 */
export async function stopInOrder<W extends Pick<Workload, "spec">>(
  workloads: readonly W[],
  { dependenciesOf, stop }: { dependenciesOf: DependencyLookup; stop: (workload: W) => Promise<void> },
): Promise<void> {
  const stops = workloads.map((workload) => {
    const { replica } = workload.spec;
    const dependencies = replica ? dependenciesOf(replica) : [];
    const needs = (other: W) =>
      dependencies.some(({ service }) => isReplicaOf(other, { application: replica?.application, service }));
    return { workload, needs, stopped: Promise.withResolvers<void>() };
  });
  await Promise.all(stops.map(async ({ workload, stopped }) => {
    await Promise.all(stops.filter(({ needs }) => needs(workload)).map((each) => each.stopped.promise));
    await stop(workload);
    stopped.resolve();
  }));
}

function isReplicaOf(
  { spec: { replica } }: Pick<Workload, "spec">,
  { application, service }: { application: string | undefined; service: string },
): boolean {
  return replica?.service === service && replica.application === application;
}
