import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { hasEnded, isServing } from "../../../cluster/state/core/instances.ts";
import type { ListedInstance } from "../../../cluster/state/core/reads.ts";
import { numberOf } from "../../../cluster/state/core/revision_key.ts";
import { receiverIds } from "../../../cluster/state/core/service_plan.ts";
import { MIN_UPTIME_MS } from "../../../spec/limits.ts";
import { ARRIVAL_MS, DRAIN_MS } from "./limits.ts";
import { isReady } from "./readiness.ts";
import type { AppStep, DesiredReplica, Situation } from "./situation.ts";
import { laneCount, laneOf, type Pace, paceOf } from "./update_pace.ts";

/** Replicas that replace each other, during one evaluation. */
interface Lane {
  wanted: readonly DesiredReplica[];
  /** Its replicas of other revisions on live nodes. */
  obsolete: readonly ListedInstance[];
  /** Those of them that receive requests. */
  receiving: readonly ListedInstance[];
  /** Whether all wanted replicas are ready. */
  isReady: boolean;
  /** Whether its turn has begun, or is over. */
  isOpen: boolean;
  stopFirst: boolean;
}

/**
 * Replaces the replicas of services a few at a time, and moves the requests with them. The way back after a failure is the same, with
 * the old replicas as the wanted ones. See docs/explanations/applications.md.
 */
export class RollingUpdate {
  /** Obsolete replicas whose successors are ready. */
  readonly replaced: ListedInstance[] = [];
  /** Wanted replicas that an earlier update has taken out of service, and that have their turn to come back. */
  readonly returning: DesiredReplica[] = [];
  readonly #situation: Situation;
  /** By the ids of their wanted and obsolete replicas. */
  readonly #lanes = new Map<string, Lane>();
  readonly #added: Set<string>;
  readonly #drained: Set<string>;

  constructor(situation: Situation, desired: readonly DesiredReplica[]) {
    this.#situation = situation;
    const { rollout, isStopped, instances } = situation;
    const exists = (id: string) => instances.has(id) || !isStopped(id);
    this.#added = new Set(rollout.addedIds.filter(exists));
    this.#drained = new Set(rollout.drainedIds.filter(exists));
    if (rollout.phase === "done") return;
    for (const replicas of Map.groupBy(desired, ({ release }) => release.service!.name).values()) {
      this.#plan(replicas);
    }
  }

  /** Whether a lane has yet to get its turn, or to get an old replica back. */
  get isUnfinished(): boolean {
    return this.returning.length > 0 || this.#lanes.values().some(({ isOpen }) => !isOpen);
  }

  /** Reports whether a wanted replica must wait for its turn. */
  waits(id: string): boolean {
    return this.#lanes.get(id)?.isOpen === false;
  }

  /** Reports whether an obsolete replica must stay until this update stops it, because it has received requests in its course. */
  keeps({ workload }: ListedInstance): boolean {
    const { id } = workload;
    return this.#lanes.has(id) && (this.#added.has(id) || (isServing(workload) && this.#drained.has(id)));
  }

  /** Returns the replicas that must stop before a wanted one starts; undefined if its service is not rolled. */
  inTheWay(id: string): ListedInstance[] | undefined {
    const lane = this.#lanes.get(id);
    return lane?.obsolete.filter((instance) => lane.stopFirst || !lane.receiving.includes(instance));
  }

