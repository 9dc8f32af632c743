import type { BackupTask, JointReport } from "../../../proto/gen/hypercore/v1/joint_pb.ts";
import { AbortScope, untilAborted } from "../../../runtime/lib/async.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import type { NodeVolumes } from "../volumes/node_volumes.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";
import { MAX_BACKUP_STORES } from "../../spec/backup_plan.ts";
import type { NodeVolume, WorkloadManager } from "../../workloads/manager.ts";
import type { BackupRecords } from "./backup_records.ts";
import { commonTimes, expiredSnapshots, MAX_DATE_MS, newestBackup } from "./catalog.ts";
import { backUpConsistently } from "./consistent_backup.ts";
import type { Participant } from "./joint_run.ts";
import { MAX_PAUSED_WAIT_MS, MAX_RESTORE_POINT_VOLUMES } from "./limits.ts";
import type { Restic } from "./restic.ts";
import type { OpenRepository, VolumeRepositories } from "./volume_repositories.ts";

export interface BackupRunsOptions {
  manager: Pick<WorkloadManager, "volumes" | "usersOf" | "whilePaused">;
  repositories: Pick<VolumeRepositories, "open" | "add" | "complete">;
  backupRecords: Pick<BackupRecords, "places">;
  restic: Restic;
  volumes: Pick<NodeVolumes, "confirm">;
  volumeRecords: Pick<VolumeRecords, "get">;
  nowMs: () => number;
}

/** A crash-consistent backup of one or more volumes. */
export interface CompletedBackup {
  /** Time of the restore point, milliseconds since the epoch. Later than `clockMs` if another clock is ahead, or this one was. */
  atMs: number;
  /** Time of the backup by this node's clock, milliseconds since the epoch. */
  clockMs: number;
  /** Names of the nodes that store the backup. */
  nodes: string[];
}

/**
 * Does this node's part of a backup. The pauses of the workloads on all participating nodes overlap, and each volume is read while its
 * own workloads are paused. The result is crash-consistent, as after a simultaneous power cut of all nodes.
 */
export class BackupRuns {
  readonly #options: BackupRunsOptions;
  /** Snapshots of backups that some node does not have yet, by the id of the volume. A retry replaces them. */
  readonly #incomplete = new Map<string, { atMs: number; snapshots: readonly string[] }>();

  constructor(options: BackupRunsOptions) {
    this.#options = options;
  }

