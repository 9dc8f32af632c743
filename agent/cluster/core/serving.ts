import type { AppRollout } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { numberOf } from "./revision_key.ts";

/** A replica of a service that {@linkcode Serving} can choose to receive requests. */
export interface ServiceReplica {
  id: string;
  service: string;
  /** Key of the revision with which the replica was started. */
  revision: string;
  isRunning: boolean;
  /** Whether the replica is running and passes its health checks. */
  isHealthy: boolean;
}

/** The part of a rollout that determines which replicas of the application receive requests. */
export type ServingRevision = Pick<AppRollout, "serving" | "servingIds" | "servingServices">;

interface Selection {
  ids: ReadonlySet<string>;
  /** Services of the selected replicas. */
  services: ReadonlySet<string>;
  /** Number of the revision to which the replicas belong; 0 if there is none. */
  revision: number;
}

/** Chooses the replicas that receive the requests of each service, according to the application's rollout. */
export class Serving {
  readonly #selections = new Map<string, Selection>();

  /**
   * Selects the replicas that receive an application's requests: those of `revision`, or all replicas if `revision` is undefined
   * because there is no rollout. Returns whether the selection has changed.
   */
  set(application: string, revision: ServingRevision | undefined): boolean {
    const before = this.#selections.get(application);
    if (revision === undefined) return this.#selections.delete(application);
    const { serving, servingIds, servingServices } = revision;
    const after = {
      ids: new Set(servingIds),
      services: new Set(servingServices),
      revision: numberOf(serving),
    };
    this.#selections.set(application, after);
    return before === undefined || before.revision !== after.revision ||
      before.ids.symmetricDifference(after.ids).size > 0;
  }

  /**
   * Reports whether a workload is selected to receive requests. Without a selection for the application, all of its workloads are
   * selected.
   */
  has(application: string, id: string): boolean {
    return this.#selections.get(application)?.ids.has(id) ?? true;
  }

  /**
   * Returns the replicas that receive a service's requests: the healthy replicas; if there are none, the running ones; otherwise
   * all. If the rollout has selected any replicas of this group, returns only the selected ones.
   *
   * Returns an empty list if the service was removed or scaled to zero, even while its old replicas are running.
   */
  choose<T extends ServiceReplica>(application: string, replicas: readonly T[]): readonly T[] {
    const candidates = replicas.filter((replica) => !this.#hasEnded(application, replica));
    const groups = [
      candidates.filter(({ isHealthy }) => isHealthy),
      candidates.filter(({ isRunning }) => isRunning),
      candidates,
    ];
    const group = groups.find(({ length }) => length > 0) ?? candidates;
    const serving = group.filter(({ id }) => this.has(application, id));
    return serving.length > 0 ? serving : group;
  }

  /**
   * Reports whether a replica is obsolete: the serving revision has no replicas of its service, and the replica is not newer than
   * this revision. A newer replica may belong to a revision that adds the service.
   */
  #hasEnded(application: string, { service, revision }: ServiceReplica): boolean {
    const selection = this.#selections.get(application);
    return selection?.services.has(service) === false && numberOf(revision) <= selection.revision;
  }
}
