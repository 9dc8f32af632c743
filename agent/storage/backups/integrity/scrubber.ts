import { create } from "@bufbuild/protobuf";
import { type BackupCatalog, BackupDamageSchema } from "../../../../proto/gen/hypercore/v1/backup_pb.ts";
import { cannot, reasonOf, RuntimeError } from "../../../../runtime/lib/errors.ts";
import { type Log, onFailure } from "../../../../runtime/lib/log.ts";
import { repeat } from "../../../../runtime/lib/repeat.ts";
import type { ClusterCore } from "../../../cluster/core/cluster_core.ts";
import type { VolumeRecords } from "../../volumes/volume_records.ts";
import type { BackupPlace, BackupRecords } from "../backup_records.ts";
import type { Backups } from "../backups.ts";
import type { RepositoryNodes } from "../repository_nodes.ts";
import { ResticError } from "../restic.ts";
import { type CheckedRepository, fetchIntact, lostSnapshots, passesCheck, removeDamage } from "./repair.ts";
import { READ_EVERY_MS } from "./schedule.ts";

/**
 * How often to look whether the next check of the backup repositories for damage (a scrub round) is due, in
 * milliseconds.
 */
const POLL_MS = 5_000;
/**
 * Interval between scrub rounds, which check whether a repository is due and retry failed repairs, in
 * milliseconds.
 */
const ROUND_MS = 3_600_000;
/** Delay of the first scrub round after the agent's start, in milliseconds. */
const FIRST_ROUND_MS = 300_000;
/** Maximum length of the recorded reason for a failure, in characters. */
const MAX_PROBLEM_LENGTH = 200;
/** Codes of transient errors, which say nothing about the state of a repository. */
const PASSING: readonly RuntimeError["code"][] = ["unavailable", "timeout", "canceled", "conflict"];

export interface ScrubberOptions extends Pick<CheckedRepository, "restic"> {
  nodeId: string;
  core: Pick<ClusterCore, "nodes">;
  backupRecords: Pick<BackupRecords, "key" | "places" | "setDamage">;
  volumeRecords: Pick<VolumeRecords, "get">;
  repositoryNodes: Pick<RepositoryNodes, "readBack" | "files" | "change">;
  backups: Pick<Backups, "betweenBackups" | "expedite">;
  /** Returns the current time, in milliseconds since the epoch. */
  nowMs: () => number;
  log: Log;
}

/** What this node remembers in memory about checking one backup repository for damage. */
interface Memory {
  /**
   * A check of the backup repository first reads its files, and then looks for missing files. This is the
   * time of the reading in the latest check that completed both parts, in milliseconds since the epoch.
   */
  checkedReadingMs?: bigint;
  /**
   * When an unfinished repair of the backup repository last read all of its files, in milliseconds since the
   * epoch.
   */
  fullReadingMs?: number;
  /**
   * Whether a backup has run since the repository's last repair. A new backup stores missing data again,
   * which can make older, damaged backups usable again.
   */
  isSettled?: boolean;
}

/**
 * Verifies and repairs the backups of this node's volumes. Without it, one corrupted byte would spoil all
 * later backups, because restic never stores data again that its index already lists. The backups of a
 * removed volume are scrubbed by a node that stores them.
 */
export class Scrubber implements AsyncDisposable {
  readonly #options: ScrubberOptions;
  readonly #memories = new Map<string, Memory>();
  readonly #closing = new AbortController();
  #polling: Promise<void> = Promise.resolve();

  constructor(options: ScrubberOptions) {
    this.#options = options;
  }