  /**
   * Backs up the volumes of a task. The caller has their locks. Throws `not-found` if this node has no data of one, and `unavailable` if
   * no node can store it.
   */
  async run(task: BackupTask, participant: Participant): Promise<CompletedBackup> {
    const { repositories, backupRecords, restic } = this.#options;
    const { signal } = participant;
    await restic.require();
    const volumes = await this.#find(Object.keys(task.copies));
    const confirmAll = async () => {
      for (const { name } of volumes) await this.#options.volumes.confirm(name, signal);
    };
    await confirmAll();
    const ids = (await participant.barrier({ volumes: volumes.map(({ id }) => id) })).flatMap((each) =>
      each.volumes
    );
    const open: OpenRepository[] = [];
    for (const volume of volumes) {
      const before = Math.min(MAX_BACKUP_STORES, Math.max(1, backupRecords.places(volume.id).length));
      open.push(
        await repositories.open(volume, { ...task, stores: task.copies[volume.name] || before }, signal),
      );
    }
    const { snapshots, ...times } = await this.#copy(open, { task, participant }).catch(async (error) => {
      // If a move has removed the volume meanwhile, report that instead.
      if (!signal.aborted) await this.#find(Object.keys(task.copies));
      throw error;
    });
    // A backup of an outdated copy would count as the newest one.
    await confirmAll();
    await this.#store(open, { task, participant, ids, snapshots, atMs: times.atMs });
    return {
      ...times,
      nodes: [...new Set(open.flatMap(({ places }) => places.map(({ nodeName }) => nodeName)))],
    };
  }

  async #find(names: readonly string[]): Promise<NodeVolume[]> {
    if (names.length > MAX_RESTORE_POINT_VOLUMES) {
      const reason =
        `one node has ${names.length} of them, and can back up at most ${MAX_RESTORE_POINT_VOLUMES} together`;
      throw new RuntimeError("exhausted", `Cannot back up the volumes: ${reason}`);
    }
    const all = await this.#options.manager.volumes();
    return names.toSorted().map((name) => {
      const volume = all.find((each) => each.name === name);
      if (volume?.path !== undefined) return volume;
      const reason = volume === undefined ? "it is not on this node" : "its data is missing";
      throw new RuntimeError("not-found", `Cannot back up volume "${name}": ${reason}`);
    });
  }

  /** Writes the snapshots, and agrees with the other participants on their time. */
  async #copy(
    open: readonly OpenRepository[],
    { task, participant }: { task: BackupTask; participant: Participant },
  ) {
    const { manager, restic, volumeRecords, nowMs } = this.#options;
    const { signal } = participant;
    const sources = open.map(({ volume, catalog, ...repository }) => ({
      ...repository,
      volume: volume.name,
      dir: volume.path!.slice(0, -"/data".length),
      parent: newestBackup(catalog)?.snapshot,
    }));
    // Retention and restores order backups by their time, so it must increase even if a clock was ahead.
    const newestMs = Math.max(
      ...open.map(({ catalog }) => Number(newestBackup(catalog)?.atMs ?? 0)),
      ...open.map(({ volume }) => volumeRecords.get(volume.id)?.replacedUntilMs ?? 0),
    );
    const propose = (clockMs: number) =>
      participant.barrier({ atMs: BigInt(Math.max(clockMs, Math.min(newestMs + 1, MAX_DATE_MS))) });
    let clockMs = nowMs(), reports: JointReport[] = [];
    const whilePaused = async (work: (signal: AbortSignal) => Promise<void>) => {
      const users = [...(await this.#users(open)).keys()];
      const paused = async (pause: AbortSignal) => {
        const allPaused = propose(clockMs = nowMs());
        allPaused.catch(() => {}); // awaited below
        await work(pause);
        reports = await inTime(allPaused, pause);
        await this.#requireOnly(users, open);
      };
      // A health check or a restart on one node must not prolong the pause on another.
      const allIdle = (idle: AbortSignal) => untilAborted(participant.barrier(), idle);
      if (users.length > 0) await manager.whilePaused(users, paused, allIdle);
      else await allIdle(signal).then(() => paused(signal));
    };
    const needsPause = task.hasOthers || (await this.#users(open)).size > 0;
    const options = {
      restic,
      nowMs,
      signal,
      onDrafted: () => participant.barrier(),
      ...(needsPause && { whilePaused }),
    };
    const { snapshots } = await backUpConsistently(sources, options);
    if (!needsPause) {
      await this.#requireOnly([], open);
      reports = await propose(clockMs);
    }
    return { snapshots, clockMs, atMs: Math.max(...reports.map(({ atMs }) => Number(atMs))) };
  }

  /** Adds the snapshots to the catalogs, and removes expired ones. */
  async #store(
    open: readonly OpenRepository[],
    { task, participant, ids, snapshots, atMs }: {
      task: BackupTask;
      participant: Participant;
      ids: readonly string[];
      snapshots: readonly string[];
      atMs: number;
    },
  ): Promise<void> {
    const { repositories } = this.#options;
    const { signal } = participant;
    const forget = () => open.forEach(({ volume }) => this.#incomplete.delete(volume.id));
    const replaced = open.map(({ volume }, i) => {
      const earlier = this.#incomplete.get(volume.id);
      // Otherwise, frequent retries would evict older backups.
      const isRetry = earlier !== undefined && atMs - earlier.atMs < task.retrySeconds * 1000;
      const own = isRetry ? earlier.snapshots : [];
      this.#incomplete.set(volume.id, { atMs, snapshots: [...own, snapshots[i]] });
      return own;
    });
    for (const [i, repository] of open.entries()) {
      await repositories.add(repository, { snapshot: snapshots[i], atMs, volumes: ids, signal });
    }
    const retained = open.map(({ catalog }, i) =>
      catalog.backups.filter(({ snapshot }) => !replaced[i].includes(snapshot))
    );
    const own = commonTimes(retained.map((backups) => backups.map((each) => Number(each.atMs))));
    // All volumes get the new backup before any loses an earlier one.
    const reports = await participant.barrier({ times: own.map(BigInt) });
    // The other nodes will keep their part of the restore point, so a retry must not replace this part.
    if (task.hasOthers) forget();
    const times = commonTimes(reports.map((each) => each.times.map(Number)));
    for (const [i, repository] of open.entries()) {
      const removed = [...replaced[i], ...expiredSnapshots(retained[i], { ...task, volumes: ids, times })];
      await repositories.complete(repository, { removed, keep: task.keep, signal });
    }
    forget();
  }

  /** Maps the id of each workload that uses these volumes to the name of one of them. */
  async #users(open: readonly OpenRepository[]): Promise<Map<string, string>> {
    const { manager } = this.#options;
    const all = await manager.volumes();
    return new Map(open.flatMap(({ volume: { name } }) => {
      const owner = all.find((each) => each.name === name)?.usedBy;
      return [...manager.usersOf(name).map(({ id }) => id), owner ?? []].flat().map((id) =>
        [id, name] as const
      );
    }));
  }

  /** Throws `precondition` if a workload that is not paused has one of the volumes, because the backup may then be inconsistent. */
  async #requireOnly(paused: readonly string[], open: readonly OpenRepository[]): Promise<void> {
    for (const [id, name] of await this.#users(open)) {
      if (paused.includes(id)) continue;
      throw new RuntimeError(
        "precondition",
        `Cannot back up volume "${name}": a workload has started using it during the backup`,
      );
    }
  }
}

/** Waits for the other participants to pause their workloads. Throws `timeout` after {@linkcode MAX_PAUSED_WAIT_MS}. */
export async function inTime<T>(allPaused: Promise<T>, pause: AbortSignal): Promise<T> {
  using scope = new AbortScope([pause], { timeoutMs: MAX_PAUSED_WAIT_MS, ignoresStalls: true });
  return await untilAborted(allPaused, scope.signal).catch((cause) => {
    if (!scope.signal.aborted || pause.aborted) throw cause;
    const reason = "another node has not paused its workloads in time";
    throw new RuntimeError("timeout", `Cannot back up the volumes consistently: ${reason}`, { cause });
  });
}
