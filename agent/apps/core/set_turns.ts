import { isServing } from "../../cluster/core/instances.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { MIN_UPTIME_MS } from "../../spec/limits.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import {
  globalSets,
  MEMBER_WAIT_MS,
  type SetMember,
  statefulSets,
} from "../../storage/volumes/stateful_sets.ts";
import { READY_MS, SWEEP_MS } from "./limits.ts";
import { hasCompleted, isBeingStopped, waitOf } from "./readiness.ts";
import { slotId } from "../../../runtime/volumes/generated_names.ts";
import { type DesiredReplica, desiredReplicas, type Situation, slotIdOf } from "./situation.ts";
import { databasesLeftBy } from "./update_order.ts";

/**
 * The replicas that make up one member of a stateful set, a group whose members are updated one at a time.
 */
interface MemberState {
  /** The replicas of this member of the stateful set that should be running. */
  wanted: readonly DesiredReplica[];
  /** The replicas of this member of the stateful set that belong to another revision than the wanted one. */
  obsolete: readonly ListedInstance[];
}

/**
 * Makes the members of stateful sets and global services stop one at a time during updates and rollbacks. A
 * working member stops only while all other members work. A broken member never waits, so that an update can
 * repair a set whose members need each other.
 */
export class SetTurns {
  readonly #situation: Situation;
  readonly #sets: MemberState[][] = [];
  /**
   * Replicas of stateful sets that are down. The update of the other replicas in the same set waits for them.
   */
  readonly #awaited = new Set<MemberState>();

