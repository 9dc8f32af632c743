import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppRecord, AppRevision, AppRollout } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { numberOf } from "../../cluster/core/revision_key.ts";
import { AppMemory, type StepFailure } from "./app_memory.ts";
import {
  ARRIVAL_MS,
  FEW_NODES,
  LARGE_LAYER_BYTES,
  MINORITY_CONTROL_MS,
  OPENING_MS,
  RETRY_MS,
  SWEEP_MS,
  TAKEOVER_MS,
  UNKNOWN_MS,
  UNRECORDED_MS,
} from "./limits.ts";
import { begin, nextSteps, removalSteps, stillIsolated } from "./next_steps.ts";
import { keptReplicas, partialRevision } from "./partial_revision.ts";
import type { AppStep, Shortage, Situation } from "./situation.ts";

/**
 * Version of a record: its writer and Lamport timestamp (`counter`). `atMs` is the time of the write by the writer's clock, in
 * milliseconds since the epoch.
 */
export interface Origin {
  writer: string;
  counter: number;
  atMs: number;
}

/** Records of applications and state of the cluster, on which {@linkcode AppsCore} bases its decisions. */
export interface AppsView {
  /** Names of all applications. */
  names(): readonly string[];
  record(application: string): AppRecord | undefined;
  /** Returns when an application's record was last changed, and by which node. */
  origin(application: string): Origin | undefined;
  /** Returns the state of the latest rollout, and when and by which node it was stored. */
  rollout(application: string): { value: AppRollout } & Origin | undefined;
  revision(application: string, key: string): AppRevision | undefined;
  /**
   * Returns one instance of each replica of an application. If a partition has led to several instances of a replica, prefers one on a
   * live node.
   */
  replicas(application: string): readonly ListedInstance[];
  isStopped(id: string): boolean;
  isCordoned(nodeId: string): boolean;
  isLive(nodeId: string): boolean;
  liveNodes: Situation["liveNodes"];
  primariesOf: Situation["primariesOf"];
  absentPrimary: Situation["absentPrimary"];
  absentNodes: Situation["absentNodes"];
  declaredBy: Situation["declaredBy"];
  /** See {@linkcode Situation.shortage}. Absent if no scope has limits. */
  shortage?(
    application: string,
    starts: readonly { id: string; request: VmSpawnRequest }[],
  ): Shortage | undefined;
  /** Returns this node's rank among the live nodes that can control an application; 0 is the first choice. */
  rank(application: string): number;
  /** Whether this node is up to date with the records and states of the other members. */
  readonly isCurrent: boolean;
  /** Whether this node has quorum, or the cluster does not require it. */
  readonly hasQuorum: boolean;
}

/**
 * A rollout step, such as starting or stopping a replica, that `AppController` must perform for an
 * application.
 */
export interface AppEffect {
  application: string;
  /**
   * Identifies this rollout step. The application's controller passes this key to {@linkcode AppsCore.done}
   * when the step has finished.
   */
  key: string;
  step: AppStep;
}

/**
 * Decides the next steps for the applications that this node controls. The decisions are based on replicated state, so that another
 * node can continue an interrupted rollout. `nowMs` is the time in milliseconds since the epoch.
 */
export class AppsCore {
  readonly #selfId: string;
  readonly #view: AppsView;
  readonly #memories = new Map<string, AppMemory>();
  readonly #dueMs = new Map<string, number>();
  /** Applications that have replicas but no record. */
  readonly #unrecorded = new Set<string>();
  /**
   * For each application, the change whose rollout has not begun yet, and when this node first noticed that.
   * The node that stored the change should begin the rollout. If it does not, another node takes over after a
   * while.
   */
  readonly #awaited = new Map<string, { counter: number; sinceMs: number }>();
  #sweepMs = 0;
  /**
   * When to check again whether this node has caught up with the cluster's records ({@linkcode
   * AppsView.isCurrent}), in milliseconds since the epoch. Zero if it is up to date.
   */
  #waitMs = 0;

