/**
 * Corrects backup times that were recorded while a clock was ahead. Times order and identify restore points,
 * so otherwise all later backups would have to be dated in the future too.
 *
 * The wrong times are moved to just before the next backup, keeping their order; the data is at least that
 * old. No backup is deleted because of its date. Times are in milliseconds since the epoch.
 *
 * @module
 */
import { EARLIEST_NOW_MS } from "../../cluster/peer/certificate.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { historyTimes, redateHistory } from "../volumes/core/epochs.ts";
import type { Registers } from "../volumes/registers.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";
import type { BackupRecords } from "./backup_records.ts";
import { isManaged, MAX_DATE_MS, type Retention } from "./catalog.ts";
import type { Participant } from "./lockstep.ts";
import { MAX_AHEAD_MS } from "./limits.ts";
import type { RepositoryNodes } from "./repository_nodes.ts";
import type { OpenRepository, VolumeRepositories } from "./volume_repositories.ts";

export interface FutureTimesOptions {
  core: Pick<ClusterCore, "nodes">;
  repositories: Pick<VolumeRepositories, "catalogs">;
  repositoryNodes: Pick<RepositoryNodes, "change" | "clockMs">;
  backupRecords: Pick<BackupRecords, "places">;
  volumeRecords: Pick<VolumeRecords, "get">;
  registers: Pick<Registers, "change">;
  nowMs: () => number;
}

/**
 * The volumes of a backup across all nodes, and this node's handle for synchronizing with the other
 * participants.
 */
type Run = Pick<Retention, "volumes" | "isWhole"> & Participant;

/**
 * Backups can have timestamps in the future if a clock was wrong. These are the corrections on which the
 * nodes that take part in a new backup have agreed.
 */
export interface TimeCorrections {
  /** The backup timestamps that lie in the future and must be corrected, oldest first. */
  future: number[];
  /**
   * The earliest timestamp that the new backup may get. It leaves room to re-date the backups with timestamps
   * in the future, so that they fall between the newest correctly dated backup and the new one.
   */
  earliestMs: number;
}

/**
 * The reply of a node that cannot correct future-dated backups right now. It claims that its clock shows the
 * maximum date. No backup is then in the future, so the other nodes in this backup make no corrections
 * either.
 */
const POSTPONED = { times: [], clockMs: MAX_DATE_MS };

/**
 * Finds backups of this node's volumes whose timestamps lie in the future, and corrects those timestamps
 * during the volumes' next backup.
 */
export class FutureTimes {
  readonly #options: FutureTimesOptions;

  constructor(options: FutureTimesOptions) {
    this.#options = options;
  }

  /**
   * Agrees with the other nodes in a backup on which backup times lie in the future and must be corrected. A
   * time counts as wrong only if it is ahead of the clocks of all nodes that have the volumes or store their
   * backups. One clock is not enough, because it may simply be behind.
   */
  async agree(open: readonly OpenRepository[], run: Run): Promise<TimeCorrections> {
    const known = open.flatMap(({ volume, catalog }) => [
      ...catalog.backups.map(({ atMs }) => Number(atMs)),
      ...this.#historyOf(volume.id),
    ]);
    const clockMs = this.#options.nowMs();
    const own = known.some(isAheadOf(clockMs)) ? await this.#examine(open, run) : { times: [], clockMs };
    const reports = await run.barrier({ times: own.times.map(BigInt), clockMs: BigInt(own.clockMs) });
    const isAhead = isAheadOf(Math.max(...reports.map((each) => Number(each.clockMs))));
    const future = new Set(reports.flatMap(({ times }) => times.map(Number)).filter(isAhead));
    const newestMs = Math.max(0, ...known.filter((atMs) => !future.has(atMs)));
    return {
      future: [...future].sort((a, b) => a - b),
      earliestMs: Math.min(newestMs + future.size + 1, MAX_DATE_MS),
    };
  }