  /** `desired` are the ids of the replicas that should run. */
  constructor(situation: Situation, desired: ReadonlySet<string>) {
    this.#situation = situation;
    const { application, instances, serving, target, rollout, declaredBy } = situation;
    const obsolete = [...instances.values()].filter(({ workload }) => !desired.has(workload.id));
    if (serving === undefined || (obsolete.length === 0 && rollout.phase !== "rolling")) return;
    const releases = [...serving.services, ...target.services]
      .filter(({ service }) => databasesLeftBy(service.name, situation).length === 0);
    const sets = statefulSets(
      releases,
      (service) => declaredBy(slotId({ application, service, slot: 1 })).length > 0,
    );
    const replicas = new Map(
      [serving, target].flatMap(desiredReplicas).map((replica) => [replica.id, replica]),
    );
    const bySlot = Map.groupBy(obsolete, ({ workload }) => {
      const replica = workload.sourceRequest?.replica;
      return `${replica?.service} ${replica?.slot}`;
    });
    // Select the replicas that were already serving before the rollout, because only they must be stopped one
    // at a time. Completed jobs do not count.
    const hasServed = (member: SetMember) =>
      member.some(({ id }) => rollout.servingIds.includes(id) && !hasCompleted(situation, id));
    this.#sets = [...sets, ...globalSets(releases)].map((members) =>
      members.filter(hasServed).map((member) => ({
        wanted: member.filter(({ id }) => desired.has(id) && !hasCompleted(situation, id)).map(({ id }) =>
          replicas.get(id)!
        ),
        obsolete: member.flatMap(({ slot, release }) => bySlot.get(`${release.service.name} ${slot}`) ?? []),
      })).filter(({ wanted }) => wanted.length > 0)
    );
    this.#awaited = new Set(this.#sets.flat().filter((member) => this.#isAwaited(member)));
  }

  /**
   * Whether a stateful set is still waiting for one of its replicas to restart, after an abandoned rollout
   * had stopped that replica.
   */
  get isReturning(): boolean {
    const { instances, rollout: { halted } } = this.#situation;
    return this.#sets.flat().some((member) =>
      member.wanted.some(({ id }) => {
        if (!halted.some((each) => each.id === id)) return false;
        const instance = instances.get(id);
        if (instance === undefined) return this.#awaited.has(member) || member.obsolete.some(works);
        return this.#awaited.has(member) && isStarting(instance);
      })
    );
  }

  /**
   * Returns whether these replicas of an old revision may be stopped now. Members of a stateful set are
   * updated one at a time. So if the result is true, the set's other members must wait until the replacements
   * of these replicas are up.
   */
  take(instances: readonly ListedInstance[]): boolean {
    const working = instances.filter(works);
    const isStopping = ({ wanted, obsolete }: MemberState) =>
      obsolete.some((instance) => working.includes(instance)) &&
      wanted.some(({ id }) => !this.#situation.instances.has(id));
    const members = this.#sets.filter((set) => set.some(isStopping)).flat();
    if (members.some((member) => this.#awaited.has(member) && !isStopping(member))) return false;
    for (const member of members.filter(isStopping)) this.#awaited.add(member);
    return true;
  }

  #isAwaited(member: MemberState): boolean {
    const { instances, memory, nowMs } = this.#situation;
    const hasOld =
      member.obsolete.filter((instance) => this.#isUp(instance) && !this.#isLeaving(instance)).length > 0;
    const down = member.wanted.filter(({ id }) =>
      instances.has(id) ? !this.#isUp(instances.get(id)!) : !hasOld
    );
    // Use `filter` instead of `some`, so that `memory.hasHeld` is called for every replica. `memory` tracks
    // how long each replica has been down, and forgets a replica that it is not asked about.
    return down.filter((replica) => {
      const condition = `down ${replica.id} ${instances.has(replica.id)} ${member.obsolete.length}`;
      return !memory.hasHeld(condition, this.#waitMs(replica, member), nowMs);
    }).length > 0;
  }

  /**
   * Returns how long a rollout waits for a replica of a stateful set that is down, before it updates the
   * set's other replicas, in milliseconds. The wait is usually limited, because updating the others may be
   * what repairs the replica.
   */
  #waitMs(replica: DesiredReplica, { obsolete }: MemberState): number {
    const { id, release: { service } } = replica;
    const situation = this.#situation;
    const { application, instances, rollout, memory, nowMs, absentPrimary, declaredBy } = situation;
    const instance = instances.get(id);
    if (rollout.phase === "rolling" && !rollout.servingIds.includes(id)) {
      if (instance === undefined && waitOf(situation, service) !== undefined) return MEMBER_WAIT_MS;
      // Return how long the other members of the stateful set wait for this new replica. If it does not exist
      // yet and the old replica still works, the wait is limited. Otherwise it is unlimited, because the new
      // replica either becomes ready or makes the rollout fail.
      return instance === undefined && obsolete.some(works) ? READY_MS : Infinity;
    }
    if (rollout.phase === "failed") {
      const declared = declaredBy(slotIdOf(application, replica));
      // While a failed rollout is rolled back, wait indefinitely for a replica whose node or data is
      // unreachable. Going on to stop further replicas of the stateful services would not bring that node
      // back.
      if (
        instance?.isLive === false || absentPrimary([...requestedVolumes(service.template), ...declared])
      ) {
        memory.wakeAt(nowMs + SWEEP_MS);
        return Infinity;
      }
    }
    const isChanging = instance === undefined ? obsolete.some(isBeingStopped) : isStarting(instance);
    return isChanging ? READY_MS + (service.template.health?.startPeriodMs ?? 0) : MEMBER_WAIT_MS;
  }

  #isUp(instance: ListedInstance): boolean {
    const { memory, nowMs } = this.#situation;
    return works(instance) &&
      (instance.workload.health !== "" || memory.isUpFor(instance, MIN_UPTIME_MS, nowMs));
  }

  /** Returns whether a replica has been told to stop, even if its node has not reported the stop yet. */
  #isLeaving({ workload: { id, generation } }: ListedInstance): boolean {
    const { rollout, memory, isStopped } = this.#situation;
    return isStopped(id) || memory.isBusy(`stop ${id}`) ||
      rollout.halted.some((each) => each.id === id && each.generation === generation);
  }
}

function works({ isLive, workload }: ListedInstance): boolean {
  return isLive && isServing(workload);
}

function isStarting({ isLive, workload: { status, health } }: ListedInstance): boolean {
  return isLive && (status === "starting" || (status === "running" && health !== "unhealthy"));
}
