import type { Replica } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import type { ClusterCore } from "../../cluster/state/core/cluster_core.ts";
import { isServing } from "../../cluster/state/core/instances.ts";
import { type Lock, type Locks, patiently } from "../../cluster/state/locks.ts";
import { replicaName } from "../../spec/replica_name.ts";
import { MEMBER_WAIT_MS, type SetReplica } from "../../storage/volumes/stateful_sets.ts";

/** Interval at which the health of the other members is polled, milliseconds. */
const POLL_MS = 100;

export interface SetMovesOptions {
  core: Pick<ClusterCore, "replicas">;
  locks: Pick<Locks, "take">;
  /** Returns the replicas that should run in the other members of the stateful sets that a replica's group is in. */
  otherMembers(replica: Replica): readonly SetReplica[];
  /** Maximum wait for the other members; {@linkcode MEMBER_WAIT_MS} by default. */
  waitMs?: number;
}

/** A workload that is about to move. `replica` is absent unless it belongs to an application. */
interface Moving {
  replica?: Replica;
}

/** Lets the members of stateful sets move one at a time, also if several nodes are drained at once. */
export class SetMoves {
  readonly #options: SetMovesOptions;

  constructor(options: SetMovesOptions) {
    this.#options = options;
  }

  /**
   * Waits until no other member moves, and keeps them from it. Returns undefined if the workload is in no set. An application has
   * one lock, because a group can be in several sets.
   */
  async lock({ replica }: Moving, signal: AbortSignal): Promise<Lock | undefined> {
    const { locks, otherMembers } = this.#options;
    if (replica === undefined || otherMembers(replica).length === 0) return undefined;
    return await patiently(
      () => locks.take(setsLockKey(replica.application), "another replica is being moved"),
      signal,
    );
  }

  /** Returns the name of another member that is not healthy; undefined if all are. */
  unhealthy({ replica }: Moving): string | undefined {
    if (replica === undefined) return undefined;
    const { core, otherMembers } = this.#options;
    const { application } = replica;
    const healthy = new Set(
      core.replicas(application).filter(({ isLive, workload }) => isLive && isServing(workload))
        .map(({ workload }) => workload.id),
    );
    const down = otherMembers(replica).find(({ id }) => !healthy.has(id));
    return down && replicaName({ application, service: down.release.service!.name, slot: down.slot });
  }

  /** Waits until the other members are healthy. Returns the name of one that is not in time. */
  async awaitOthers(workload: Moving, signal: AbortSignal): Promise<string | undefined> {
    const endMs = performance.now() + (this.#options.waitMs ?? MEMBER_WAIT_MS);
    for (;;) {
      const name = this.unhealthy(workload);
      if (name === undefined || performance.now() >= endMs) return name;
      await sleep(POLL_MS, signal);
    }
  }
}

/** Returns the key of the lock by which moves and restarts take turns to stop a replica of an application. */
export function setsLockKey(application: string): string {
  return `sets/${application}`;
}