  /**
   * Corrects the timestamps of a volume's backups that lie in the future, in each node's catalog and in the
   * volume's history of restores.
   *
   * Call this only after all volumes have a new backup. An interruption leaves the volumes of an older
   * restore point with different timestamps, which makes that restore point unusable.
   */
  async correct(
    { volume, repository }: OpenRepository,
    { corrected, signal }: { corrected: ReadonlyMap<number, number>; signal: AbortSignal },
  ): Promise<void> {
    const { repositories, repositoryNodes, volumeRecords, registers } = this.#options;
    if (corrected.size === 0) return;
    for (const { place, catalog } of await repositories.catalogs(volume.id, signal)) {
      for (const backup of catalog.backups) {
        const atMs = corrected.get(Number(backup.atMs));
        if (atMs === undefined) continue;
        const added = { ...backup, atMs: BigInt(atMs) };
        await repositoryNodes.change(place.nodeId, { repository, added }, { signal });
      }
    }
    const known = volumeRecords.get(volume.id);
    if (known === undefined || !historyTimes(known).some((atMs) => corrected.has(atMs))) return;
    await registers.change(
      known,
      (current) =>
        current.copyId === known.copyId ? { ...current, ...redateHistory(current, corrected) } : undefined,
    );
  }

  /**
   * Finds the backups whose timestamps lie in the future. Reads the clocks of this node and of the nodes that
   * store its backups. Returns the time of the clock that is furthest ahead, and the backup times that are
   * later than that.
   */
  async #examine(open: readonly OpenRepository[], run: Run): Promise<{ times: number[]; clockMs: number }> {
    const { core, repositories, repositoryNodes, backupRecords, nowMs } = this.#options;
    const stored = [];
    for (const { volume } of open) {
      const catalogs = await repositories.catalogs(volume.id, run.signal);
      // Postpone correcting the backups' timestamps if a node with backups is unreachable. It would come back
      // with timestamps that still lie in the future, and would seem to have the newest backup.
      if (catalogs.length < backupRecords.places(volume.id).length) return POSTPONED;
      stored.push(...catalogs);
    }
    const places = [...stored.map(({ place }) => place), ...open.flatMap(({ places }) => places)];
    const clockMs = Math.max(
      nowMs(),
      ...await Promise.all(places.map((place) => repositoryNodes.clockMs(place, run))),
    );
    // Do not correct any backup times if even the latest clock reading is implausibly early. A power cut can
    // reset the clocks of all nodes at once.
    if (clockMs < EARLIEST_NOW_MS) return POSTPONED;
    const isAhead = isAheadOf(clockMs);
    const backups = stored.flatMap(({ catalog }) => catalog.backups).filter(({ atMs }) =>
      isAhead(Number(atMs))
    );
    if (!backups.every((backup) => isManaged(backup, run))) return POSTPONED;
    const history = open.flatMap(({ volume }) => this.#historyOf(volume.id)).filter(isAhead);
    // A volume's history of restores contains timestamps that lie in the future. Do not correct them while a
    // node is down. If that node died during a restore, it needs the original timestamps after its restart to
    // find out whether the restore was committed.
    const isAnyAway = core.nodes().some(({ life }) => life === "stale" || life === "failed");
    if (history.length > 0 && isAnyAway) return POSTPONED;
    return { times: [...new Set([...backups.map(({ atMs }) => Number(atMs)), ...history])], clockMs };
  }

  #historyOf(volumeId: string): number[] {
    const register = this.#options.volumeRecords.get(volumeId);
    return register === undefined ? [] : historyTimes(register);
  }
}

/**
 * Returns a corrected timestamp for each backup timestamp that lies in the future. The corrected ones lie
 * just before `atMs`, the time of the new backup.
 */
export function corrections({ future }: TimeCorrections, atMs: number): Map<number, number> {
  return new Map(future.map((wrongMs, i) => [wrongMs, atMs - future.length + i]));
}

function isAheadOf(clockMs: number): (atMs: number) => boolean {
  return (atMs) => atMs > clockMs + MAX_AHEAD_MS;
}
