import { create } from "@bufbuild/protobuf";
import {
  JobSchema,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import type { ClusterEvents } from "../../cluster/state/cluster_events.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { runsOf } from "../../cluster/state/scheduled_runs.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import type { OnBehalf } from "../../rpc/principal.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import type { CronTimes } from "./cron_times.ts";
import { type Electors, MAX_CLOCK_AHEAD_MS } from "./electors.ts";
import {
  type Decided,
  type LastRun,
  type Schedule,
  type ScheduleRecords,
  settledUntil,
} from "./schedule_records.ts";

/** Maximum number of finished runs that are kept per schedule. Older ones are removed. */
export const MAX_ENDED_RUNS = 3;
/**
 * Delay before this node asks the other nodes again whether it may start a scheduled run, after one of them
 * has objected, in milliseconds.
 */
const RETRY_MS = 5_000;
/**
 * Maximum interval between two checks for due runs, in milliseconds. It limits how late a run can start after a change of the
 * system clock.
 */
const MAX_SLEEP_MS = 10_000;
/**
 * If a clock was ahead, for example after a boot, a record may claim that future runs of a schedule were
 * already handled. This is how long to wait before discarding such a record, in milliseconds. Discarding it
 * at once could repeat runs, because this node's own clock might be the wrong one.
 */
export const CLOCK_WAIT_MS = 300_000;
/**
 * Maximum age of a schedule's missed run that is reported as an event, in milliseconds. Without this limit, a
 * node that joins the cluster would report all old runs, because it receives their records.
 */
const RECENT_MS = 600_000;
/**
 * How long the records of a schedule that no longer exists are kept, in milliseconds. Records arrive in any order,
 * so a new schedule can reach this node after its first run.
 */
export const LEFTOVER_MS = 600_000;

export interface SchedulerOptions {
  nodeId: string;
  nodeName: string;
  schedules: ScheduleRecords;
  electors: Pick<Electors, "rank" | "obstacle" | "objection">;
  recordSync: Pick<RecordSync, "isBehind">;
  core: Pick<ClusterCore, "list" | "unreachable">;
  /** Starts the workload of a scheduled run on one of the nodes. */
  spawn(request: VmSpawnRequest, options: OnBehalf & { signal: AbortSignal }): Promise<unknown>;
  /** Starts a run of a scheduled service on one of the nodes. */
  runService(
    schedule: Schedule,
    options: OnBehalf & { dueMs: number; signal: AbortSignal },
  ): Promise<unknown>;
  /** Removes the workload of a scheduled run that has finished. */
  stop(id: string): Promise<unknown>;
  events: Pick<ClusterEvents, "emit">;
  /** Returns the current time, in milliseconds since the epoch. */
  scheduleClock: () => number;
  signal: AbortSignal;
  log: Log;
}

/**
 * Starts the runs of schedules with at-most-once semantics: the decision is stored before the run is started, so that no node
 * starts the run again after a failure. A run is skipped if the previous one is still in progress.
 */
export class Scheduler implements Disposable {
  readonly #options: SchedulerOptions;
  /** This node's work in progress on starting or skipping a run, by schedule id. */
  readonly #busy = new Map<string, Promise<void>>();
  /**
   * Time at which this node asks again for the votes to start a run, after a voter has objected. By schedule
   * id.
   */
  readonly #retryMs = new Map<string, number>();
  /** Due time of the last run for which {@linkcode #blocked} has emitted an event, by schedule id. */
  readonly #blockedMs = new Map<string, number>();
  /**
   * When this node first noticed that a schedule's last run is recorded with a time in the future, by
   * schedule id.
   */
  readonly #aheadMs = new Map<string, number>();
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(options: SchedulerOptions) {
    this.#options = options;
    options.schedules.listen({
      changed: () => this.#arm(0),
      settled: (id, run) => this.#report(id, run),
    });
    this.#arm(0);
  }

  /**
   * Starts the scheduled jobs that are due. Resolves once this node has started all those for which it is
   * responsible.
   */
  async check(): Promise<void> {
    const { schedules, recordSync, signal } = this.#options;
    if (signal.aborted) return;
    const all = schedules.all().filter(({ isStopped }) => !isStopped);
    const leftovers = recordSync.isBehind ? [] : schedules.leftovers();
    for (const leftover of leftovers) this.#forget(leftover);
    for (const map of [this.#retryMs, this.#blockedMs, this.#aheadMs]) {
      for (const id of map.keys()) if (!all.some((schedule) => schedule.id === id)) map.delete(id);
    }
    const waits = recordSync.isBehind ? [] : all.map((schedule) => this.#decide(schedule));
    if (all.length + leftovers.length > 0 || recordSync.isBehind) this.#arm(Math.min(MAX_SLEEP_MS, ...waits));
    await Promise.all(this.#busy.values());
  }

  [Symbol.dispose](): void {
    clearTimeout(this.#timer);
  }

  /** Removes the records and the ended runs of a schedule that no longer exists, such as that of a removed service. */
  #forget({ id, atMs }: { id: string; atMs: number }): void {
    const { schedules, electors, scheduleClock, stop } = this.#options;
    if (this.#busy.has(id) || scheduleClock() < atMs + LEFTOVER_MS || electors.rank(id) > 0) return;
    const runs = this.#runs(id);
    if (runs.some(({ workload }) => !hasEnded(workload))) return;
    this.#begin(id, async () => {
      for (const { workload } of runs) await stop(workload.id);
      await schedules.remove(id);
    });
  }

  #arm(delayMs: number): void {
    clearTimeout(this.#timer);
    if (this.#options.signal.aborted) return;
    this.#timer = setTimeout(() => {
      this.check().catch(onFailure(this.#options.log).error("cannot check schedules"));
    }, delayMs);
  }

  /**
   * Starts the due run of a schedule in the background, or records it as missed. Returns the time until the
   * next check, in milliseconds.
   */
  #decide(schedule: Schedule): number {
    const { schedules, electors, scheduleClock } = this.#options;
    const { id, times } = schedule;
    const nowMs = scheduleClock();
    const waitMs = (this.#retryMs.get(id) ?? 0) - nowMs;
    if (this.#busy.has(id)) return MAX_SLEEP_MS;
    if (waitMs > 0 && waitMs <= RETRY_MS) return waitMs;
    const last = schedules.lastRun(id);
    const { obstacle } = electors;
    if (last !== undefined && this.#isLost(last) && obstacle === undefined && electors.rank(id) === 0) {
      return this.#begin(id, () => this.#settleLost(id, last));
    }
    const settledMs = settledUntil(schedule, { last, nowMs });
    if (settledMs > nowMs + MAX_CLOCK_AHEAD_MS) {
      const sinceMs = Math.min(nowMs, this.#aheadMs.get(id) ?? nowMs);
      this.#aheadMs.set(id, sinceMs);
      const isDue = nowMs >= sinceMs + CLOCK_WAIT_MS && obstacle === undefined && electors.rank(id) === 0;
      return isDue ? this.#begin(id, () => this.#revoke(id, last)) : MAX_SLEEP_MS;
    }
    this.#aheadMs.delete(id);
    const decision = decideRun(times, { settledMs, nowMs, rank: () => electors.rank(id) });
    if (decision.kind === "wait") return Math.max(0, decision.untilMs - nowMs);
    if (obstacle !== undefined) {
      this.#blocked(schedule, { dueMs: decision.dueMs, obstacle });
      return RETRY_MS;
    }
    const { dueMs } = decision;
    const run = decision.kind === "start"
      ? { dueMs, settledMs: dueMs, problem: "" }
      : { dueMs, settledMs: decision.untilMs, problem: "no node could start it in time" };
    return this.#begin(id, () => this.#settle(schedule, run));
  }

  /**
   * Starts `work`, which handles one due run of a cron schedule, in the background. Returns the time until
   * the schedule should be checked again, in milliseconds.
   */
  #begin(id: string, work: () => Promise<void>): number {
    const { signal, log } = this.#options;
    const done = work().catch((error) => {
      if (!signal.aborted) {
        log.error("cannot agree with the other nodes on who starts a scheduled run", {
          id,
          reason: reasonOf(error),
        });
      }
    });
    this.#busy.set(id, done.finally(() => this.#busy.delete(id)));
    return RETRY_MS;
  }

  /**
   * Stores the decision about a scheduled run, if a majority of the nodes agrees. Then starts the run, unless
   * it was missed or would overlap with the previous run.
   */
  async #settle(schedule: Schedule, run: Decided): Promise<void> {
    const { schedules, electors, scheduleClock, log } = this.#options;
    const { id } = schedule;
    const objection = await electors.objection(id, run.settledMs);
    if (objection !== undefined) {
      log.debug("this node does not start a scheduled run", { id, dueMs: run.dueMs, objection });
      this.#retryMs.set(id, scheduleClock() + RETRY_MS);
      return;
    }
    const last = schedules.lastRun(id);
    // Another node may already have handled this run. After a cluster outage, all nodes notice the same
    // missed run at once.
    if (last !== undefined && last.settledMs >= run.dueMs) return;
    const problem = run.problem || schedule.obstacle || this.#overlap(id);
    const missed = (last?.missed ?? 0) + (run.problem === "" ? 0 : 1);
    await schedules.settle(id, { ...run, problem, missed, isStarting: problem === "" });
    if (problem === "") await this.#start(schedule, run);
  }

  /**
   * Repairs a cron schedule whose last run or creation is dated in the future, by marking it as processed up
   * to now. Does so only if a majority of the nodes agrees with this node's clock.
   */
  async #revoke(id: string, last: LastRun | undefined): Promise<void> {
    const { schedules, electors, scheduleClock } = this.#options;
    this.#aheadMs.delete(id);
    const nowMs = scheduleClock();
    if (await electors.objection(id, nowMs) !== undefined) return;
    const dueMs = last?.problem === "" ? last.dueMs : 0;
    await schedules.settle(id, { dueMs, settledMs: nowMs, problem: "", missed: 0, isStarting: false });
  }

  /** Returns why a new run of a scheduled job would overlap with its previous run, or "" if it would not. */
  #overlap(id: string): string {
    const previous = this.#runs(id).find(({ isLive, workload }) => isLive && !hasEnded(workload));
    if (previous !== undefined) return `run ${previous.workload.id} has not finished`;
    const last = this.#options.schedules.lastRun(id);
    return last?.isStarting && !this.#isLost(last) ? "the previous run is still being started" : "";
  }

  /**
   * Reports whether the start of a scheduled job's run was interrupted, because the agent that was starting
   * it has failed or restarted.
   */
  #isLost({ isStarting, nodeId }: LastRun): boolean {
    const { core, nodeId: selfId } = this.#options;
    // A start was interrupted if the starting node is unreachable, or if it is this node. In the second case,
    // an earlier agent process must have begun the start and then died, because the current process handles
    // one run of a schedule at a time and is not starting one now.
    return isStarting && (nodeId === selfId || core.unreachable([nodeId]).length > 0);
  }

  async #settleLost(id: string, last: LastRun): Promise<void> {
    const isKnown = this.#runs(id).some(({ workload }) => {
      return Number(workload.sourceRequest?.job?.dueMs) === last.dueMs;
    });
    const problem = isKnown ? "" : "a node failed while it started the run";
    const missed = isKnown ? 0 : last.missed + 1;
    await this.#options.schedules.settle(id, { ...last, problem, missed, isStarting: false });
  }

  async #start(schedule: Schedule, run: Decided): Promise<void> {
    const { schedules, spawn, runService, stop, signal, log } = this.#options;
    const { id, createdBy } = schedule;
    log.info("starting a scheduled run", { id, due: new Date(run.dueMs).toISOString() });
    let problem = "";
    try {
      const call = { by: createdBy || undefined, signal };
      if (schedule.owner === undefined) await spawn(runRequest(schedule, run.dueMs), call);
      else await runService(schedule, { ...call, dueMs: run.dueMs });
    } catch (error) {
      signal.throwIfAborted();
      problem = reasonOf(error);
    }
    const current = schedules.all().find((each) => each.id === id);
    if (current === undefined || current.isStopped) {
      // The schedule was removed or stopped during the start, too early for that command to find this run.
      for (const { workload } of this.#runs(id)) await stop(workload.id);
      if (current === undefined) return;
    }
    const last = schedules.lastRun(id);
    // Store the result only if no other node has handled a later run in the meantime.
    if (last?.settledMs === run.settledMs) {
      const missed = problem === "" ? 0 : last.missed + 1;
      await schedules.settle(id, { ...run, problem, missed, isStarting: false });
    }
    const ended = this.#runs(id).filter(({ workload }) => hasEnded(workload));
    // Remove the ended runs whose due time is in the future first. They were started while a clock was ahead,
    // and would otherwise always count as the newest runs.
    const isMisdated = ({ workload }: ListedInstance) =>
      Number(workload.sourceRequest!.job!.dueMs) > (last ?? run).settledMs;
    ended.sort((a, b) => Number(isMisdated(b)) - Number(isMisdated(a)));
    for (const { workload } of ended.slice(0, -MAX_ENDED_RUNS)) await stop(workload.id);
  }

  /** Returns the runs of a schedule that have not been removed, oldest first. */
  #runs(scheduleId: string): ListedInstance[] {
    return runsOf(scheduleId, this.#options.core);
  }

  /**
   * Emits an event if this node cannot start a scheduled run because it lacks a quorum, at most once per run.
   * In a partition, the other side may still start the run.
   */
  #blocked({ id, request }: Schedule, { dueMs, obstacle }: { dueMs: number; obstacle: string }): void {
    if (this.#blockedMs.get(id) === dueMs) return;
    this.#blockedMs.set(id, dueMs);
    this.#note(`Cannot start the run of schedule "${request.name || id}" here`, { dueMs, reason: obstacle });
  }

  #report(id: string, { dueMs, settledMs, problem }: LastRun): void {
    const { schedules, scheduleClock } = this.#options;
    if (problem === "" || scheduleClock() - settledMs > RECENT_MS) return;
    const { request, owner } = schedules.all().find((each) => each.id === id) ?? {};
    const subject = owner?.application;
    this.#note(`Schedule "${request?.name || id}" missed a run`, { dueMs, reason: problem, subject });
  }

  #note(text: string, { dueMs, reason, subject }: { dueMs: number; reason: string; subject?: string }): void {
    const { events, nodeName, log } = this.#options;
    const due = new Date(dueMs).toISOString();
    log.warn("a scheduled run was not started", { due, reason });
    events.emit(
      nodeName,
      { case: "note", value: `${text}, due at ${due}` },
      { privateReason: reason, subject, isShared: true },
    );
  }
}

