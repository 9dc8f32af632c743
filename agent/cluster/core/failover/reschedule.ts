import type { Random } from "../../../../gossip/random.ts";
import type { Replica } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { backoffMs } from "../../../../runtime/lib/backoff.ts";
import type { CoreContext } from "../context.ts";
import type { ClusterEffect } from "../contract.ts";
import type { DependencyWait } from "../liveness/dependency_wait.ts";
import {
  DEATH_SETTLE_MS,
  MAX_RESCHEDULERS,
  MAX_RESCHEDULES,
  MAX_STANDBY_MS,
  QUORUM_POLL_MS,
  RESCHEDULE_APPEAR_MS,
  RESCHEDULE_RETRY_MAX_MS,
  RESCHEDULE_RETRY_MS,
  RESCHEDULE_TIMEOUT_MS,
  TAKEOVER_MS,
} from "../limits.ts";
import { NextDeadline } from "../../../../runtime/lib/next_deadline.ts";
import type { Rendezvous } from "../rendezvous.ts";

/** A workload that must be rescheduled, because its node has failed or has evicted it. */
export interface LostWorkload {
  id: string;
  /** Id of the failed node that ran the workload. */
  from: string;
  /** When the failure of the workload's node was detected, in monotonic milliseconds. */
  deadMs: number;
  /** The workload's generation number: the highest one among its known instances. */
  generation: bigint;
  /**
   * Grace period for the failed node to come back before the workload is rescheduled, in milliseconds.
   * Default: 0.
   */
  waitMs?: number;
}

/** Queries about the cluster that {@linkcode Rescheduler} depends on; implemented by `Failover`. */
export interface RescheduleView {
  /** Returns the workload if it has no live instance and must be rescheduled; undefined otherwise. */
  lost(id: string): LostWorkload | undefined;
  /** Reports whether this node has the complete spawn request of a workload. */
  canStart(id: string): boolean;
  /**
   * Returns the number of a lost workload's direct and indirect dependencies. A dependency always has a lower
   * count than its dependents, so sorting by it gives a valid start order.
   */
  dependencyCount(id: string): number;
  /**
   * Returns the service that a workload depends on and must wait for before it is restarted elsewhere;
   * undefined if there is none. `replica` must be passed if the workload's node has not failed.
   */
  dependencyWait(id: string, replica?: Replica): DependencyWait | undefined;
  /** Returns the ranking of the members that reschedule a lost workload. */
  ranking(id: string): Rendezvous;
  /** Reports whether this node may reschedule a workload now: the failure is confirmed and the required quorum is reached. */
  isAllowed(lost: LostWorkload): boolean;
}

/** What this node does about a workload that has no live instance any more. */
export type RescheduleAction =
  | { kind: "start"; lost: LostWorkload; generation: bigint }
  /** The workload begins to wait for a dependency. */
  | { kind: "wait"; lost: LostWorkload; wait: DependencyWait }
  /**
   * This node is responsible for starting the workload elsewhere, but cannot, because it does not have the
   * complete spawn request.
   */
  | { kind: "cannot"; lost: LostWorkload };

/** The outcome of an attempt to reschedule a workload. */
export interface RescheduleResult {
  generation: bigint;
  ok: boolean;
  /**
   * Whether this attempt to reschedule the workload was skipped, because another attempt is already in
   * progress.
   */
  isContended?: boolean;
}

