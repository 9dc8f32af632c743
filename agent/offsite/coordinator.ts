import { setTimeout } from "node:timers/promises";
import type { OffsiteProgress, SavedCluster } from "../../proto/gen/hypercore/v1/offsite_pb.ts";
import { AbortScope } from "../../runtime/lib/async.ts";
import { reasonOf, RuntimeError } from "../../runtime/lib/errors.ts";
import { KeyedLock } from "../../runtime/lib/locks.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { BACKUP_RETRY_MS, FIRST_BACKUP_MS, PRUNE_MS } from "../backups/limits.ts";
import type { ClusterEvents } from "../cluster/cluster_events.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import type { RecordSync } from "../records/record_sync.ts";
import { backUpCluster, type ClusterBackupParts, type WrittenBackup } from "./cluster_backup.ts";
import { MAX_PROBLEM_LENGTH } from "./limits.ts";
import type { OffsiteRecords, Settings } from "./offsite_records.ts";
import { backupsIn, expiredSnapshots, newestMark } from "./snapshots.ts";
import { TargetRepository } from "./target_repository.ts";

/** Interval for checking whether a backup is due, milliseconds. */
const POLL_MS = 5_000;

/** Dependencies of {@linkcode Coordinator}. */
export interface CoordinatorParts extends ClusterBackupParts {
  /** This node's directory for offsite backups. */
  dir: string;
  core: ClusterBackupParts["core"] & Pick<ClusterCore, "arbiters">;
  offsiteRecords: OffsiteRecords;
  recordSync: Pick<RecordSync, "isBehind">;
  events: Pick<ClusterEvents, "emit">;
  /** Clock by which backups become due, milliseconds since the epoch. */
  scheduleClock: () => number;
  log: Log;
}

/** Makes the offsite backups of the cluster and removes expired ones, while this node ranks first by rendezvous hashing. */
export class Coordinator implements AsyncDisposable {
  readonly #parts: CoordinatorParts;
  readonly #lock = new KeyedLock();
  readonly #closing = new AbortController();
  #polling: Promise<void> = Promise.resolve();

  constructor(parts: CoordinatorParts) {
    this.#parts = parts;
  }

  /** Id of the node that coordinates. */
  get nodeId(): string {
    return this.#parts.core.arbiters("offsite", 1).at(0) ?? this.#parts.nodeId;
  }

  /** Starts the periodic backups. */
  start(): void {
    this.#polling = this.#poll();
  }