  constructor({ selfId, view }: { selfId: string; view: AppsView }) {
    this.#selfId = selfId;
    this.#view = view;
  }

  /** Schedules the reconciliation of an application after a change of its records or replicas. */
  changed(application: string): void {
    this.#dueMs.set(application, 0);
  }

  /**
   * Records the result of a step of an application's rollout or removal. `failure` is absent after a success.
   */
  done({ application, key }: AppEffect, nowMs: number, failure?: StepFailure): void {
    this.#memories.get(application)?.done(key, nowMs, failure);
    this.changed(application);
  }

  /**
   * Records that the node on which a replica is starting is downloading an image layer of this size. If the
   * layer is large, the start stops counting towards the limit on concurrent starts. Returns true in that
   * case, because another start may then be due.
   */
  downloads({ application, key }: AppEffect, layerBytes: number): boolean {
    const hasFreedCapacity = layerBytes >= LARGE_LAYER_BYTES &&
      this.#memories.get(application)?.release(key) === true;
    if (hasFreedCapacity) this.changed(application);
    return hasFreedCapacity;
  }

  /** Evaluates the applications that are due, and returns the actions to perform for them. */
  tick(nowMs: number): AppEffect[] {
    this.#waitMs = this.#view.isCurrent ? 0 : nowMs + RETRY_MS;
    if (this.#waitMs > 0) return [];
    if (this.#sweepMs > nowMs + SWEEP_MS) this.#clockSetBack(nowMs);
    if (nowMs >= this.#sweepMs) this.#sweep(nowMs);
    const effects: AppEffect[] = [];
    for (const [application, dueMs] of [...this.#dueMs]) {
      if (dueMs <= nowMs) effects.push(...this.#evaluate(application, nowMs));
    }
    return effects;
  }

  /** Returns the time of the next {@linkcode tick}. */
  nextWakeMs(): number {
    return Math.max(this.#waitMs, Math.min(this.#sweepMs, ...this.#dueMs.values()));
  }

  /**
   * Finds the applications whose rollouts this node has newly become responsible for, and schedules their
   * reconciliation.
   */
  #sweep(nowMs: number): void {
    this.#sweepMs = nowMs + SWEEP_MS;
    for (const application of new Set([...this.#view.names(), ...this.#unrecorded])) {
      if (!this.#memories.has(application) && this.#isController(application, nowMs)) {
        this.changed(application);
      }
    }
  }

  /**
   * Shortens all waits after the system clock was set back. They would otherwise last until the clock catches
   * up.
   */
  #clockSetBack(nowMs: number): void {
    this.#sweepMs = 0;
    this.#awaited.clear();
    for (const memory of this.#memories.values()) memory.limitDelays(nowMs);
    for (const application of [...this.#dueMs.keys()]) this.changed(application);
  }

  #evaluate(application: string, nowMs: number): AppEffect[] {
    const view = this.#view;
    this.#dueMs.delete(application);
    // Detect replicas whose application has no record. Check `names()` as well, because `record()` also
    // returns undefined for a record that exists but cannot be read.
    const isOrphaned = view.record(application) === undefined && !view.names().includes(application) &&
      view.replicas(application).length > 0;
    if (isOrphaned) this.#unrecorded.add(application);
    else this.#unrecorded.delete(application);
    if (this.#memories.get(application)?.isBusy("write")) return [];
    if (!this.#isController(application, nowMs)) {
      this.#memories.delete(application);
      return [];
    }
    const memory = this.#memories.getOrInsertComputed(application, () => new AppMemory());
    memory.begin();
    const steps = this.#steps(application, { memory, nowMs });
    const isPaced = steps.some(isAdditionalStart) && view.liveNodes().length > FEW_NODES;
    // The number of concurrent starts is limited, so start the first replica of every service before any
    // second replica. Otherwise, second replicas that wait for another service could use up the limit and
    // keep that service from starting.
    if (isPaced) steps.sort((a, b) => slotOf(a) - slotOf(b));
    const effects = steps.map((step) => ({ application, key: keyOf(step), step })).filter(({ key, step }) =>
      !memory.isBackingOff(key, nowMs) &&
      (isPaced && isAdditionalStart(step) ? memory.takePaced(key, nowMs) : memory.take(key))
    );
    this.#dueMs.set(application, memory.end());
    return effects;
  }

  #steps(application: string, { memory, nowMs }: { memory: AppMemory; nowMs: number }): AppStep[] {
    const view = this.#view;
    const record = view.record(application);
    const known = view.rollout(application)?.value;
    // Treat a replica as gone if its node failed while the rollout was stopping it. That node never reports
    // the exit, and the rescheduler ignores replicas that are stopping.
    const isGone = ({ isLive, workload: { id, status } }: ListedInstance) =>
      !isLive && status === "stopping" && known?.halted.some((each) => each.id === id);
    const present = view.replicas(application).filter((instance) => !isGone(instance));
    const instances = new Map(present.map((instance) => [instance.workload.id, instance]));
    const isStopped = (id: string) => view.isStopped(id);
    if (record === undefined) {
      // Replicas exist, but their application has no record. Either it was removed on the other side of a
      // partition, or its record has not arrived yet. So wait a while before removing the replicas.
      if (instances.size === 0 || !memory.hasHeld("unrecorded", UNRECORDED_MS, nowMs)) return [];
      return removalSteps({ nowMs, instances, memory, isStopped, rollout: known, removesVolumes: false });
    }
    const target = view.revision(application, record.revision);
    if (record.isRemoving) {
      const { removesVolumes } = record;
      return removalSteps({ nowMs, instances, memory, isStopped, target, rollout: known, removesVolumes });
    }
    if (target === undefined) return [];
    const isBegun = known?.revision === record.revision;
    // Records arrive in any order. Wait for the application's record if the rollout is of a newer revision,
    // and for the serving revision, without which a rollout cannot tell which replicas have data.
    const isAhead = known?.phase === "rolling" && (numberOf(known.revision) > numberOf(record.revision) ||
      (known.serving !== "" && view.revision(application, known.serving) === undefined));
    if (isAhead && !memory.hasHeld(`ahead ${known.revision} ${known.serving}`, ARRIVAL_MS, nowMs)) return [];
    const rollout = isBegun ? known : {
      ...begin(known, record.revision, nowMs),
      isWithheld: target.isWithheld,
      opensWith: (known ?? target).opensWith,
      isolatedIds: known
        ? stillIsolated(known, { target, instances, absentNodes: () => view.absentNodes() })
        : [],
    };
    if (rollout.opensWith !== "") {
      if (view.rollout(rollout.opensWith)?.value.serving) {
        return [{ kind: "write", rollout: { ...rollout, opensWith: "" } }];
      }
      memory.wakeAt(nowMs + OPENING_MS);
    }
    const situation: Situation = {
      nowMs,
      application,
      revision: record.revision,
      target,
      rollout,
      serving: rollout.serving === record.revision ? target : view.revision(application, rollout.serving),
      instances,
      isStopped,
      isKnown: (revision) => view.revision(application, revision) !== undefined,
      isCordoned: (nodeId) => view.isCordoned(nodeId),
      isLive: (nodeId) => view.isLive(nodeId),
      liveNodes: () => view.liveNodes(),
      primariesOf: (volumes) => view.primariesOf(volumes),
      absentPrimary: (volumes) => view.absentPrimary(volumes),
      absentNodes: () => view.absentNodes(),
      declaredBy: (slotId) => view.declaredBy(slotId),
      shortage: (replicas) =>
        view.shortage?.(
          application,
          replicas.map(({ id, release }) => ({ id, request: release.service.template })),
        ),
      memory,
    };
    const abandoned = !isBegun && known?.phase === "rolling" && view.revision(application, known.revision);
    if (abandoned) {
      // An unfinished earlier rollout may have started new replicas that already use the persistent data. If
      // this rollout replaces those replicas, first record them in a partial revision. A failure of this
      // rollout then rolls back to them, and not to an older version that may be unable to read the data.
      const earlier = { ...situation, revision: known.revision, target: abandoned };
      const kept = keptReplicas(earlier);
      const isReplaced = kept.some(({ id }) =>
        !target.services.some(({ replicaIds }) => replicaIds.includes(id))
      );
      if (isReplaced) return [{ kind: "write", ...partialRevision(earlier, kept) }];
    }
    const steps = nextSteps(situation);
    if (isBegun) return steps;
    return steps.some(({ kind }) => kind === "write") ? steps : [{ kind: "write", rollout }, ...steps];
  }

  /**
   * Reports whether this node is the controller of an application, the node that starts and stops its
   * replicas. Usually that is the live node that ranks first for the application. During a rollout, it is the
   * node that stored the change, unless that node fails or does not begin the rollout.
   */
  #isController(application: string, nowMs: number): boolean {
    const view = this.#view;
    const record = view.record(application);
    const isFirst = () => view.rank(application) === 0;
    if (record === undefined) this.#awaited.delete(application);
    if (record === undefined) return this.#unrecorded.has(application) && view.hasQuorum && isFirst();
    if (!view.hasQuorum && !record.byMinority) return false;
    const rollout = view.rollout(application);
    const isBegun = rollout?.value.revision === record.revision;
    if (record.isRemoving) return isFirst();
    if (isBegun && rollout.value.phase !== "rolling") {
      return (view.hasQuorum || Math.abs(nowMs - rollout.atMs) < MINORITY_CONTROL_MS) && isFirst();
    }
    const { writer, counter } = isBegun ? rollout : view.origin(application)!;
    // Do not start this rollout if a more recent rollout record has just arrived. Another node may be rolling
    // out a newer revision that this node has not received yet.
    if (!isBegun && rollout && rollout.counter > counter && Math.abs(nowMs - rollout.atMs) < ARRIVAL_MS) {
      return false;
    }
    if (writer === this.#selfId) return true;
    if (!view.isLive(writer)) return isFirst();
    // Do not take control of the application if the node that changed it is already rolling out a newer
    // revision. This node may simply not have received that revision's record yet, because it is queued
    // behind large file contents.
    const isOvertaken = rollout?.writer === writer && rollout.counter > counter &&
      numberOf(rollout.value.revision) > numberOf(record.revision);
    if (isOvertaken && Math.abs(nowMs - rollout.atMs) < UNKNOWN_MS) return false;
    if (isBegun) return false;
    // Measure the wait for the rollout to begin from when this node first saw the change. If it used the
    // change's own timestamp, a node whose clock is ahead would see a long wait, and take over the rollout at
    // once.
    if (this.#awaited.get(application)?.counter !== counter) {
      this.#awaited.set(application, { counter, sinceMs: nowMs });
    }
    return nowMs - this.#awaited.get(application)!.sinceMs >= (view.rank(application) + 1) * TAKEOVER_MS;
  }
}

/**
 * Returns the replica slot (starting at 1) if the step starts an additional replica, and 0 for any other
 * step.
 */
function slotOf(step: AppStep): number {
  return step.kind === "start" && isAdditionalStart(step) ? step.request.replica!.slot : 0;
}

/**
 * Returns whether a step starts an additional replica: one that does not replace a stopped replica or take
 * over existing volumes.
 */
function isAdditionalStart(step: AppStep): boolean {
  return step.kind === "start" && step.generation === 1 &&
    (step.previousNodeId ?? step.lostNodeId) === undefined;
}

function keyOf(step: AppStep): string {
  return "id" in step ? `${step.kind} ${step.id}` : step.kind;
}
