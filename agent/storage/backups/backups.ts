import { isOneOf } from "../../../runtime/lib/one_of.ts";
import type { BackupTask } from "../../../proto/gen/hypercore/v1/joint_pb.ts";
import { AbortScope, sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { backoffMs } from "../../../runtime/lib/backoff.ts";
import { nodesOf } from "../../../runtime/lib/error_tags.ts";
import { bareReason, cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { KeyedLock } from "../../../runtime/lib/locks.ts";
import { onFailure } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { EnrolledNodes } from "../../cluster/members/enrolled_nodes.ts";
import { type BackupPlan, DEFAULT_BACKUPS, MAX_KEPT_BACKUPS } from "../../spec/backup_plan.ts";
import { volumeNames } from "../../spec/mounts.ts";
import { isReplaced } from "../volumes/core/epochs.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";
import type { NodeVolume, WorkloadManager } from "../../workloads/manager.ts";
import type { Workload, WorkloadBackup } from "../../workloads/workload.ts";
import type { BackupPlace, BackupRecords } from "./backup_records.ts";
import { BackupRuns, type BackupRunsOptions, type CompletedBackup } from "./backup_run.ts";
import { earlierOverrun, PauseTooLong } from "./directory_backup.ts";
import { type Connect, type Participant, type Report, runInLockstep } from "./lockstep.ts";
import { BACKUP_RETRY_MS, FIRST_BACKUP_MS, MAX_BACKUP_WAIT_MS, MAX_CONCURRENT_BACKUPS } from "./limits.ts";
import { commonTimes } from "./catalog.ts";
import type { VolumeRepositories } from "./volume_repositories.ts";

/** How often to check which backups are due, in milliseconds. */
const POLL_MS = 5_000;
/** Maximum time for which a periodic backup waits for its volumes to be mounted, in milliseconds. */
const MOUNT_WAIT_MS = 120_000;

/** A volume that is to be backed up. */
export interface PlannedVolume {
  name: string;
  /** Id of the volume's primary node. */
  nodeId: string;
  /** The schedule of the volume's periodic backups. Absent if it has none. */
  plan?: BackupPlan;
}

/** Volumes that are backed up together, as one restore point. */
export interface BackupScope {
  volumes: readonly PlannedVolume[];
  /** Whether `volumes` contains all volumes of the application or workload. */
  isWhole: boolean;
}

export interface BackupsOptions extends BackupRunsOptions, LostPlacesOptions {
  manager: BackupRunsOptions["manager"] & Pick<WorkloadManager, "list" | "find" | "backedUp">;
  repositories: VolumeRepositories;
  backupRecords: Pick<BackupRecords, "key" | "places" | "hasOffsiteTarget">;
  core: Pick<ClusterCore, "nodes" | "headcount">;
  /**
   * Returns two sets of volumes to back up together. `group` has the volumes of the workload and of the
   * workloads that must run on the same node. `joint` adds the application's other volumes that are backed up
   * at the same time.
   */
  scopesOf: (workload: Workload) => { group: BackupScope; joint: BackupScope };
  connect: Connect;
}

type ScheduledWorkload = Scheduled & { workload: Workload };

/**
 * Coordinates the backups of this node's workloads, both periodic and requested ones. Also takes part in
 * backups that other nodes coordinate.
 */
export class Backups implements AsyncDisposable {
  readonly counters = { completed: 0, failed: 0 };
  readonly #options: BackupsOptions;
  readonly #runs: BackupRuns;
  readonly #lostPlaces: LostPlaces;
  readonly #schedule = new BackupSchedule();
  readonly #running = new Set<Promise<void>>();
  readonly #lock = new KeyedLock();
  /** This node's running backup tasks, which hold or are waiting for the locks of the volumes in `names`. */
  readonly #parts = new Set<{ names: readonly string[]; canceled: AbortController }>();
  /**
   * Names of the volumes that need a backup at once, because their newest one predates a restore, is damaged,
   * or may have been lost with its node.
   */
  readonly #urgent = new Set<string>();
  readonly #closing = new AbortController();
  #polling: Promise<void> = Promise.resolve();

  constructor(options: BackupsOptions) {
    const { nodeId, core, enrolled, backupRecords, volumeRecords } = this.#options = options;
    this.#runs = new BackupRuns(options);
    this.#lostPlaces = new LostPlaces({ nodeId, core, enrolled, backupRecords, volumeRecords });
  }

  /**
   * Whether the cluster is a single machine with an offsite target. Periodic backups to nodes are then paused
   * until a second member can store them.
   */
  get isOnlyOffsite(): boolean {
    return this.#options.backupRecords.hasOffsiteTarget && this.#options.core.headcount.known === 1;
  }

  /** Starts the periodic backups. */
  start(): void {
    this.#polling = this.#poll();
  }

  /**
   * The longest time since the latest backup among all active workloads with periodic backups, in seconds.
   * Zero if there are no such workloads. For a workload without a backup, the time since its creation counts.
   */
  get oldestAgeSeconds(): number {
    const ages = this.#scheduled().map(({ workload: { backup, record } }) => {
      return this.#options.nowMs() - (backup?.atMs ?? record.createdAtMs);
    });
    return Math.max(0, ...ages) / 1000;
  }

  /**
   * Backs up a volume of this node now. If its workload has periodic backups, all volumes of the workload's group are backed up. Throws
   * `not-found` if this node has no data of the volume.
   */
  async backUp(name: string, signal: AbortSignal): Promise<CompletedBackup> {
    const { nodeId, manager, scopesOf } = this.#options;
    const workload = manager.usersOf(name).find(({ spec }) => spec.backup !== undefined);
    if (workload === undefined) {
      return await this.lead({ volumes: [{ name, nodeId }], isWhole: false }, { signal });
    }
    const { group } = scopesOf(workload);
    return await this.lead(group, { signal }).catch((error) => {
      if (!signal.aborted) manager.backedUp(workload.id, failureOf(error, group.volumes));
      throw error;
    });
  }

  /**
   * Coordinates a backup of volumes on any nodes, as one restore point. `onLocked` is called once no other
   * backup of these volumes is running, and can throw to cancel this backup. A backup counts as manual unless
   * `isPeriodic` is set. Throws the first error that a node reports.
   */
  async lead(
    scope: BackupScope,
    { onLocked, isPeriodic = false, ...options }: {
      onLocked?: () => void;
      isPeriodic?: boolean;
      signal: AbortSignal;
    },
  ): Promise<CompletedBackup> {
    const { connect } = this.#options;
    using both = new AbortScope([options.signal, this.#closing.signal]);
    const { signal } = both;
    try {
      const onRound = (round: number) => round === 1 && onLocked?.();
      const reports = await runInLockstep(tasksOf(scope, { isManual: !isPeriodic }), {
        connect,
        onRound,
        signal,
      });
      this.counters.completed++;
      const nodes = [...new Set(reports.flatMap(({ nodes }) => nodes))];
      const warnings = reports.flatMap(({ problems }) => problems);
      return { atMs: Number(reports[0].atMs), clockMs: Number(reports[0].clockMs), nodes, warnings };
    } catch (error) {
      if (!signal.aborted && !(error instanceof Superseded)) this.counters.failed++;
      throw error;
    }
  }

  /** Performs this node's part of a backup that any node coordinates. */
  async takePart(task: BackupTask, participant: Participant): Promise<Report> {
    const { manager } = this.#options;
    const names = Object.keys(task.copies);
    const part = { names, canceled: new AbortController() };
    using scope = new AbortScope([participant.signal, part.canceled.signal, this.#closing.signal]);
    const { signal } = scope;
    const barrier = (report?: Report) => untilAborted(participant.barrier(report), signal);
    this.#parts.add(part);
    return await this.#withLocks(names, {
      signal,
      work: async () => {
        const { atMs, clockMs, nodes, warnings } = await this.#runs.run(task, { barrier, signal });
        for (const name of names) this.#urgent.delete(name);
        for (
          const { id, spec: { backup, mounts } } of new Set(names.flatMap((name) => manager.usersOf(name)))
        ) {
          if (backup === undefined || !volumeNames(mounts).every((name) => names.includes(name))) continue;
          manager.backedUp(id, { atMs: clockMs, problem: "" });
          this.#schedule.included({ id, everyMs: backup.everySeconds * 1000 }, clockMs);
        }
        return { atMs: BigInt(atMs), clockMs: BigInt(clockMs), nodes, problems: warnings };
      },
    }).catch((error) => {
      part.canceled.signal.throwIfAborted();
      if (error instanceof PauseTooLong) {
        // Show this backup failure in the status of the volume's workloads, even if a user started the
        // backup, because their periodic backups will fail in the same way.
        const failure = failureOf(error, [{ name: error.volume }]);
        for (const { id } of manager.usersOf(error.volume)) manager.backedUp(id, failure);
      }
      throw error;
    }).finally(() => this.#parts.delete(part));
  }

  /**
   * Runs `work` while no backup of these volumes is running. A backup can take hours, so running ones are
   * canceled after {@linkcode MAX_BACKUP_WAIT_MS}.
   */
  async whileLocked<T>(
    names: readonly string[],
    { work, signal }: { work: () => Promise<T>; signal: AbortSignal },
  ): Promise<T> {
    using canceling = repeat(() => this.#cancel(names), { pauseMs: MAX_BACKUP_WAIT_MS });
    const locked = () => {
      canceling[Symbol.dispose]();
      return work();
    };
    return await this.#withLocks(names, { work: locked, signal });
  }

  /**
   * Runs `work` while no backup of a volume is running. Waits for running backups instead of canceling them.
   * Like a backup, `work` can be canceled by {@linkcode whileLocked}.
   */
  async betweenBackups<T>(
    name: string,
    { work, ...options }: { work: (signal: AbortSignal) => Promise<T>; signal: AbortSignal },
  ): Promise<T> {
    const part = { names: [name], canceled: new AbortController() };
    using scope = new AbortScope([options.signal, part.canceled.signal]);
    const { signal } = scope;
    this.#parts.add(part);
    return await this.#withLocks(part.names, { work: () => work(signal), signal }).catch((error) => {
      signal.throwIfAborted();
      throw error;
    }).finally(() => this.#parts.delete(part));
  }

  #cancel(needed: readonly string[]): void {
    for (const { names, canceled } of this.#parts) {
      const name = names.find((each) => needed.includes(each));
      if (name === undefined) continue;
      const reason = "a restore or the removal of a node has interrupted the backup; repeat it afterwards";
      canceled.abort(cannot(`back up volume "${name}"`, "conflict", reason));
    }
  }

  /**
   * Runs `work` under the locks of these volumes. Concurrent backups of a volume would delete each other's
   * files in the repository.
   */
  #withLocks<T>(
    names: readonly string[],
    { work, signal }: { work: () => Promise<T>; signal: AbortSignal },
  ): Promise<T> {
    // Always take the locks in the same order, to prevent deadlocks.
    return names.toSorted().reduce((inner, name) => () => this.#lock.run(name, inner, { signal }), work)();
  }

  /**
   * Schedules an immediate backup of volumes that were just restored. If their node is lost before that
   * backup is done, the command `node lost` can only restore the same old restore point again.
   */
  restored(names: readonly string[]): void {
    this.expedite(names);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort(cannot("go on with the backup", "canceled", "the agent is stopping"));
    await this.#polling;
    await Promise.all(this.#running);
    await this.#lock.idle();
  }

  /** Makes the periodic backups of these volumes due now. */
  expedite(names: readonly string[]): void {
    for (const name of names) {
      this.#urgent.add(name);
      for (const { id } of this.#options.manager.usersOf(name)) this.#schedule.forget(id);
    }
  }

  async #poll(): Promise<void> {
    const { signal } = this.#closing;
    await this.#cleanCache();
    const { nowMs, log } = this.#options;
    const onError = onFailure(log).warn("cannot determine which backups are due");
    await repeat(async () => {
      this.expedite(this.#lostPlaces.take());
      const all = this.#scheduled();
      for (const each of all) if (!this.#schedule.has(each.id)) await this.#learn(each);
      for (const each of this.#schedule.due(all, nowMs())) {
        const work = this.#backUpDue(each).finally(() => this.#running.delete(work));
        this.#running.add(work);
      }
    }, { everyMs: POLL_MS, startsNow: true, onError, signal }).ended;
  }

  /** Removes restic's caches for volumes that are not on this node any more. */
  async #cleanCache(): Promise<void> {
    const { manager, backupRecords, restic, log } = this.#options;
    try {
      const volumes = await manager.volumes();
      await restic.cleanCache(
        new Set(volumes.flatMap(({ id }) => backupRecords.key(id)?.repository ?? [])),
      );
    } catch (error) {
      log.warn("cannot clean the cache of backups", { reason: reasonOf(error) });
    }
  }

  #urgentOf({ spec }: Workload): string[] {
    return volumeNames(spec.mounts).filter((name) => this.#urgent.has(name));
  }

  #scheduled(): ScheduledWorkload[] {
    if (this.isOnlyOffsite) return [];
    return this.#options.manager.list().flatMap((workload) => {
      const { id, spec: { backup: plan, mounts, replica }, record, phase } = workload;
      if (plan === undefined || record.outcome !== undefined || volumeNames(mounts).length === 0) return [];
      if (!isOneOf(phase, ["running", "sleeping", "stopped"])) return [];
      // Skip a workload whose move has not finished. This node is not the volumes' primary yet, and would
      // find no earlier backups.
      if (record.takenFrom !== undefined) return [];
      return [{ id, application: replica?.application, everyMs: plan.everySeconds * 1000, workload }];
    });
  }

  /**
   * Adds a workload to the backup schedule. The due time is based on the newest existing restore point of its
   * volumes, even if another node or an earlier run of the agent made it.
   *
   * A backup is due at once if a volume was restored, if a node with its backups was lost, or if the volume
   * has moved to a node that stores its backups.
   */
  async #learn(scheduled: ScheduledWorkload): Promise<void> {
    const { nodeId, repositories, volumeRecords, manager, scopesOf, nowMs, log } = this.#options;
    const { id, workload } = scheduled;
    let newestMs: number | undefined;
    let isUrgent = false;
    let overrun: PauseTooLong | undefined;
    try {
      const held = await manager.volumes();
      const times: number[][] = [];
      for (const { name } of scopesOf(workload).group.volumes) {
        const volume = held.find((each) => each.name === name);
        if (volume?.path !== undefined && !volume.isMirrored) {
          overrun ??= await earlierOverrun(name, volume.path);
        }
        const catalogs = volume === undefined
          ? []
          : await repositories.catalogs(volume.id, this.#closing.signal);
        const remote = catalogs.filter(({ place }) => place.nodeId !== nodeId);
        isUrgent ||= remote.length < catalogs.length || this.#urgent.has(name);
        const own = remote.flatMap(({ catalog }) => catalog.backups.map(({ atMs }) => Number(atMs)));
        const register = volume && volumeRecords.get(volume.id);
        isUrgent ||= register !== undefined && isReplaced(register, Math.max(...own));
        times.push(own);
      }
      newestMs = commonTimes(times).at(-1);
    } catch (error) {
      log.debug("cannot find earlier backups", { id, reason: reasonOf(error) });
    }
    // Do nothing if a backup has finished in the meantime, because it has already scheduled the next one.
    if (this.#schedule.has(id)) return;
    isUrgent ||= this.#urgentOf(workload).length > 0;
    this.#schedule.start(scheduled, { newestMs, isUrgent, nowMs: nowMs() });
    const failure = failureOf(overrun ?? "", overrun ? [{ name: overrun.volume }] : []);
    manager.backedUp(id, { atMs: newestMs && Math.min(newestMs, nowMs()), ...failure });
  }

  async #backUpDue(scheduled: ScheduledWorkload): Promise<void> {
    const { manager, nowMs, log } = this.#options;
    const { id, workload } = scheduled;
    const beganMs = nowMs();
    let ok = true;
    try {
      await this.#awaitMounts(workload);
      await this.#backUpWithOthers(workload);
    } catch (error) {
      ok = error instanceof Superseded;
      // Do not report the failure if the workload is leaving. After a move, its new node backs it up.
      if (!ok && !this.#closing.signal.aborted && workload.phase !== "stopping") {
        log.warn("cannot back up a workload", { id, reason: reasonOf(error) });
        manager.backedUp(id, failureOf(error, this.#options.scopesOf(workload).group.volumes));
      }
    }
    this.#schedule.done(scheduled, { ok, beganMs, nowMs: nowMs() });
    // If a restore or a node's revocation during this backup calls for another one, clear the workload's
    // schedule so that it is backed up again soon.
    if (ok && this.#urgentOf(workload).length > 0) this.#schedule.forget(id);
  }

  /**
   * Waits up to {@linkcode MOUNT_WAIT_MS} until this node has mounted the mirrored volumes that are backed up with a workload. After a
   * failover, the first service of an application can run before the volumes of the others are mounted.
   */
  async #awaitMounts(workload: Workload): Promise<void> {
    const { manager, scopesOf } = this.#options;
    for (let waitedMs = 0; waitedMs < MOUNT_WAIT_MS; waitedMs += POLL_MS) {
      const names = new Set(scopesOf(workload).joint.volumes.map(({ name }) => name));
      const isAwaited = ({ name, path, mirror }: NodeVolume) =>
        names.has(name) && path === undefined && mirror !== undefined;
      if (!(await manager.volumes()).some(isAwaited)) return;
      await sleep(POLL_MS, this.#closing.signal);
    }
  }

  /**
   * Backs up a workload together with the rest of its application. If that fails, backs up only the volumes
   * of the workload and of the workloads that must run on the same node, and then throws the original error.
   */
  async #backUpWithOthers(workload: Workload): Promise<void> {
    const { signal } = this.#closing;
    const { group, joint } = this.#options.scopesOf(workload);
    const before = workload.backup?.atMs;
    const onLocked = () => {
      if (workload.backup?.atMs !== before) throw new Superseded();
    };
    try {
      await this.lead(joint, { onLocked, isPeriodic: true, signal });
    } catch (error) {
      if (error instanceof Superseded || signal.aborted || joint.volumes.length === group.volumes.length) {
        throw error;
      }
      await this.lead(group, { onLocked, isPeriodic: true, signal });
      const message = `Its volumes were backed up without the others of its application: ${reasonOf(error)}`;
      throw new RuntimeError("failed", message, { cause: error });
    }
  }
}

/**
 * Thrown to skip a periodic backup, because a backup started by another workload or an operator has just
 * included its volumes.
 */
class Superseded extends Error {}

/** Returns the status of a workload's backups after an error. Its reason stands alone if one of `volumes` has failed. */
function failureOf(error: unknown, volumes: readonly { name: string }[]): WorkloadBackup {
  const problem = reasonOf(error);
  const lengths = volumes.map(({ name }) => bareReason(error, `back up volume "${name}"`).length);
  return {
    problem,
    reasonOffset: problem.length - Math.min(problem.length, ...lengths),
    nodes: nodesOf(error),
  };
}

/** A workload with periodic backups. */
export interface Scheduled {
  id: string;
  application?: string;
  everyMs: number;
}

/** Decides when workloads are backed up. All times are in milliseconds since the epoch. */
export class BackupSchedule {
  /** The application of each workload whose backup is running, by workload id. */
  readonly #running = new Map<string, string | undefined>();
  readonly #next = new Map<string, { atMs: number; failures: number }>();

  /**
   * Returns the workloads whose backups are due, the most overdue first. Their backups count as running until {@linkcode done} is
   * called; at most {@linkcode MAX_CONCURRENT_BACKUPS} run at the same time. Workloads that are missing in `workloads` are removed
   * from the schedule.
   */
  due<W extends Scheduled>(workloads: readonly W[], nowMs: number): W[] {
    const known = new Set(workloads.map(({ id }) => id));
    for (const id of this.#next.keys()) if (!known.has(id)) this.#next.delete(id);
    const atMs = ({ id, everyMs }: W) => {
      const next = this.#next.get(id);
      if (next === undefined || this.#running.has(id)) return Infinity;
      // A due time more than one interval ahead means that the clock was set back, so back up now.
      return next.atMs > nowMs + everyMs ? nowMs : next.atMs;
    };
    const due: W[] = [];
    for (const each of workloads.filter((each) => atMs(each) <= nowMs).sort((a, b) => atMs(a) - atMs(b))) {
      if (this.#running.size >= MAX_CONCURRENT_BACKUPS) break;
      // Run one backup per application at a time. A second would only wait for the same volumes, perhaps for
      // hours, and block other applications.
      if (each.application !== undefined && [...this.#running.values()].includes(each.application)) continue;
      this.#running.set(each.id, each.application);
      due.push(each);
    }
    return due;
  }

  has(id: string): boolean {
    return this.#next.has(id);
  }

  /**
   * Adds a workload to the schedule. `newestMs` is the time of its newest backup, if it has one. With
   * `isUrgent`, the next backup is due now.
   */
  start(
    { id, everyMs }: Scheduled,
    { newestMs, isUrgent, nowMs }: { newestMs?: number; isUrgent?: boolean; nowMs: number },
  ): void {
    const atMs = Math.max(nowMs, newestMs === undefined ? nowMs + FIRST_BACKUP_MS : newestMs + everyMs);
    this.#next.set(id, { atMs: isUrgent ? nowMs : atMs, failures: 0 });
  }

  /** Removes a workload from the backup schedule, so that the next poll adds it again with a new due time. */
  forget(id: string): void {
    this.#next.delete(id);
  }

  /**
   * Postpones a workload's next periodic backup to one interval after `atMs`, because its volumes were
   * included at that time in a backup that this schedule did not start.
   */
  included({ id, everyMs }: Scheduled, atMs: number): void {
    if (!this.#running.has(id)) this.#next.set(id, { atMs: atMs + everyMs, failures: 0 });
  }

  /**
   * Records the end of a backup that began at `beganMs`, and schedules the next one. Failed backups are retried with exponential
   * backoff.
   */
  done(
    { id, everyMs }: Scheduled,
    { ok, beganMs, nowMs }: { ok: boolean; beganMs: number; nowMs: number },
  ): void {
    this.#running.delete(id);
    const failures = ok ? 0 : (this.#next.get(id)?.failures ?? 0) + 1;
    const retryMs = backoffMs(failures - 1, { firstMs: BACKUP_RETRY_MS, maxMs: everyMs });
    this.#next.set(id, { atMs: ok ? Math.max(nowMs, beganMs + everyMs) : nowMs + retryMs, failures });
  }
}

export interface LostPlacesOptions {
  nodeId: string;
  core: Pick<ClusterCore, "nodes">;
  enrolled: Pick<EnrolledNodes, "isDenied">;
  backupRecords: Pick<BackupRecords, "places">;
  volumeRecords: Pick<VolumeRecords, "get">;
}

/**
 * Detects when a node that stores backups of this node's volumes is revoked or declared lost. That node may
 * have had the only recent backups.
 */
export class LostPlaces {
  readonly #options: LostPlacesOptions;
  #known = new Map<string, BackupPlace & { isRevoked: boolean }>();

  constructor(options: LostPlacesOptions) {
    this.#options = options;
  }

  /**
   * Returns the names of this node's volumes that have lost backups since the last call, because a node that
   * stored the backups was lost.
   */
  take(): string[] {
    const { nodeId: selfId, core, enrolled, backupRecords, volumeRecords } = this.#options;
    const isHeld = ({ volume }: BackupPlace) => volumeRecords.get(volume)?.holder === selfId;
    const before = this.#known;
    this.#known = new Map(
      backupRecords.places().filter(isHeld).map((place) => [
        `${place.volume}@${place.nodeId}`,
        { ...place, isRevoked: enrolled.isDenied(place.nodeId) },
      ]),
    );
    const revoked = [...this.#known].filter(([key, { isRevoked }]) =>
      isRevoked && !before.get(key)?.isRevoked
    );
    // A node's entry for a volume's backups also disappears when the backups were moved to other nodes. So
    // count a missing entry as lost backups only if its node is not live.
    const isLive = (nodeId: string) => core.nodes().some(({ id, life }) => id === nodeId && life === "live");
    const removed = [...before].filter(([key, place]) =>
      !this.#known.has(key) && !place.isRevoked && isHeld(place) && !isLive(place.nodeId)
    );
    return [...new Set([...revoked, ...removed].map(([, { volume }]) => volumeRecords.get(volume)!.name))];
  }
}

/**
 * Returns each node's task in a backup, by node id. The largest `keep` and `keepDaily` apply to all volumes,
 * so that they retain the same restore points. If no volume has periodic backups, all earlier backups are kept,
 * on as many nodes as before.
 */
function tasksOf({ volumes, isWhole }: BackupScope, { isManual }: { isManual: boolean }) {
  const plans = volumes.flatMap(({ plan }) => plan ?? []);
  const [first = { ...DEFAULT_BACKUPS, keep: MAX_KEPT_BACKUPS }] = plans;
  const keep = Math.max(first.keep, ...plans.map(({ keep }) => keep));
  const keepDaily = Math.max(first.keepDaily, ...plans.map(({ keepDaily }) => keepDaily));
  const retrySeconds = Math.min(first.everySeconds, ...plans.map(({ everySeconds }) => everySeconds));
  const primaries = Map.groupBy(volumes, ({ nodeId }) => nodeId);
  return new Map(Array.from(primaries, ([nodeId, own]) => {
    const copies = Object.fromEntries(own.map(({ name, plan }) => [name, plan?.stores ?? 0]));
    const value = { copies, keep, keepDaily, retrySeconds, isWhole, isManual, hasOthers: primaries.size > 1 };
    return [nodeId, { order: { case: "backup" as const, value } }];
  }));
}
