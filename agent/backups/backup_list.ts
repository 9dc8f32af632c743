import { Semaphore } from "../../runtime/lib/locks.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import type { BackupRecords } from "./backup_records.ts";
import type { RepositoryNodes } from "./repository_nodes.ts";

/** Maximum number of nodes that are asked for their backups at once. Must be lower than the number of connections that a node can have. */
const MAX_ASKED = 32;

/** A backup of a volume. */
export interface ListedBackup {
  /** Time of the snapshot, milliseconds since the epoch. */
  atMs: bigint;
  /** Names of the nodes that store the backup. */
  nodes: string[];
}

/** Dependencies of {@linkcode listBackups}. */
export interface BackupListParts {
  core: Pick<ClusterCore, "nodes">;
  repositoryNodes: Pick<RepositoryNodes, "catalogs">;
  backupRecords: BackupRecords;
}

/**
 * Returns the backups of one volume or of all volumes, grouped by volume id and ordered from oldest to newest. Omits backups on
 * nodes that do not respond.
 */
export async function listBackups(
  { core, repositoryNodes, backupRecords }: BackupListParts,
  { volume, signal }: { volume?: string; signal: AbortSignal },
): Promise<Map<string, ListedBackup[]>> {
  const places = backupRecords.places(volume);
  const live = core.nodes().filter(({ id, life }) =>
    life === "live" && places.some(({ nodeId }) => nodeId === id)
  );
  const listed = new Map<string, Map<bigint, string[]>>();
  const calls = new Semaphore(MAX_ASKED);
  await Promise.all(live.map(async ({ id, name }) => {
    const catalogs = await calls.run(() => repositoryNodes.catalogs(id, { volume, signal }), signal).catch(
      () => [],
    );
    for (const { repository, backups } of catalogs) {
      const of = repository.slice(0, repository.lastIndexOf("@"));
      // Skips orphaned repositories, to which no record refers.
      if (!places.some((place) => place.nodeId === id && place.volume === of)) continue;
      const times = listed.get(of) ?? new Map<bigint, string[]>();
      listed.set(of, times);
      for (const { atMs } of backups) times.set(atMs, [...times.get(atMs) ?? [], name]);
    }
  }));
  signal.throwIfAborted();
  return new Map(Array.from(listed, ([name, times]) => {
    const backups = Array.from(times, ([atMs, nodes]) => ({ atMs, nodes: nodes.sort() }));
    return [name, backups.sort((a, b) => Number(a.atMs - b.atMs))];
  }));
}
