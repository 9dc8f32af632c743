import type { Replica } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { isServing } from "../../cluster/core/instances.ts";
import { type Lock, type Locks, waitForLock } from "../../cluster/state/locks.ts";
import { replicaName } from "../../spec/replica_name.ts";
import { MEMBER_WAIT_MS, type SetReplica } from "../../storage/volumes/stateful_sets.ts";

/** How often the health of a stateful set's other members is polled, in milliseconds. */
const POLL_MS = 100;

export interface SetMovesOptions {
  core: Pick<ClusterCore, "replicas">;
  locks: Pick<Locks, "take">;
  /**
   * Returns the other replicas of the stateful sets to which a replica belongs. Includes only replicas that
   * should be running, and omits those that move together with this replica.
   */
  otherMembers(replica: Replica): readonly SetReplica[];
  /**
   * Maximum time to wait for the other replicas of a stateful set to become healthy before a move, in
   * milliseconds. Defaults to {@linkcode MEMBER_WAIT_MS}.
   */
  waitMs?: number;
}

/** A workload that is about to move. `replica` is absent unless it belongs to an application. */
interface Moving {
  replica?: Replica;
}

/** Makes the members of stateful sets move one at a time, even if several nodes are drained at once. */
export class SetMoves {
  readonly #options: SetMovesOptions;

  constructor(options: SetMovesOptions) {
    this.#options = options;
  }

  /**
   * Takes the lock that lets only one member of a stateful set move at a time, waiting if necessary. Returns
   * undefined if the workload is in no set. All sets of an application share one lock, because replicas that
   * move together can belong to different sets.
   */
  async lock({ replica }: Moving, signal: AbortSignal): Promise<Lock | undefined> {
    const { locks, otherMembers } = this.#options;
    if (replica === undefined || otherMembers(replica).length === 0) return undefined;
    return await waitForLock(
      () => locks.take(setsLockKey(replica.application), "another replica is being moved"),
      signal,
    );
  }

  /**
   * Returns the name of an unhealthy member of the workload's stateful set, or undefined if all other members
   * are healthy.
   */
  unhealthy({ replica }: Moving): string | undefined {
    if (replica === undefined) return undefined;
    const { core, otherMembers } = this.#options;
    const { application } = replica;
    const healthy = new Set(
      core.replicas(application).filter(({ isLive, workload }) => isLive && isServing(workload))
        .map(({ workload }) => workload.id),
    );
    const down = otherMembers(replica).find(({ id }) => !healthy.has(id));
    return down && replicaName({ application, service: down.release.service.name, slot: down.slot });
  }

  /**
   * Waits until the other members of the workload's stateful set are healthy. On timeout, returns the name of
   * an unhealthy one.
   */
  async awaitOthers(workload: Moving, signal: AbortSignal): Promise<string | undefined> {
    const endMs = performance.now() + (this.#options.waitMs ?? MEMBER_WAIT_MS);
    for (;;) {
      const name = this.unhealthy(workload);
      if (name === undefined || performance.now() >= endMs) return name;
      await sleep(POLL_MS, signal);
    }
  }
}

/**
 * Returns the key of the lock that keeps moves and restarts from stopping several replicas of an application
 * at once.
 */
export function setsLockKey(application: string): string {
  return `sets/${application}`;
}
