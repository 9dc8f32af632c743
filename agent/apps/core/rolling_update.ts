import type { Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { hasEnded, isServing } from "../../cluster/core/instances.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { numberOf } from "../../cluster/core/revision_key.ts";
import { receiverIds } from "../../cluster/core/routing/service_plan.ts";
import { MIN_UPTIME_MS } from "../../spec/limits.ts";
import { ARRIVAL_MS, DRAIN_MS } from "./limits.ts";
import { isReady } from "./readiness.ts";
import type { AppStep, DesiredReplica, Situation } from "./situation.ts";
import { laneCount, laneOf, type Pace, paceOf } from "./update_pace.ts";

/**
 * One unit of a rolling update: old replicas, and the new replicas that replace them. Rebuilt in each
 * evaluation.
 */
interface Lane {
  wanted: readonly DesiredReplica[];
  /**
   * The old replicas that this batch of the rolling update replaces. They belong to other revisions, and are
   * on live nodes.
   */
  obsolete: readonly ListedInstance[];
  /** The obsolete replicas that still receive requests. */
  receiving: readonly ListedInstance[];
  /** Whether all new replicas of this step (lane) of the rolling update are ready. */
  isReady: boolean;
  /**
   * Whether this batch of the rolling update (a lane) has begun to replace its replicas. Stays true once the
   * batch has finished.
   */
  isOpen: boolean;
  stopFirst: boolean;
}

/**
 * Replaces the replicas of services a few at a time, and shifts the requests accordingly. A rollback after a
 * failure works the same way, with the old replicas as the wanted ones. See
 * docs/explanations/applications.md.
 */
export class RollingUpdate {
  /** Obsolete replicas whose successors are ready. */
  readonly replaced: ListedInstance[] = [];
  /**
   * Replicas of the desired revision that an earlier rolling update stopped routing requests to, and that are
   * now due to receive requests again.
   */
  readonly returning: DesiredReplica[] = [];
  readonly #situation: Situation;
  /**
   * The lane (the step of the rolling update that replaces an old replica by its successors) of each new and
   * old replica, by workload id.
   */
  readonly #lanes = new Map<string, Lane>();
  readonly #added: Set<string>;
  readonly #drained: Set<string>;
  /** Whether the scope's limits keep the missing replicas from starting all at once. */
  readonly #isAtLimit: boolean = false;

  constructor(situation: Situation, desired: readonly DesiredReplica[]) {
    this.#situation = situation;
    const { rollout, isStopped, instances } = situation;
    const exists = (id: string) => instances.has(id) || !isStopped(id);
    this.#added = new Set(rollout.addedIds.filter(exists));
    this.#drained = new Set(rollout.drainedIds.filter(exists));
    if (rollout.phase === "done") return;
    this.#isAtLimit = situation.shortage(desired.filter(({ id }) => !instances.has(id))) !== undefined;
    for (const replicas of Map.groupBy(desired, ({ release }) => release.service.name).values()) {
      this.#plan(replicas);
    }
  }

  /** Whether any replicas are still waiting to be replaced, or to be put back into service. */
  get isUnfinished(): boolean {
    return this.returning.length > 0 || this.#lanes.values().some(({ isOpen }) => !isOpen);
  }

  /**
   * Returns whether a new replica must wait to start until the rolling update has replaced other replicas.
   */
  waits(id: string): boolean {
    return this.#lanes.get(id)?.isOpen === false;
  }

  /**
   * Returns whether an obsolete replica must keep running until this rolling update stops it, because the
   * replica has received requests during the update.
   */
  keeps({ workload }: ListedInstance): boolean {
    const { id } = workload;
    return this.#lanes.has(id) && (this.#added.has(id) || (isServing(workload) && this.#drained.has(id)));
  }

  /**
   * Returns the replicas that must stop before a wanted replica starts, or undefined if its service has no
   * rolling update.
   */
  blockingReplicas(id: string): ListedInstance[] | undefined {
    const lane = this.#lanes.get(id);
    return lane?.obsolete.filter((instance) => lane.stopFirst || !lane.receiving.includes(instance));
  }

  /**
   * Stops routing requests to the given replicas, if their services have a rolling update. Returns whether
   * all nodes have had time to apply that change.
   */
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

  /** Returns the step that stores which replicas receive requests, or no step if that has not changed. */
  finish(): AppStep[] {
    const { rollout } = this.#situation;
    const addedIds = [...this.#added];
    const drainedIds = [...this.#drained];
    const isSame = addedIds.join() === rollout.addedIds.join() &&
      drainedIds.join() === rollout.drainedIds.join();
    return isSame ? [] : [{ kind: "write", rollout: { ...rollout, addedIds, drainedIds } }];
  }

  /** Decides which replicas of a service are replaced now, and which must wait. */
  #plan(replicas: readonly DesiredReplica[]): void {
    const { rollout: { servingIds } } = this.#situation;
    const pace = this.#paceOf(replicas[0].release.service, replicas);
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
   * Returns the steps (lanes) of a rolling update that the rollout skips. A step is skipped if its replica
   * was restored by a rollback, and is unhealthy or crashing. That replica is kept as it is, so waiting for
   * it would be pointless. Returns none if skipping would stop the service's only working replicas.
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
    const lanes = laneCount(name, { serving, target });
    const service = target.services.find((each) => each.service.name === name)?.service;
    const forcedOrder = Object.hasOwn(target.forcedOrders, name) ? target.forcedOrders[name] : undefined;
    const pace = service && paceOf(service, { lanes, forcedOrder });
    if (!isReturn && pace === undefined && this.#isAtLimit && lanes > 0 && !service?.stopFirst) {
      // The limit sets the pace, and each old replica must stop as soon as its successor is ready.
      return { parallelism: lanes, delayMs: 0, stopFirst: false, lanes };
    }
    if (!isReturn) return pace && { ...pace, lanes };
    // This is a rollback to an earlier revision. Unless the service has update settings in that revision,
    // replace one replica at a time.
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
      // Ignore replicas of a revision newer than the one that this node is rolling out. Another node may
      // already have deployed that newer revision, and this node has not received the change yet.
      return isLive && !hasEnded(workload) && replica?.service === replicas[0].release.service.name &&
        (replica.revision === revision || numberOf(replica.revision) < numberOf(revision) ||
          rollout.servingIds.includes(workload.id) || this.#added.has(workload.id));
    });
    const selected = receiverIds(rollout);
    const wantedIds = new Set(replicas.map(({ id }) => id));
    const working = all.filter(({ workload }) => isServing(workload) && !this.#drained.has(workload.id));
    const chosen = working.filter(({ workload }) => selected.has(workload.id));
    // Determine which replicas receive requests, in the same way as the proxy's routing. These are the
    // working replicas that the rollout has selected or, if there are none, all working replicas.
    const receivers = new Set(chosen.length > 0 ? chosen : working);
    const others = Map.groupBy(
      all.filter(({ workload }) => !wantedIds.has(workload.id)),
      ({ workload }) => laneOf(workload.sourceRequest!.replica!.slot, lanes),
    );
    return Array.from(Map.groupBy(replicas, ({ slot }) => laneOf(slot, lanes)), ([at, wanted]) => {
      const obsolete = others.get(at) ?? [];
      const receiving = obsolete.filter((each) => receivers.has(each));
      // In a rollback, a drained replica that fails to start again probably lacks the capacity that its
      // replacement uses. So stop the replacement first.
      const lacksCapacity = wanted.some(({ id }) =>
        this.#drained.has(id) && memory.failureOf(`start ${id}`)?.count
      );
      return {
        wanted,
        obsolete,
        receiving,
        // Use `filter` instead of `every`, which would stop at the first replica that is not ready. Each
        // replica must be checked in every evaluation, or `memory` forgets since when it has been ready.
        isReady: wanted.filter((replica) => !this.#isReady(replica)).length === 0,
        isOpen: !obsolete.some((each) => receivers.has(each) || selected.has(each.workload.id)) ||
          wanted.some(({ id }) => instances.has(id) || memory.isBusy(`start ${id}`)),
        stopFirst: stopFirst || lacksCapacity,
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
    // A replica that the rollout has just stopped can still look ready, because its node may not have
    // reported the stop yet. So wait before counting it as ready.
    const isHalted = rollout.halted.some((each) => each.id === id && each.generation === generation);
    return !isHalted || memory.hasHeld(`spared ${id}`, ARRIVAL_MS, nowMs);
  }

  /**
   * Returns whether one step (lane) of the rolling update has finished replacing its old replicas, so that
   * the next may start.
   */
  #isOver({ wanted, obsolete, isReady }: Lane, { delayMs }: Pace): boolean {
    const { rollout, memory, nowMs } = this.#situation;
    if (obsolete.length > 0) return false;
    const isUntouched = wanted.every(({ id }) => rollout.servingIds.includes(id) && !this.#drained.has(id));
    return isUntouched || (isReady && memory.hasHeld(`replaced ${wanted[0].id}`, delayMs, nowMs));
  }
}
