import type { BackupTask } from "../../../proto/gen/hypercore/v1/joint_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { DEFAULT_BACKUPS, MAX_BACKUP_STORES, MAX_BACKUP_VOLUMES } from "../../spec/backup_plan.ts";
import type { NodeVolume } from "../../workloads/manager.ts";
import { IF_MOVING } from "../volumes/volume_copies.ts";
import type { BackupRecords } from "./backup_records.ts";
import { commonTimes, expiredSnapshots, newestBackup } from "./catalog.ts";
import { backUpConsistently, type BackupNode, type ConsistentBackup } from "./consistent_backup.ts";
import { PauseTooLong } from "./directory_backup.ts";
import { corrections, FutureTimes, type FutureTimesOptions, type TimeCorrections } from "./future_times.ts";
import type { Participant } from "./lockstep.ts";
import type { Restic } from "./restic.ts";
import type { RetentionPolicy } from "./retention.ts";
import type { OpenRepository, VolumeRepositories } from "./volume_repositories.ts";

export interface BackupRunsOptions extends BackupNode, FutureTimesOptions {
  repositories: Pick<VolumeRepositories, "catalogs" | "open" | "add" | "complete" | "prune">;
  backupRecords: Pick<BackupRecords, "places">;
  restic: Restic;
  /**
   * Called with the id of each volume whose backup has been stored, and awaited before the volume's lock is
   * released.
   */
  onStored?: (volume: string, signal: AbortSignal) => Promise<void>;
}

/** A crash-consistent backup of one or more volumes. */
export interface CompletedBackup {
  /**
   * Time of the restore point, in milliseconds since the epoch. It can be later than `clockMs` if the nodes'
   * clocks differ.
   */
  atMs: number;
  /** Time of the backup by this node's clock, in milliseconds since the epoch. */
  clockMs: number;
  /** Names of the nodes that store the backup. */
  nodes: string[];
  /** Warnings about data that the backup may lack. */
  warnings: string[];
}

/** Performs this node's part of a backup that is stored on other nodes. */
export class BackupRuns {
  readonly #options: BackupRunsOptions;
  readonly #futureTimes: FutureTimes;
  /**
   * Snapshots of backups that have not reached all of the nodes that should store them, by volume id. A retry
   * of the backup replaces these snapshots.
   */
  readonly #incomplete = new Map<string, { atMs: number; snapshots: readonly string[] }>();

  constructor(options: BackupRunsOptions) {
    this.#options = options;
    this.#futureTimes = new FutureTimes(options);
  }