  start(): void {
    const { nowMs, log } = this.#options;
    const { signal } = this.#closing;
    let lastMs = nowMs() - ROUND_MS + FIRST_ROUND_MS;
    const onError = onFailure(log).warn("cannot check the backups for damage");
    this.#polling = repeat(async () => {
      if (Math.abs(nowMs() - lastMs) < ROUND_MS) return;
      lastMs = nowMs();
      await this.round();
    }, { everyMs: POLL_MS, startsNow: true, onError, signal }).ended;
  }

  /**
   * Checks the backup repositories of this node's volumes for damage, one at a time, if their check is due.
   * Stores each result in the record of the node that holds the repository.
   */
  async round(): Promise<void> {
    const { nodeId, backupRecords, volumeRecords } = this.#options;
    const all = backupRecords.places();
    const known = new Set(all.map(idOf));
    for (const id of this.#memories.keys()) if (!known.has(id)) this.#memories.delete(id);
    for (const [volume, [first]] of Map.groupBy(all, ({ volume }) => volume)) {
      if ((volumeRecords.get(volume)?.holder || first.nodeId) !== nodeId) continue;
      for (const place of this.#livePlaces(volume)) {
        await this.#scrub(place).catch((error) => this.#failed(place, error));
      }
    }
  }

  /**
   * Finds out which damaged backups of the volume with this id are usable again, because a new backup has
   * stored their missing data. The caller must hold the volume's lock.
   */
  async afterBackup(volume: string, signal: AbortSignal): Promise<void> {
    const { backupRecords, repositoryNodes } = this.#options;
    if (!backupRecords.places(volume).some(({ damage }) => damage?.lost)) return;
    for (const place of this.#livePlaces(volume).filter(({ damage }) => !damage?.problem)) {
      try {
        const memory = this.#memoryOf(place);
        const examined = this.#examined(place, signal);
        let catalog = await repositoryNodes.change(
          place.nodeId,
          { repository: examined.repository },
          { signal },
        );
        if (!memory.isSettled) catalog = await this.#markLost(place, { examined, catalog });
        memory.isSettled = true;
        await this.#report(place, catalog);
      } catch (error) {
        signal.throwIfAborted();
        await this.#failed(place, error);
      }
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await this.#polling;
  }

  async #scrub(place: BackupPlace): Promise<void> {
    const { nowMs } = this.#options;
    const memory = this.#memoryOf(place);
    const catalog = await this.#readBack(place, { isFull: false });
    if (catalog.reading === undefined) return await this.#report(place, catalog);
    const { readAtMs, readPart, damaged } = catalog.reading;
    const isChecked = (readPart === 0 || readAtMs === memory.checkedReadingMs) && !place.damage?.problem;
    if (damaged.length > 0 || !(isChecked || await this.#check(place))) {
      // Verify all files of the backup repository before a repair, because more than one may be damaged.
      // Rebuilding the index drops damaged pack files, so their intact blobs must have been saved first.
      if (Math.abs(nowMs() - (memory.fullReadingMs ?? 0)) >= READ_EVERY_MS) {
        await this.#readBack(place, { isFull: true });
        memory.fullReadingMs = nowMs();
      }
      await this.#repair(place);
    }
    memory.checkedReadingMs = readAtMs;
    memory.fullReadingMs = undefined;
  }

  /**
   * Checks a repository for missing files, which reading the existing files cannot detect. Returns whether
   * the repository is sound.
   */
  #check(place: BackupPlace): Promise<boolean> {
    return this.#whileLocked(place, async ({ examined, catalog }) => {
      const isSound = await passesCheck(examined, catalog.backups.map(({ snapshot }) => snapshot));
      if (isSound) await this.#report(place, catalog);
      return isSound;
    });
  }

  #repair(place: BackupPlace): Promise<void> {
    const { repositoryNodes, backups, log } = this.#options;
    return this.#whileLocked(place, async ({ examined, catalog }) => {
      const { damaged = [], unreadable = [] } = catalog.reading ?? {};
      const snapshots = snapshotsOf(catalog);
      for (const { nodeId } of this.#livePlaces(place.volume)) {
        if (nodeId === place.nodeId) continue;
        const mirror = repositoryNodes.files(nodeId, examined.repository);
        await fetchIntact(examined, { mirror, damaged: [...damaged, ...unreadable], snapshots });
      }
      await removeDamage(examined, damaged);
      const marked = await this.#markLost(place, { examined, catalog });
      const volume = this.#nameOf(place);
      const lost = marked.lost.length;
      log.warn("repaired the repository of backups", {
        volume,
        node: place.nodeName,
        damaged: damaged.length,
        lost,
      });
      for (const each of this.#livePlaces(place.volume)) this.#memoryOf(each).isSettled = false;
      await this.#report(place, marked);
      if (lost > 0) backups.expedite([volume]);
    });
  }

  async #markLost({ nodeId }: BackupPlace, { examined, catalog }: Locked): Promise<BackupCatalog> {
    const { repository, signal } = examined;
    const all = snapshotsOf(catalog);
    const lost = await lostSnapshots(examined, all);
    const healed = all.filter((snapshot) => !lost.includes(snapshot));
    return await this.#options.repositoryNodes.change(nodeId, { repository, lost, healed }, { signal });
  }

  async #report(place: BackupPlace, { backups, lost }: BackupCatalog): Promise<void> {
    const { backupRecords, nowMs } = this.#options;
    await backupRecords.setDamage(place, (known) => {
      if (lost.length === 0) return undefined;
      return create(BackupDamageSchema, {
        lost: lost.length,
        isNewestLost: lost.some(({ atMs }) => backups.every((each) => each.atMs < atMs)),
        foundAtMs: lost.length > known.lost ? BigInt(nowMs()) : known.foundAtMs,
      });
    });
  }

  async #failed(place: BackupPlace, error: unknown): Promise<void> {
    const { backupRecords, log } = this.#options;
    this.#closing.signal.throwIfAborted();
    const reason = reasonOf(error);
    log.warn("cannot check the backups of a volume for damage", {
      volume: this.#nameOf(place),
      node: place.nodeName,
      reason,
    });
    const cause = error instanceof ResticError ? error.cause : error;
    if (cause instanceof RuntimeError && PASSING.includes(cause.code)) return;
    // Keep the end of a long message, because that is where the cause is.
    await backupRecords.setDamage(
      place,
      (known) => ({ ...known, problem: reason.slice(-MAX_PROBLEM_LENGTH) }),
    );
  }

  #readBack(place: BackupPlace, { isFull }: { isFull: boolean }): Promise<BackupCatalog> {
    const { repository, signal } = this.#examined(place, this.#closing.signal);
    return this.#options.repositoryNodes.readBack(place.nodeId, { repository, isFull, signal });
  }

  #whileLocked<T>(place: BackupPlace, work: (locked: Locked) => Promise<T>): Promise<T> {
    const { nodeId, volumeRecords, repositoryNodes, backups } = this.#options;
    return backups.betweenBackups(this.#nameOf(place), {
      signal: this.#closing.signal,
      work: async (signal) => {
        const isHeld = (volumeRecords.get(place.volume)?.holder || nodeId) === nodeId;
        if (!isHeld || !this.#livePlaces(place.volume).some((each) => each.nodeId === place.nodeId)) {
          throw cannot("scrub the backups", "conflict", "they or their volume have moved");
        }
        const examined = this.#examined(place, signal);
        const catalog = await repositoryNodes.change(
          place.nodeId,
          { repository: examined.repository },
          { signal },
        );
        return await work({ examined, catalog });
      },
    });
  }

  #examined({ volume, nodeId }: BackupPlace, signal: AbortSignal): CheckedRepository {
    const { backupRecords, repositoryNodes, restic } = this.#options;
    const key = backupRecords.key(volume);
    if (key === undefined) throw cannot("scrub the backups", "conflict", "they were deleted");
    return { ...key, files: repositoryNodes.files(nodeId, key.repository), restic, signal };
  }

  #livePlaces(volume: string): BackupPlace[] {
    const { core, backupRecords } = this.#options;
    const live = new Set(core.nodes().filter(({ life }) => life === "live").map(({ id }) => id));
    return backupRecords.places(volume).filter(({ nodeId }) => live.has(nodeId));
  }

  #memoryOf(place: BackupPlace): Memory {
    return this.#memories.getOrInsert(idOf(place), {});
  }

  #nameOf({ volume }: BackupPlace): string {
    return this.#options.volumeRecords.get(volume)?.name ?? volume;
  }
}

/**
 * A backup repository that is locked so that no backup can write to it during a check, together with its
 * catalog.
 */
interface Locked {
  examined: CheckedRepository;
  catalog: BackupCatalog;
}

function idOf({ volume, nodeId }: BackupPlace): string {
  return `${volume}@${nodeId}`;
}

function snapshotsOf({ backups, lost }: BackupCatalog): string[] {
  return [...backups, ...lost].map(({ snapshot }) => snapshot);
}