/** Returns the spawn request of a schedule's run. Each run has its own id and name. */
export function runRequest(
  { id, request, sharedWrites }: Pick<Schedule, "id" | "request" | "sharedWrites">,
  dueMs: number,
): VmSpawnRequest {
  const written = requestedVolumes({ mounts: request.mounts.filter(({ readOnly }) => !readOnly) });
  const borrowedVolumes = requestedVolumes(request)
    .filter((name) => !written.includes(name) || sharedWrites.includes(name));
  const minute = new Date(dueMs).toISOString().replace(/[^0-9]/g, "").slice(0, 12);
  return create(VmSpawnRequestSchema, {
    ...request,
    name: request.name && `${request.name}-${minute}`,
    // Idempotency key: all nodes derive the same workload id from it.
    requestId: `schedule/${id}/${dueMs}`,
    job: create(JobSchema, { scheduleId: id, dueMs: BigInt(dueMs), borrowedVolumes }),
  });
}

/**
 * Maximum delay between the due time and the start of a scheduled run, in milliseconds. After that, the run counts as missed.
 * Equals the minimum interval between the runs of a schedule.
 */
export const START_WINDOW_MS = 60_000;
/** Time after which the next node in the ranking takes over a due run that has not been started, in milliseconds. */
export const TAKEOVER_MS = 10_000;