  /** Takes the requests from those of the replicas whose services are rolled. Reports whether all nodes have had time to follow. */
  drain(instances: readonly ListedInstance[]): boolean {
    const { rollout, memory, nowMs } = this.#situation;
    let isDrained = true;
    for (const { workload, workload: { id } } of instances) {
      if (!this.#lanes.has(id)) continue;
      this.#added.delete(id);
      this.#drained.add(id);
      const delayMs = isServing(workload) ? DRAIN_MS : 0;
      if (!rollout.drainedIds.includes(id) || !memory.hasHeld(`drained ${id}`, delayMs, nowMs)) {
        isDrained = false;
      }
    }
    return isDrained;
  }

  /** Returns the step that stores which replicas receive requests; none if that has not changed. */
  finish(): AppStep[] {
    const { rollout } = this.#situation;
    const addedIds = [...this.#added];
    const drainedIds = [...this.#drained];
    const isSame = addedIds.join() === rollout.addedIds.join() &&
      drainedIds.join() === rollout.drainedIds.join();
    return isSame ? [] : [{ kind: "write", rollout: { ...rollout, addedIds, drainedIds } }];
  }

  /** Decides which lanes of a service have their turn. */
  #plan(replicas: readonly DesiredReplica[]): void {
    const { rollout: { servingIds } } = this.#situation;
    const pace = this.#paceOf(replicas[0].release.service!, replicas);
    if (pace === undefined) return;
    const lanes = this.#lanesOf(replicas, pace);
    const skipped = this.#skipped(lanes);
    const busy = lanes.filter((lane) => lane.isOpen && !this.#isOver(lane, pace) && !skipped.includes(lane));
    const waiting = lanes.filter(({ isOpen }) => !isOpen)
      .sort((a, b) => Math.sign(a.receiving.length) - Math.sign(b.receiving.length));
    for (const lane of waiting.slice(0, Math.max(0, pace.parallelism - busy.length))) lane.isOpen = true;
    for (const lane of lanes) {
      const { wanted, obsolete } = lane;
      for (const { id } of [...wanted, ...obsolete.map(({ workload }) => workload)]) {
        this.#lanes.set(id, lane);
      }
      if (skipped.includes(lane)) continue;
      if (!lane.isReady) {
        if (lane.isOpen) this.returning.push(...wanted.filter(({ id }) => this.#drained.has(id)));
        continue;
      }
      this.replaced.push(...obsolete);
      for (const { id } of wanted) {
        this.#drained.delete(id);
        if (!servingIds.includes(id)) this.#added.add(id);
      }
    }
  }

  /**
   * Returns the lanes whose old replicas have come back broken. A later rollout waits for them no more than for other replicas that it
   * keeps, unless it would then stop the only ones that work.
   */
  #skipped(lanes: readonly Lane[]): Lane[] {
    const { rollout, instances } = this.#situation;
    const isSafe = lanes.some(({ isReady }) => isReady) ||
      lanes.every(({ receiving }) => receiving.length === 0);
    if (rollout.phase !== "rolling" || !isSafe) return [];
    const isBroken = ({ id }: DesiredReplica) => {
      const state = instances.get(id)?.workload;
      return state !== undefined && this.#drained.has(id) && rollout.servingIds.includes(id) &&
        (state.health === "unhealthy" || state.restarts > 0);
    };
    return lanes.filter(({ isReady, wanted }) => !isReady && wanted.some(isBroken));
  }

  #paceOf({ name }: Service, replicas: readonly DesiredReplica[]): Pace & { lanes: number } | undefined {
    const { serving, target, rollout, instances } = this.#situation;
    const isUpdate = replicas.some(({ id }) => !rollout.servingIds.includes(id));
    const isReturn = replicas.some(({ id }) => rollout.servingIds.includes(id)) && (
      replicas.some(({ id }) => this.#drained.has(id)) ||
      rollout.drainedIds.some((id) => instances.get(id)?.workload.sourceRequest?.replica?.service === name)
    );
    if (!isUpdate && !isReturn) return undefined;
    const lanes = laneCount(name, [serving, target]);
    const service = target.services.find((each) => each.service!.name === name)?.service;
    const forcedOrder = Object.hasOwn(target.forcedOrders, name) ? target.forcedOrders[name] : undefined;
    const pace = service && paceOf(service, { lanes, forcedOrder });
    if (!isReturn) return pace && { ...pace, lanes };
    // The revision that has rolled the service may no longer be the desired one.
    return {
      parallelism: 1,
      stopFirst: service?.stopFirst === true,
      ...pace,
      delayMs: 0,
      lanes: lanes || replicas.length,
    };
  }

  #lanesOf(replicas: readonly DesiredReplica[], { lanes, stopFirst }: Pace & { lanes: number }): Lane[] {
    const { instances, rollout, revision, memory } = this.#situation;
    const all = [...instances.values()].filter(({ isLive, workload }) => {
      const replica = workload.sourceRequest?.replica;
      // The record that makes a newer revision the desired one may be on its way.
      return isLive && !hasEnded(workload) && replica?.service === replicas[0].release.service!.name &&
        (replica.revision === revision || numberOf(replica.revision) < numberOf(revision) ||
          rollout.servingIds.includes(workload.id) || this.#added.has(workload.id));
    });
    const selected = receiverIds(rollout);
    const wantedIds = new Set(replicas.map(({ id }) => id));
    const working = all.filter(({ workload }) => isServing(workload) && !this.#drained.has(workload.id));
    const chosen = working.filter(({ workload }) => selected.has(workload.id));
    // As the routes do.
    const receivers = new Set(chosen.length > 0 ? chosen : working);
    const others = Map.groupBy(
      all.filter(({ workload }) => !wantedIds.has(workload.id)),
      ({ workload }) => laneOf(workload.sourceRequest!.replica!.slot, lanes),
    );
    return Array.from(Map.groupBy(replicas, ({ slot }) => laneOf(slot, lanes)), ([at, wanted]) => {
      const obsolete = others.get(at) ?? [];
      const receiving = obsolete.filter((each) => receivers.has(each));
      // An old replica that cannot come back probably needs the room of the new one.
      const lacksRoom = wanted.some(({ id }) =>
        this.#drained.has(id) && memory.failureOf(`start ${id}`)?.count
      );
      return {
        wanted,
        obsolete,
        receiving,
        // Each is evaluated, because the memory drops observations that are not repeated.
        isReady: wanted.filter((replica) => !this.#isReady(replica)).length === 0,
        isOpen: !obsolete.some((each) => receivers.has(each) || selected.has(each.workload.id)) ||
          wanted.some(({ id }) => instances.has(id) || memory.isBusy(`start ${id}`)),
        stopFirst: stopFirst || lacksRoom,
      };
    });
  }

  #isReady(replica: DesiredReplica): boolean {
    const { rollout, instances, memory, nowMs } = this.#situation;
    const { id } = replica;
    if (rollout.suspendedIds.includes(id)) return true;
    if (!isReady(this.#situation, replica)) return false;
    const instance = instances.get(id);
    if (instance === undefined || !this.#drained.has(id)) return true;
    const { health, generation } = instance.workload;
    if (health === "" && !memory.isUpFor(instance, MIN_UPTIME_MS, nowMs)) return false;
    // Its node may not have reported yet that it stops.
    const isHalted = rollout.halted.some((each) => each.id === id && each.generation === generation);
    return !isHalted || memory.hasHeld(`spared ${id}`, ARRIVAL_MS, nowMs);
  }

  /** Reports whether the next lane may follow this one. */
  #isOver({ wanted, obsolete, isReady }: Lane, { delayMs }: Pace): boolean {
    const { rollout, memory, nowMs } = this.#situation;
    if (obsolete.length > 0) return false;
    const isUntouched = wanted.every(({ id }) => rollout.servingIds.includes(id) && !this.#drained.has(id));
    return isUntouched || (isReady && memory.hasHeld(`replaced ${wanted[0].id}`, delayMs, nowMs));
  }
}
