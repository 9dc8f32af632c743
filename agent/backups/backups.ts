import { setTimeout } from "node:timers/promises";
import { RuntimeError } from "../../runtime/errors.ts";
import { KeyedLock } from "../../runtime/keyed_lock.ts";
import type { Log } from "../../runtime/log.ts";
import { reasonOf } from "../../runtime/reason.ts";
import type { NodeVolumes } from "../volumes/node_volumes.ts";
import {
  type BackupPlan,
  DEFAULT_BACKUPS,
  MAX_BACKUP_COPIES,
  MAX_KEPT_BACKUPS,
} from "../workloads/backup_plan.ts";
import type { NodeVolume, WorkloadManager } from "../workloads/manager.ts";
import { volumeNames } from "../workloads/mounts.ts";
import type { Workload } from "../workloads/workload.ts";
import type { BackupRecords } from "./backup_records.ts";
import { BackupSchedule, type Scheduled } from "./backup_schedule.ts";
import { MAX_DATE_MS, newestBackup } from "./catalog.ts";
import { backUpConsistently } from "./consistent_backup.ts";
import type { Restic } from "./restic.ts";
import type { VolumeRepositories } from "./volume_repositories.ts";

/** Interval for checking which backups are due, milliseconds. */
const POLL_MS = 5_000;

/** Dependencies of {@linkcode Backups}. */
export interface BackupsParts {
  nodeId: string;
  manager: Pick<WorkloadManager, "list" | "find" | "volumes" | "whilePaused" | "backedUp">;
  repositories: VolumeRepositories;
  backupRecords: Pick<BackupRecords, "key" | "places">;
  restic: Restic;
  volumes: Pick<NodeVolumes, "confirm">;
  nowMs: () => number;
  log: Log;
}

export interface CompletedBackup {
  /** Time of the backup by this node's clock, milliseconds since the epoch. */
  atMs: number;
  /** Names of the nodes that store the backup. */
  nodes: string[];
}

/** Backs up the volumes of this node's workloads periodically, and single volumes on request. */
export class Backups implements AsyncDisposable {
  readonly counters = { completed: 0, failed: 0 };
  readonly #parts: BackupsParts;
  readonly #schedule = new BackupSchedule();
  readonly #running = new Set<Promise<void>>();
  readonly #lock = new KeyedLock();
  /** Snapshots of backups that some node does not have yet, by workload id or volume name. A retry replaces them. */
  readonly #incomplete = new Map<string, { atMs: number; snapshots: readonly string[] }>();
  readonly #closing = new AbortController();
  #polling: Promise<void> = Promise.resolve();

  constructor(parts: BackupsParts) {
    this.#parts = parts;
  }

  /** Starts the periodic backups. */
  start(): void {
    this.#polling = this.#poll();
  }