/** Decision of a node about the next run of a schedule: start it, record it as missed, or check again at `untilMs`. */
export type Decision =
  | { kind: "start"; dueMs: number }
  /** Record as missed all runs of the schedule that were due from `dueMs` to `untilMs`. */
  | { kind: "miss"; dueMs: number; untilMs: number }
  | { kind: "wait"; untilMs: number };

/**
 * Decides what this node does about a schedule's first run that is due after `settledMs`: start it, record it
 * as missed, or wait. `rank` returns this node's position in the order in which nodes take over the schedule,
 * from 0. It is called only if a run is due. All times are in milliseconds since the epoch.
 */
export function decideRun(
  times: Pick<CronTimes, "next">,
  { settledMs, nowMs, rank }: { settledMs: number; nowMs: number; rank: () => number },
): Decision {
  const dueMs = times.next(settledMs);
  if (dueMs === undefined) return { kind: "wait", untilMs: Infinity };
  if (dueMs > nowMs) return { kind: "wait", untilMs: dueMs };
  const untilMs = nowMs - START_WINDOW_MS;
  const isMissed = dueMs <= untilMs;
  const actMs = dueMs + (isMissed ? START_WINDOW_MS : 0) + rank() * TAKEOVER_MS;
  if (nowMs < actMs) return { kind: "wait", untilMs: actMs };
  return isMissed ? { kind: "miss", dueMs, untilMs } : { kind: "start", dueMs };
}
