import type { ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { isServing } from "../../cluster/core/instances.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { allDependencies } from "./releases.ts";

/**
 * Detects when the dependencies of this node's replicas become healthy again, so that the replicas can
 * restart without waiting for their backoff to end.
 */
export class DependencyWatch {
  /** Names of the services that had a healthy replica at the last observation, by application. */
  readonly #healthy = new Map<string, ReadonlySet<string>>();

  /**
   * Returns the ids of this node's replicas whose last unhealthy dependency, direct or indirect, has become
   * healthy since the previous call. Dependencies on jobs and on services without replicas are ignored.
   * `releases` is called only if a service has become healthy.
   */
  observe(
    application: string,
    { instances, releases }: {
      instances: readonly ListedInstance[];
      releases: () => readonly ServiceRelease[];
    },
  ): string[] {
    const own = instances.filter(({ isSelf }) => isSelf);
    const before = this.#healthy.get(application);
    if (own.length === 0) {
      this.#healthy.delete(application);
      return [];
    }
    const healthy = new Set(
      instances.filter(({ isLive, workload }) => isLive && isServing(workload)).map(serviceOf),
    );
    this.#healthy.set(application, healthy);
    if (before === undefined || healthy.isSubsetOf(before)) return [];
    const services = releases().map(({ service }) => service);
    const expected = new Set(
      instances.filter(({ workload }) => workload.status !== "completed").map(serviceOf),
    );
    return own.filter((instance) => {
      const needed = new Set(allDependencies(services, serviceOf(instance)).map(({ service }) => service))
        .intersection(expected);
      return needed.isSubsetOf(healthy) && !needed.isSubsetOf(before);
    }).map(({ workload }) => workload.id);
  }
}

function serviceOf({ workload }: ListedInstance): string {
  return workload.sourceRequest?.replica?.service ?? "";
}