interface Case {
  /**
   * Time since which the workload has had no live instance. Undefined once it has one again; the entry is then kept only for its
   * exponential backoff.
   */
  lostMs: number | undefined;
  /**
   * Earliest time at which a failed node's workload may be started on another node. Two delays must have
   * passed: {@linkcode DEATH_SETTLE_MS}, and the workload's grace period (`waitMs`).
   */
  settledMs: number;
  /**
   * Time since which this node has been allowed to reschedule the workload (see {@linkcode RescheduleView.isAllowed}); undefined
   * while it is not allowed.
   */
  allowedMs: number | undefined;
  isRefused: boolean;
  /** Time at which the workload began to wait for its dependencies; absent if it has not. */
  waitingMs?: number;
  /**
   * Zero-based position of this node among the nodes that can reschedule the workload, in order of priority.
   */
  position: number;
  /**
   * Number of workloads that this workload depends on, directly or indirectly; see {@linkcode
   * RescheduleView.dependencyCount}.
   */
  dependencies: number;
  /** Earliest time of the next attempt to reschedule the workload, in milliseconds. */
  notBeforeMs: number;
  failures: number;
  /**
   * The attempt to reschedule the workload that is in progress, if any: its start time, and the generation of
   * the workload's new instance.
   */
  under?: { sinceMs: number; generation: bigint };
  /** Whether this node made the latest known attempt to reschedule the workload. */
  isOwn: boolean;
  isReported: boolean;
}

/** Time after which the backoff of a recovered workload is reset, in milliseconds. */
const FORGET_FAILURES_MS = 120_000;

export interface ReschedulerOptions {
  selfId: string;
  random: Random;
  view: RescheduleView;
}

/**
 * Decides which lost workloads this node reschedules, and when.
 *
 * For each workload, all nodes compute the same order of the nodes that may reschedule it. The first does so
 * at once. The second steps in if there is still no live instance after {@linkcode TAKEOVER_MS}, the third
 * after twice that time, and so on. These delays restart whenever other nodes make progress, because a slow
 * node has not failed.
 */
export class Rescheduler {
  readonly #options: ReschedulerOptions;
  readonly #cases = new Map<string, Case>();
  readonly #deadline = new NextDeadline(() => this.#nextMs());
  #underWay = 0;
  /**
   * When another node last made progress in rescheduling a lost workload for which this node is a fallback.
   */
  #progressMs = -Infinity;

  constructor(options: ReschedulerOptions) {
    this.#options = options;
  }

  /** Number of tracked workloads: lost ones, and live ones whose backoff has not been reset yet. */
  get size(): number {
    return this.#cases.size;
  }

  get underWay(): number {
    return this.#underWay;
  }

  /**
   * Re-evaluates whether a workload must be rescheduled, after a change of its instances or of the cluster's
   * members.
   */
  check(id: string, nowMs: number): void {
    const lost = this.#options.view.lost(id);
    const position = lost === undefined ? -1 : this.#position(lost);
    const known = this.#cases.get(id);
    if (lost === undefined || position < 0) {
      if (known === undefined) return;
      this.#deadline.changed();
      const isStandingBy = known.position > 0 && known.lostMs !== undefined && !known.isOwn;
      if (lost === undefined && isStandingBy) this.#progressMs = nowMs;
      known.lostMs = known.allowedMs = known.waitingMs = undefined;
      known.isRefused = false;
      if (known.under === undefined && known.failures === 0) this.#cases.delete(id);
      return;
    }
    this.#deadline.changed();
    const each = known ?? this.#newCase(id);
    each.lostMs ??= nowMs;
    each.position = position;
    each.settledMs = Math.max(lost.deadMs, each.lostMs) + DEATH_SETTLE_MS + (lost.waitMs ?? 0);
  }