  /**
   * Maximum time since the latest backup of a workload, in seconds. Covers all active workloads with periodic backups; zero if
   * there are none. For a workload without a backup, the time since its creation counts.
   */
  get oldestAgeSeconds(): number {
    const ages = this.#scheduled().map(({ workload: { backup, record } }) => {
      return this.#parts.nowMs() - (backup?.atMs ?? record.createdAtMs);
    });
    return Math.max(0, ...ages) / 1000;
  }

  /**
   * Backs up a volume of this node now. If its workload has periodic backups, all volumes of the workload are backed up. Throws
   * `not-found` if this node has no data of the volume.
   */
  async backUp(name: string, signal: AbortSignal): Promise<CompletedBackup> {
    const { manager, backupRecords, restic } = this.#parts;
    await restic.require();
    const volume = (await manager.volumes()).find((each) => each.name === name);
    if (volume?.path === undefined) {
      throw new RuntimeError("not-found", `Cannot back up volume "${name}": no data`);
    }
    const workload = volume.usedBy === undefined ? undefined : manager.find(volume.usedBy);
    const plan = workload?.spec.backup;
    if (workload !== undefined && plan !== undefined) {
      return await this.#backUpWorkload(workload, plan, signal);
    }
    // Without a backup plan, all earlier backups are kept, on as many nodes as before.
    const copies = Math.min(MAX_BACKUP_COPIES, Math.max(1, backupRecords.places(volume.id).length));
    const manual = { ...DEFAULT_BACKUPS, copies, keep: MAX_KEPT_BACKUPS };
    return await this.#run([volume], { workload, plan: manual, signal });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort(new RuntimeError("canceled", "Cannot go on with the backup: the agent is stopping"));
    await this.#polling;
    await Promise.all(this.#running);
    await this.#lock.idle();
  }

  async #poll(): Promise<void> {
    const { signal } = this.#closing;
    await this.#cleanCache();
    while (!signal.aborted) {
      const { nowMs, log } = this.#parts;
      try {
        const all = this.#scheduled();
        const ids = new Set(all.map(({ id }) => id));
        for (const key of this.#incomplete.keys()) if (!ids.has(key)) this.#incomplete.delete(key);
        for (const each of all) if (!this.#schedule.has(each.id)) await this.#learn(each);
        for (const each of this.#schedule.due(all, nowMs())) {
          const work = this.#backUpDue(each).finally(() => this.#running.delete(work));
          this.#running.add(work);
        }
      } catch (error) {
        if (!signal.aborted) log.warn("cannot plan backups", { reason: reasonOf(error) });
      }
      await setTimeout(POLL_MS, undefined, { signal }).catch(() => {}); // the agent is stopping
    }
  }

  /** Removes restic's caches for volumes that are not on this node any more. */
  async #cleanCache(): Promise<void> {
    const { manager, backupRecords, restic, log } = this.#parts;
    try {
      const volumes = await manager.volumes();
      await restic.cleanCache(
        new Set(volumes.flatMap(({ id }) => backupRecords.key(id)?.repository ?? [])),
      );
    } catch (error) {
      log.warn("cannot clean the cache of backups", { reason: reasonOf(error) });
    }
  }

  #scheduled(): (Scheduled & { workload: Workload; plan: BackupPlan })[] {
    return this.#parts.manager.list().flatMap((workload) => {
      const { id, spec: { backup: plan }, record, phase } = workload;
      if (plan === undefined || record.outcome !== undefined) return [];
      if (phase !== "running" && phase !== "sleeping") return [];
      return [{ id, everyMs: plan.everySeconds * 1000, workload, plan }];
    });
  }

  /**
   * Adds a workload to the backup schedule. The next backup is scheduled relative to the newest existing one, which may come from
   * another node or an earlier run of the agent. It is due at once if the volume has moved to a node that stores its backups.
   */
  async #learn(scheduled: Scheduled & { workload: Workload }): Promise<void> {
    const { nodeId, repositories, manager, nowMs, log } = this.#parts;
    const { id, workload } = scheduled;
    let newestMs: number | undefined = Infinity;
    let isUrgent = false;
    try {
      for (const volume of await this.#volumesOf(workload)) {
        const catalogs = await repositories.catalogs(volume.id, this.#closing.signal);
        const remote = catalogs.filter(({ place }) => place.nodeId !== nodeId);
        isUrgent ||= remote.length < catalogs.length;
        const times = remote.map(({ catalog }) => Number(newestBackup(catalog)?.atMs ?? 0));
        newestMs = Math.min(newestMs, Math.max(0, ...times));
      }
    } catch (error) {
      log.debug("cannot find earlier backups", { id, reason: reasonOf(error) });
      newestMs = 0;
    }
    if (newestMs === 0 || newestMs === Infinity) newestMs = undefined;
    this.#schedule.start(scheduled, { newestMs, isUrgent, nowMs: nowMs() });
    manager.backedUp(id, { atMs: newestMs, problem: "" });
  }

  async #backUpDue(scheduled: Scheduled & { workload: Workload; plan: BackupPlan }): Promise<void> {
    const { nowMs, log } = this.#parts;
    const beganMs = nowMs();
    let ok = false;
    try {
      await this.#backUpWorkload(scheduled.workload, scheduled.plan, this.#closing.signal);
      ok = true;
    } catch (error) {
      if (!this.#closing.signal.aborted) {
        log.warn("cannot back up a workload", { id: scheduled.id, reason: reasonOf(error) });
      }
    }
    this.#schedule.done(scheduled, { ok, beganMs, nowMs: nowMs() });
  }

  async #backUpWorkload(workload: Workload, plan: BackupPlan, signal: AbortSignal): Promise<CompletedBackup> {
    const { manager } = this.#parts;
    const { id } = workload;
    try {
      const volumes = await this.#volumesOf(workload);
      const backup = await this.#run(volumes, { workload, plan, signal });
      manager.backedUp(id, { atMs: backup.atMs, problem: "" });
      return backup;
    } catch (error) {
      if (!this.#closing.signal.aborted) manager.backedUp(id, { problem: reasonOf(error) });
      throw error;
    }
  }

  /** Returns the named volumes of a workload. Throws `precondition` if this node no longer holds one of them. */
  async #volumesOf({ spec }: Workload): Promise<NodeVolume[]> {
    const all = await this.#parts.manager.volumes();
    return Array.from(new Set(volumeNames(spec.mounts)), (name) => {
      const volume = all.find((each) => each.name === name);
      if (volume !== undefined) return volume;
      throw new RuntimeError("precondition", `Cannot back up volume "${name}": this node does not hold it`);
    });
  }

  /** Backs up several volumes as of the same point in time. `workload` is the workload that uses them, if any. */
  async #run(
    volumes: readonly NodeVolume[],
    options: { workload: Workload | undefined; plan: BackupPlan; signal: AbortSignal },
  ): Promise<CompletedBackup> {
    const signal = AbortSignal.any([options.signal, this.#closing.signal]);
    const key = options.workload?.id ?? volumes[0].name;
    try {
      let copy = () => this.#copy(volumes, { ...options, key, signal });
      // Locks the volumes, because workloads can share them: concurrent backups would delete each other's files in the repository.
      // The order of the locks is always the same, which prevents deadlocks.
      for (const name of volumes.map(({ name }) => name).sort()) {
        const locked = copy;
        copy = () => this.#lock.run(name, locked, { signal });
      }
      const backup = await copy();
      this.counters.completed++;
      return backup;
    } catch (error) {
      if (!signal.aborted) this.counters.failed++;
      throw error;
    }
  }

  async #copy(
    volumes: readonly NodeVolume[],
    { key, workload, plan, signal }: {
      key: string;
      workload: Workload | undefined;
      plan: BackupPlan;
      signal: AbortSignal;
    },
  ): Promise<CompletedBackup> {
    const { manager, repositories, restic, nowMs } = this.#parts;
    const open = [];
    for (const volume of volumes) open.push(await repositories.open(volume, plan, signal));
    const sources = open.map(({ volume, catalog, ...repository }) => ({
      ...repository,
      volume: volume.name,
      dir: dirOf(volume),
      parent: newestBackup(catalog)?.snapshot,
    }));
    const { atMs: clockMs, snapshots } = await backUpConsistently(sources, {
      restic,
      nowMs,
      signal,
      ...(workload !== undefined && { whilePaused: (work) => manager.whilePaused(workload.id, work) }),
    });
    if (workload === undefined) await this.#requireUnused(volumes);
    // A backup of an outdated copy would count as the newest one.
    for (const { name } of volumes) await this.#parts.volumes.confirm(name, signal);
    // Retention and restores order backups by their time, so it must increase even if a clock was ahead.
    const newestMs = Math.max(...open.map(({ catalog }) => Number(newestBackup(catalog)?.atMs ?? 0)));
    const atMs = Math.max(clockMs, Math.min(newestMs + 1, MAX_DATE_MS));
    const earlier = this.#incomplete.get(key);
    // Otherwise, frequent retries would evict older backups.
    const isRetry = earlier !== undefined && atMs - earlier.atMs < plan.everySeconds * 1000;
    const replaced = isRetry ? earlier.snapshots : [];
    this.#incomplete.set(key, { atMs, snapshots: [...replaced, ...snapshots] });
    // All volumes get the new backup before any loses an earlier one. Otherwise, if this node failed in between, a restore would
    // combine backups of different times.
    for (const [i, repository] of open.entries()) {
      await repositories.add(repository, { snapshot: snapshots[i], atMs, signal });
    }
    for (const repository of open) {
      await repositories.complete(repository, { replaced, keep: plan.keep, signal });
    }
    this.#incomplete.delete(key);
    return {
      atMs: clockMs,
      nodes: [...new Set(open.flatMap(({ places }) => places.map(({ nodeName }) => nodeName)))],
    };
  }

  /**
   * Throws `precondition` if a workload has started to use one of the volumes during the backup, because the backup may then be
   * inconsistent.
   */
  async #requireUnused(volumes: readonly NodeVolume[]): Promise<void> {
    const used = (await this.#parts.manager.volumes()).find(({ name, usedBy }) => {
      return usedBy !== undefined && volumes.some((volume) => volume.name === name);
    });
    if (used === undefined) return;
    throw new RuntimeError(
      "precondition",
      `Cannot back up volume "${used.name}": a workload has started with it`,
    );
  }
}

/** Returns the parent of a volume's `data` directory. Throws `precondition` if the data is missing. */
function dirOf({ name, path }: NodeVolume): string {
  if (path?.endsWith("/data")) return path.slice(0, -"/data".length);
  throw new RuntimeError("precondition", `Cannot back up volume "${name}": its data is missing`);
}
