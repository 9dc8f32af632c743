import type { ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  absenceOf,
  isAvailable,
  type Observed,
  type Problem,
  problemOf,
  unhealthyProblem,
} from "./problems.ts";

/**
 * How long a rollout may leave a service without a serving replica before this is reported as a problem, in
 * milliseconds.
 */
export const BRIEF_UPDATE_MS = 15_000;

/**
 * Distinguishes the brief interruption that an update causes from a real outage during the update. Uses only
 * the local clock.
 */
export class Downtimes {
  /**
   * When each service lost its last serving replica, in monotonic milliseconds. Keyed by application and
   * service name.
   */
  readonly #sinceMs = new Map<string, Map<string, number>>();

  /**
   * Records the state of an application's replicas. Must be called whenever they change. `services` lists the
   * services of the serving revision. Returns a problem for each service that has had no serving replica, of
   * any revision, for longer than {@linkcode BRIEF_UPDATE_MS}.
   */
  observe(
    application: string,
    { services, observed, stoppedForUpdate = [], nowMs }: {
      services: readonly ServiceRelease[];
      observed: Observed;
      /**
       * Services that were stopped for this update; see `AppRevision.stopped_services`. They count as down,
       * unlike services that an operator has stopped.
       */
      stoppedForUpdate?: readonly string[];
      nowMs: number;
    },
  ): Problem[] {
    const before = this.#sinceMs.get(application);
    const after = new Map<string, number>();
    if (services.length === 0) this.#sinceMs.delete(application);
    else this.#sinceMs.set(application, after);
    const present = Map.groupBy(
      observed.instances.values(),
      ({ workload }) => workload.sourceRequest?.replica?.service,
    );
    return services.flatMap(({ service, replicaIds }): Problem | [] => {
      const { name } = service;
      const instances = present.get(name) ?? [];
      const ids = [...replicaIds, ...instances.map(({ workload }) => workload.id)];
      const isStopped = !stoppedForUpdate.includes(name) &&
        replicaIds.every((id) =>
          observed.suspendedIds?.includes(id) && !observed.leftStoppedIds?.includes(id)
        );
      if (isStopped || ids.some((id) => isAvailable(id, observed))) return [];
      // Remember since when the service has been unavailable. On the first observation after the agent
      // starts, that time is unknown, so assume that it was long ago.
      after.set(name, before === undefined ? -Infinity : before.get(name) ?? nowMs);
      const stalled = instances.find(({ impairment }) => impairment?.status === "stalled");
      if (stalled === undefined && nowMs - after.get(name)! < BRIEF_UPDATE_MS) return [];
      const successor = instances.find(({ workload }) => !replicaIds.includes(workload.id));
      const shown = stalled ?? successor ?? instances.at(0);
      return unhealthyProblem(name, instances) ?? problemOf(name, {
        status: "down",
        isNodeUnreachable: shown?.isLive === false,
        predicate: `is down during a rollout: ${absenceOf(shown)}`,
      });
    });
  }
}