  /** Shortens the backoff after failed rescheduling attempts, because resources may have become available. */
  nudge(nowMs: number): void {
    this.#deadline.changed();
    for (const each of this.#cases.values()) {
      if (each.failures === 0 || each.under !== undefined) continue;
      const soonMs = nowMs + RESCHEDULE_RETRY_MS * (0.5 + this.#options.random.float());
      each.notBeforeMs = Math.min(each.notBeforeMs, soonMs);
    }
  }

  /**
   * Returns the actions that are due. Each workload with the action `start` is recorded as being rescheduled until {@linkcode done}
   * is called.
   */
  due(nowMs: number): RescheduleAction[] {
    const { view } = this.#options;
    const actions: RescheduleAction[] = [];
    if (nowMs < this.nextMs()) return actions;
    this.#deadline.changed();
    for (const [id, each] of [...this.#cases].sort(byUrgency)) {
      if (each.under !== undefined) {
        if (nowMs - each.under.sinceMs < RESCHEDULE_TIMEOUT_MS) continue;
        this.done(id, { generation: each.under.generation, ok: false, nowMs });
      }
      if (each.lostMs === undefined) {
        if (nowMs - each.notBeforeMs > FORGET_FAILURES_MS) this.#cases.delete(id);
        continue;
      }
      if (this.#dueMs(each) > nowMs) continue;
      const lost = view.lost(id);
      if (lost === undefined) {
        this.check(id, nowMs);
        continue;
      }
      if (!view.isAllowed(lost)) {
        postpone(each, nowMs);
        continue;
      }
      // Postpone a workload that must wait for a dependency. It does not count towards the limit on
      // concurrent reschedules, so it blocks neither that dependency nor other applications.
      const wait = view.dependencyWait(id);
      if (wait !== undefined && nowMs - (each.waitingMs ?? nowMs) < wait.limitMs) {
        if (each.waitingMs === undefined && each.position === 0) actions.push({ kind: "wait", lost, wait });
        each.waitingMs ??= nowMs;
        postpone(each, nowMs);
        continue;
      }
      each.allowedMs ??= each.isRefused ? nowMs : each.settledMs;
      if (this.#dueMs(each) > nowMs) continue;
      if (!view.canStart(id)) {
        each.notBeforeMs = nowMs + RESCHEDULE_RETRY_MAX_MS;
        if (!each.isReported) actions.push({ kind: "cannot", lost });
        each.isReported = true;
      } else if (this.#underWay < MAX_RESCHEDULES) {
        const generation = lost.generation + 1n;
        each.under = { sinceMs: nowMs, generation };
        each.isOwn = true;
        this.#underWay++;
        actions.push({ kind: "start", lost, generation });
      }
    }
    return actions;
  }

  /** Handles the end of a rescheduling, successful or not. */
  done(id: string, result: RescheduleResult & { nowMs: number }): void {
    const each = this.#cases.get(id);
    if (each?.under?.generation !== result.generation) return;
    this.#deadline.changed();
    each.under = undefined;
    this.#underWay--;
    const { nowMs } = result;
    if (result.ok) {
      // Wait for the node that has started the workload to publish the new instance. If the instance does not
      // appear in time, the workload is rescheduled again.
      each.failures = 0;
      each.notBeforeMs = nowMs + RESCHEDULE_APPEAR_MS;
    } else if (result.isContended) {
      each.isOwn = false;
      each.notBeforeMs = nowMs + TAKEOVER_MS;
      this.#progressMs = nowMs;
    } else {
      const pauseMs = backoffMs(each.failures, {
        firstMs: RESCHEDULE_RETRY_MS,
        maxMs: RESCHEDULE_RETRY_MAX_MS,
      });
      each.notBeforeMs = nowMs + pauseMs * (0.5 + this.#options.random.float());
      each.failures++;
    }
    this.check(id, nowMs);
  }

  /** Returns the time at which {@linkcode due} must be called next. */
  nextMs(): number {
    return this.#deadline.atMs;
  }

  #nextMs(): number {
    let next = Infinity;
    const isFull = this.#underWay >= MAX_RESCHEDULES;
    for (const each of this.#cases.values()) {
      if (each.under !== undefined) next = Math.min(next, each.under.sinceMs + RESCHEDULE_TIMEOUT_MS);
      else if (each.lostMs === undefined) next = Math.min(next, each.notBeforeMs + FORGET_FAILURES_MS + 1);
      else if (!isFull) next = Math.min(next, this.#dueMs(each));
    }
    return next;
  }

  /**
   * Returns the time at which {@linkcode due} must next handle a workload whose node has failed.
   *
   * If rescheduling is not allowed yet, this is the time to check again. Otherwise, several nodes take turns
   * to reschedule the workload, and this node waits `TAKEOVER_MS` for each node that is ahead of it.
   */
  #dueMs({ settledMs, allowedMs, position, notBeforeMs }: Case): number {
    const fromMs = Math.max(settledMs, allowedMs ?? 0);
    if (allowedMs === undefined || position === 0) return Math.max(fromMs, notBeforeMs);
    const progressMs = Math.min(this.#progressMs, fromMs + MAX_STANDBY_MS);
    return Math.max(Math.max(fromMs, progressMs) + position * TAKEOVER_MS, notBeforeMs);
  }

  /** Returns this node's position among the nodes that can reschedule a workload; -1 if it is not one of them. */
  #position({ id, from }: LostWorkload): number {
    const { selfId, view } = this.#options;
    const ranking = view.ranking(id);
    const position = ranking.position(id, selfId, { most: MAX_RESCHEDULERS });
    if (position >= MAX_RESCHEDULERS) return -1;
    // If the workload was evicted by a node that ranks above this node, move this node up one position. The
    // evicting node is still live and so keeps its rank, but it will not reschedule the workload.
    return position > 0 && ranking.first(id, position).includes(from) ? position - 1 : position;
  }

  #newCase(id: string): Case {
    const each: Case = {
      lostMs: undefined,
      settledMs: Infinity,
      allowedMs: undefined,
      isRefused: false,
      position: 0,
      dependencies: this.#options.view.dependencyCount(id),
      notBeforeMs: -Infinity,
      failures: 0,
      isOwn: false,
      isReported: false,
    };
    this.#cases.set(id, each);
    return each;
  }
}

/**
 * Schedules another check of a lost workload that may not be rescheduled yet. Lower-ranked nodes step in
 * after a delay, and that delay begins only once rescheduling is allowed.
 */
function postpone(each: Case, nowMs: number): void {
  each.allowedMs = undefined;
  each.isRefused = true;
  each.notBeforeMs = nowMs + QUORUM_POLL_MS;
}

/**
 * Sorts lost workloads by urgency. Workloads with fewer failed attempts come first, so that a failing
 * workload blocks no others. Next come the workloads for which this node ranks highest, and then dependencies
 * before their dependents.
 */
function byUrgency([, a]: [string, Case], [, b]: [string, Case]): number {
  return a.failures - b.failures || a.position - b.position || a.dependencies - b.dependencies;
}

/**
 * How long to keep trying to start a workload on another node while its old node, which is still live but
 * must give it up, has not removed it. In milliseconds.
 */
export const EVACUATION_MS = 60_000;

type Reschedule = ClusterEffect & { kind: "reschedule" };

interface Evacuation {
  effect: Reschedule;
  askedMs: number;
  /** Time of the next attempt to reschedule the workload. Infinity while an attempt is in progress. */
  dueMs: number;
  failures: number;
  /**
   * Whether this rescheduling is only a fallback, in case a failover that is under way fails. It then waits
   * until the old node has removed its instance of the workload.
   */
  isStandingBy: boolean;
  /** Time at which the workload began to wait for its dependencies; absent if it has not. */
  waitingMs?: number;
}

/**
 * Reschedules the workloads of a node that has not failed, but whose mirrors must take over its volumes. The
 * spawn requests are kept in memory here, because the node removes its instances as soon as it has lost their
 * volumes.
 */
export class Evacuations {
  readonly #context: Pick<CoreContext, "nowMs" | "instances" | "tombstones" | "emit">;
  readonly #view: Pick<RescheduleView, "dependencyWait">;
  readonly #pending = new Map<string, Evacuation>();

  constructor(
    context: Pick<CoreContext, "nowMs" | "instances" | "tombstones" | "emit">,
    view: Pick<RescheduleView, "dependencyWait">,
  ) {
    this.#context = context;
    this.#view = view;
  }

  /**
   * Returns the replicas of an application that are waiting to be rescheduled from a failed node, by workload
   * id.
   */
  replicasOf(application: string): Map<string, Pick<Replica, "service">> {
    const found = new Map<string, Pick<Replica, "service">>();
    for (const [id, { effect: { request: { replica } } }] of this.#pending) {
      if (replica?.application === application) found.set(id, { service: replica.service });
    }
    return found;
  }

  /**
   * Queues the rescheduling of a workload. {@linkcode tick} retries it until it succeeds or is no longer
   * needed.
   */
  add(effect: Reschedule): void {
    const { nowMs } = this.#context;
    this.#pending.set(effect.id, {
      dueMs: nowMs,
      failures: 0,
      ...this.#pending.get(effect.id),
      effect,
      askedMs: nowMs,
      isStandingBy: false,
    });
  }

  /**
   * Remembers a failover that has just been started, so that it can be retried.
   *
   * A failover can take over the volumes and then fail to start the workload, for example because
   * `min_copies` cannot be met without the failed node. When the failed node comes back, it deletes its
   * instance of the workload. Without this record, no node would know of the workload any more.
   */
  standBy(effect: Reschedule): void {
    if (this.#pending.get(effect.id)?.isStandingBy === false) return;
    const askedMs = this.#context.nowMs;
    this.#pending.set(effect.id, { effect, askedMs, dueMs: Infinity, failures: 0, isStandingBy: true });
  }

  /** Handles the result of an attempt to evacuate a workload. Schedules a retry if the attempt has failed. */
  done(id: string, { ok }: { ok: boolean }): void {
    const each = this.#pending.get(id);
    if (ok || each === undefined) return void this.#pending.delete(id);
    each.dueMs = this.#context.nowMs +
      backoffMs(each.failures++, { firstMs: RESCHEDULE_RETRY_MS, maxMs: RESCHEDULE_RETRY_MAX_MS });
  }

  /** Requests the rescheduling attempts that are due. */
  tick(): void {
    const { nowMs, instances } = this.#context;
    for (const [id, each] of this.#pending) {
      if (each.dueMs > nowMs || this.#isFull) continue;
      each.dueMs = Infinity;
      const waits = each.isStandingBy && instances.of(id).length > 0;
      if (waits && instances.live(id).length === 0) each.askedMs = nowMs;
      if (this.#isObsolete(each)) this.#pending.delete(id);
      else if (waits) each.dueMs = nowMs + RESCHEDULE_RETRY_MS;
      else if (this.#awaitsDependency(each)) each.dueMs = nowMs + QUORUM_POLL_MS;
      else this.#context.emit(each.effect);
    }
  }

  /** A service waits for its dependencies before its takeover begins, so that it holds up no other application. */
  #awaitsDependency(each: Evacuation): boolean {
    const { nowMs } = this.#context;
    const wait = this.#view.dependencyWait(each.effect.id, each.effect.request.replica);
    if (wait === undefined || nowMs - (each.waitingMs ??= nowMs) >= wait.limitMs) return false;
    // Restart the timeout (`EVACUATION_MS`) for starting this workload on another node, so that the time
    // spent waiting for a service that it depends on does not count.
    each.askedMs = nowMs;
    return true;
  }

  nextMs(): number {
    if (this.#pending.size === 0 || this.#isFull) return Infinity;
    return Math.min(...this.#pending.values().map(({ dueMs }) => dueMs));
  }

  get #isFull(): boolean {
    return [...this.#pending.values()].filter(({ dueMs }) => dueMs === Infinity).length >= MAX_RESCHEDULES;
  }

  #isObsolete({ effect: { id, from, generation }, askedMs }: Evacuation): boolean {
    const { nowMs, instances, tombstones } = this.#context;
    const status = instances.instanceOf(id, from)?.state.status ?? "stopping";
    const isReplaced = instances.live(id).some(({ state }) => state.generation >= generation);
    return isReplaced || tombstones.has(id) || status === "stopped" ||
      nowMs - askedMs > (status === "stopping" ? RESCHEDULE_TIMEOUT_MS : EVACUATION_MS);
  }
}