  /**
   * Backs up the volumes of a task. The caller must hold their locks. Throws `not-found` if this node has no
   * data for a volume, and `unavailable` if a volume is not mounted or no node can store the backup.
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
      const stores = task.copies[volume.name] || before;
      open.push(await repositories.open(volume, { ...policyOf(task), stores }, signal));
    }
    const dating = await this.#futureTimes.agree(open, {
      ...participant,
      volumes: ids,
      isWhole: task.isWhole,
    });
    const made = await this.#copy(open, { task, participant, dating }).catch(async (error) => {
      // If the volume has moved to another node during the backup, throw `not-found` instead of the backup's
      // own error.
      if (!signal.aborted) await this.#find(Object.keys(task.copies));
      if (error instanceof PauseTooLong) {
        // The backup has failed, but has left preliminary snapshots in the repositories. Prune them now,
        // because there may never be a successful backup that would remove them.
        await confirmAll();
        for (const repository of open) await repositories.prune(repository, signal);
      }
      throw error;
    });
    await this.#store(open, { task, participant, ids, dating, ...made });
    for (const { id } of volumes) await this.#options.onStored?.(id, signal);
    return {
      atMs: made.atMs,
      clockMs: made.clockMs,
      warnings: made.warnings,
      nodes: [...new Set(open.flatMap(({ places }) => places.map(({ nodeName }) => nodeName)))],
    };
  }

  async #find(names: readonly string[]): Promise<NodeVolume[]> {
    if (names.length > MAX_BACKUP_VOLUMES) {
      const reason =
        `one node has ${names.length} of them, and can back up at most ${MAX_BACKUP_VOLUMES} together; ` +
        "back up fewer services, or move some to another node";
      throw cannot("back up the volumes", "exhausted", reason);
    }
    const all = await this.#options.manager.volumes();
    return names.toSorted().map((name) => {
      const volume = all.find((each) => each.name === name);
      if (volume?.path !== undefined) return volume;
      if (volume?.mirror !== undefined) {
        const reason = volume.mirror.problem ?? "it is not mounted yet";
        throw cannot(`back up volume "${name}"`, "unavailable", `${reason}${IF_MOVING}`);
      }
      const reason = volume === undefined ? `it is not on this node${IF_MOVING}` : "its data is missing";
      throw cannot(`back up volume "${name}"`, "not-found", reason);
    });
  }

  /**
   * Backs up the volumes into their repositories as restic snapshots. Agrees with the other nodes in this
   * backup on the time of the restore point.
   */
  #copy(
    open: readonly OpenRepository[],
    { task, participant, dating }: { task: BackupTask; participant: Participant; dating: TimeCorrections },
  ): Promise<ConsistentBackup> {
    const requests = open.map(({ catalog, ...repository }) => ({
      ...repository,
      nodeId: repository.places[0].nodeId,
      previous: newestBackup(catalog),
    }));
    return backUpConsistently(requests, {
      ...this.#options,
      ...participant,
      destination: "nodes",
      isAlone: !task.hasOthers,
      earliestMs: dating.earliestMs,
    });
  }

  /**
   * Adds the new restic snapshots to the catalogs of their backup repositories, and removes expired
   * snapshots.
   */
  async #store(
    open: readonly OpenRepository[],
    { task, participant, ids, dating, backups, contexts, atMs }: ConsistentBackup & {
      task: BackupTask;
      participant: Participant;
      ids: readonly string[];
      dating: TimeCorrections;
    },
  ): Promise<void> {
    const { repositories } = this.#options;
    const { signal } = participant;
    const forget = () => open.forEach(({ volume }) => this.#incomplete.delete(volume.id));
    const replaced = open.map(({ volume }, i) => {
      const earlier = this.#incomplete.get(volume.id);
      // If this backup retries a failed one, it replaces the snapshots that the failed attempts left.
      // Otherwise frequent retries would make older backups expire.
      const isRetry = earlier !== undefined && atMs - earlier.atMs < task.retrySeconds * 1000;
      const own = isRetry ? earlier.snapshots : [];
      this.#incomplete.set(volume.id, { atMs, snapshots: [...own, backups[i].snapshot] });
      return own;
    });
    for (const [i, repository] of open.entries()) {
      const context = contexts.get(repository.volume.name);
      const { isManual } = task;
      await repositories.add(repository, { ...backups[i], atMs, volumes: ids, context, isManual, signal });
    }
    const corrected = corrections(dating, atMs);
    for (const repository of open) {
      const backups = repository.catalog.backups.map((each) => ({
        ...each,
        atMs: BigInt(corrected.get(Number(each.atMs)) ?? each.atMs),
      }));
      repository.catalog = { ...repository.catalog, backups };
    }
    const retained = open.map(({ catalog }, i) =>
      catalog.backups.filter(({ snapshot }) => !replaced[i].includes(snapshot))
    );
    const own = commonTimes(retained.map((backups) => backups.map((each) => Number(each.atMs))));
    // Wait until the new backup exists for all volumes, on all participating nodes, before deleting any older
    // backup.
    const reports = await participant.barrier({ times: own.map(BigInt) });
    // If other nodes take part in this backup, they now keep their snapshots of the new restore point, so
    // this node must keep its snapshots as well. Remove them from the list of incomplete snapshots, which a
    // retried backup would replace.
    if (task.hasOthers) forget();
    for (const repository of open) await this.#futureTimes.correct(repository, { corrected, signal });
    const times = commonTimes(reports.map((each) => each.times.map(Number)));
    const policy = policyOf(task);
    const retention = { ...policy, isWhole: task.isWhole, volumes: ids, times };
    for (const [i, repository] of open.entries()) {
      // Set the time of damaged backups that are dated in the future to zero, so that they expire. Damaged
      // backups are deleted only by age, not by the count `keep`, so a future date would preserve them.
      const lost = repository.catalog.lost.map((each) => each.atMs > atMs ? { ...each, atMs: 0n } : each);
      const expired = expiredSnapshots([...retained[i], ...lost], retention);
      const removed = [...replaced[i], ...expired];
      await repositories.complete(repository, { ...policy, removed, signal });
    }
    forget();
  }
}

function policyOf({ keep, keepDaily = DEFAULT_BACKUPS.keepDaily }: BackupTask): RetentionPolicy {
  return { keep, keepDaily };
}