  /** Makes a backup, after the one in progress. Throws `failed` if it lacks anything, although it is stored. */
  async backUp(signal?: AbortSignal): Promise<SavedCluster> {
    using scope = new AbortScope([signal, this.#closing.signal]);
    return await this.#lock.run("", () => this.#attempt(scope.signal), scope);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort(new RuntimeError("canceled", "Cannot go on with the backup: the agent is stopping"));
    await this.#polling;
    await this.#lock.idle();
  }

  async #poll(): Promise<void> {
    const { offsiteRecords, recordSync, nodeId, scheduleClock, log } = this.#parts;
    const { signal } = this.#closing;
    while (!signal.aborted) {
      let pauseMs = POLL_MS;
      try {
        const settings = offsiteRecords.settings();
        if (
          settings !== undefined && this.nodeId === nodeId && !recordSync.isBehind &&
          !this.#lock.isBusy("") && !offsiteRecords.isSuspended &&
          isDue(settings, { progress: offsiteRecords.progress(settings.target), nowMs: scheduleClock() })
        ) await this.backUp();
      } catch (error) {
        if (!signal.aborted) log.warn("cannot make an offsite backup", { reason: reasonOf(error) });
        // Also if the failure could not be recorded.
        pauseMs = BACKUP_RETRY_MS;
      }
      await setTimeout(pauseMs, undefined, { signal }).catch(() => {}); // the agent is stopping
    }
  }

  async #attempt(signal: AbortSignal): Promise<SavedCluster> {
    const { dir, offsiteRecords, scheduleClock } = this.#parts;
    offsiteRecords.requireConfirmed("back up the cluster");
    const settings = offsiteRecords.required("back up the cluster");
    const known = offsiteRecords.progress(settings.target);
    const beganMs = scheduleClock();
    let progress = known;
    try {
      await using repository = await TargetRepository.open(settings.target, { dir, signal });
      const written = await backUpCluster(this.#parts, { repository, settings, knownLabel: known.label });
      progress = withBackup(known, written);
      await offsiteRecords.putProgress(progress);
      let problem = "";
      try {
        progress = await this.#expire(repository, { settings, progress });
      } catch (error) {
        signal.throwIfAborted();
        // A lock of somebody who reads the repository only delays this.
        const isLocked = error instanceof RuntimeError && error.code === "conflict";
        if (!isLocked) problem = `expired offsite backups remain: ${reasonOf(error)}`;
      }
      const { problems } = written.saved;
      if (problems.length > 0) {
        throw new RuntimeError("failed", `Cannot complete the offsite backup: ${problems.join("; ")}`);
      }
      await this.#record(known, { ...progress, attemptAtMs: BigInt(beganMs), failures: 0, problem });
      return written.saved;
    } catch (error) {
      signal.throwIfAborted();
      const problem = reasonOf(error).slice(0, MAX_PROBLEM_LENGTH);
      await this.#record(known, {
        ...progress,
        attemptAtMs: BigInt(scheduleClock()),
        failures: known.failures + 1,
        problem,
      });
      throw error;
    }
  }

  /** Removes the expired backups, and their data at most once in {@linkcode PRUNE_MS}. */
  async #expire(
    repository: TargetRepository,
    { settings, progress }: { settings: Settings; progress: OffsiteProgress },
  ): Promise<OffsiteProgress> {
    const nowMs = this.#parts.nowMs();
    const snapshots = await repository.list();
    if (newestMark(snapshots)?.owner !== settings.owner) return progress;
    const expired = new Set(expiredSnapshots(snapshots, settings));
    const backups = backupsIn(snapshots);
    const descriptions = new Set(backups.map(({ id }) => id));
    // The descriptions first, so that an interruption leaves no backup without its parts.
    await repository.forget([...expired].filter((id) => descriptions.has(id)));
    await repository.forget([...expired].filter((id) => !descriptions.has(id)));
    const isPruned = progress.prunedAtMs > 0n && Math.abs(nowMs - Number(progress.prunedAtMs)) >= PRUNE_MS;
    if (isPruned) await repository.prune();
    return {
      ...progress,
      prunedAtMs: isPruned || progress.prunedAtMs === 0n ? BigInt(nowMs) : progress.prunedAtMs,
      backupsAtMs: backups.filter(({ id }) => !expired.has(id)).map(({ atMs }) => BigInt(atMs)),
    };
  }

  async #record(before: OffsiteProgress, progress: OffsiteProgress): Promise<void> {
    const { offsiteRecords, events, nodeName } = this.#parts;
    await offsiteRecords.putProgress(progress);
    if (progress.problem === before.problem) return;
    const value = progress.problem || "the offsite backups are complete again";
    events.emit(nodeName, { case: "note", value });
  }
}

/** Returns the progress after a backup. */
export function withBackup(progress: OffsiteProgress, { label, saved }: WrittenBackup): OffsiteProgress {
  const stored = saved.volumes.filter(({ snapshot }) => snapshot !== "");
  return {
    ...progress,
    label,
    backupsAtMs: [...progress.backupsAtMs, saved.atMs],
    completeAtMs: saved.problems.length === 0 ? saved.atMs : progress.completeAtMs,
    volumesAtMs: Object.fromEntries(stored.map(({ id, atMs }) => [id, atMs])),
  };
}

/** Reports whether a backup is due: shortly after a change of the settings, after each interval, and with backoff after failures. */
export function isDue(
  { everySeconds, setAtMs }: Pick<Settings, "everySeconds" | "setAtMs">,
  { progress, nowMs }: { progress: Pick<OffsiteProgress, "attemptAtMs" | "failures">; nowMs: number },
): boolean {
  const { attemptAtMs, failures } = progress;
  const everyMs = everySeconds * 1000;
  const [sinceMs, waitMs] = setAtMs > attemptAtMs
    ? [setAtMs, FIRST_BACKUP_MS]
    : [attemptAtMs, failures === 0 ? everyMs : Math.min(everyMs, BACKUP_RETRY_MS * 2 ** (failures - 1))];
  // A time in the future comes from a clock that was ahead.
  return Math.abs(nowMs - Number(sinceMs)) >= waitMs;
}
