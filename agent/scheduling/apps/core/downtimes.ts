import type { ServiceRelease } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { absenceOf, isAvailable, type Observed, type Trouble, unhealthyTrouble } from "./troubles.ts";

/** Time for which a rollout may leave a service without a replica before that is a trouble, milliseconds. */
export const BRIEF_UPDATE_MS = 15_000;

/** Tells the brief interruption by an update from an outage during one. It uses no other node's clock. */
export class Downtimes {
  /** By application and service: since when no replica has served, in monotonic milliseconds. */
  readonly #sinceMs = new Map<string, Map<string, number>>();

  /**
   * Takes note of an application's replicas, and must be called whenever they change. `services` are those of the revision that serves.
   * Returns those that no replica of any revision serves, unless that has begun within {@linkcode BRIEF_UPDATE_MS}.
   */
  observe(
    application: string,
    { services, observed, stoppedForUpdate = [], nowMs }: {
      services: readonly ServiceRelease[];
      observed: Observed;
      /** See `AppRevision.stopped_services`. These count as down, unlike the services that an operator has stopped. */
      stoppedForUpdate?: readonly string[];
      nowMs: number;
    },
  ): Trouble[] {
    const before = this.#sinceMs.get(application);
    const after = new Map<string, number>();
    if (services.length === 0) this.#sinceMs.delete(application);
    else this.#sinceMs.set(application, after);
    const present = Map.groupBy(
      observed.instances.values(),
      ({ workload }) => workload.sourceRequest?.replica?.service,
    );
    return services.flatMap(({ service, replicaIds }): Trouble | [] => {
      const { name } = service!;
      const instances = present.get(name) ?? [];
      const ids = [...replicaIds, ...instances.map(({ workload }) => workload.id)];
      const isStopped = !stoppedForUpdate.includes(name) &&
        replicaIds.every((id) => observed.suspendedIds?.includes(id));
      if (isStopped || ids.some((id) => isAvailable(id, observed))) return [];
      // An agent that has just started cannot tell that the interruption is brief.
      after.set(name, before === undefined ? -Infinity : before.get(name) ?? nowMs);
      const stalled = instances.find(({ impairment }) => impairment?.status === "stalled");
      if (stalled === undefined && nowMs - after.get(name)! < BRIEF_UPDATE_MS) return [];
      const successor = instances.find(({ workload }) => !replicaIds.includes(workload.id));
      return unhealthyTrouble(name, instances) ?? {
        status: "down",
        text: `"${name}" is down during a rollout: ${absenceOf(stalled ?? successor ?? instances.at(0))}`,
      };
    });
  }
}
