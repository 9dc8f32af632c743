import {
  type Backup,
  type BackupCatalog,
  RepositoryService,
} from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { BackupPlace, BackupRecords } from "./backup_records.ts";
import { MAX_DATE_MS } from "./catalog.ts";
import { isHash, type RepositoryFiles } from "./repository.ts";
import { type FetchContext, fetchRepository, remoteFiles } from "./repository_service.ts";
import type { CatalogChange, RepositoryStore } from "./repository_store.ts";

/** Maximum number of nodes that are asked for their backups at once. Must be lower than the number of connections that a node can have. */
const MAX_ASKED = 32;

interface CallOptions {
  signal?: AbortSignal;
}

interface RepositoryNodesOptions extends FetchContext {
  nodeId: string;
  repositoryStore: RepositoryStore;
}

/** Access to the backup repositories on this and other nodes. */
export class RepositoryNodes {
  readonly #options: RepositoryNodesOptions;

  constructor(options: RepositoryNodesOptions) {
    this.#options = options;
  }

  /** Returns the catalogs of the repositories on a node. If `volume` is set, returns only the catalogs of that volume. */
  async catalogs(
    nodeId: string,
    { volume, signal }: CallOptions & { volume?: string },
  ): Promise<BackupCatalog[]> {
    if (this.#isSelf(nodeId)) return (await this.#options.repositoryStore.catalogs(volume)).map(checked);
    return (await this.#client(nodeId).listCatalogs({ volume }, { signal })).catalogs.map(checked);
  }

  /** Returns the current time on a node that stores backups, in milliseconds since the epoch. */
  async clockMs({ nodeId, volume }: BackupPlace, { signal }: CallOptions): Promise<number> {
    if (this.#isSelf(nodeId)) return Date.now();
    return Number((await this.#client(nodeId).listCatalogs({ volume }, { signal })).clockMs);
  }

  files(nodeId: string, repository: string): RepositoryFiles {
    if (this.#isSelf(nodeId)) return this.#options.repositoryStore.files(repository);
    return remoteFiles(this.#options.network, nodeId, repository);
  }

  /** Changes the catalog of a repository on a node. Returns the new catalog. */
  async change(
    nodeId: string,
    { repository, ...change }: CatalogChange & { repository: string },
    { signal }: CallOptions,
  ): Promise<BackupCatalog> {
    if (this.#isSelf(nodeId)) return checked(await this.#options.repositoryStore.change(repository, change));
    const { added, context, removed = [], lost = [], healed = [], prunedAtMs = 0, isSuspect } = change;
    const request = {
      repository,
      added,
      context,
      removed: [...removed],
      lost: [...lost],
      healed: [...healed],
      isSuspect,
      prunedAtMs: BigInt(prunedAtMs),
    };
    return checked((await this.#client(nodeId).changeCatalog(request, { signal })).catalog!);
  }

  /**
   * Tells a node to verify one of its backup repositories by reading the data back, and returns the
   * repository's catalog. With `isFull`, this can take hours. See {@linkcode RepositoryStore.readBack}.
   */
  async readBack(
    nodeId: string,
    { repository, isFull, signal }: Required<CallOptions> & { repository: string; isFull: boolean },
  ): Promise<BackupCatalog> {
    if (this.#isSelf(nodeId)) {
      return checked(
        await this.#options.repositoryStore.readBack(repository, { isFull, nowMs: Date.now(), signal }),
      );
    }
    return checked(
      (await this.#client(nodeId).readBack({ repository, isFull }, { signal, timeoutMs: 0 })).catalog!,
    );
  }

  /** Mirrors a repository from one node (`from`) to another (`nodeId`). */
  async mirror(
    nodeId: string,
    { repository, from }: { repository: string; from: string },
    { signal }: Required<CallOptions>,
  ): Promise<void> {
    const { repositoryStore, network, beginCopy } = this.#options;
    if (this.#isSelf(nodeId)) {
      return await fetchRepository(repositoryStore, { network, beginCopy, repository, from, signal });
    }
    await this.#client(nodeId).mirror({ repository, fromNodeId: from }, { signal, timeoutMs: 0 });
  }

  /** Deletes a repository on a node. */
  async remove(nodeId: string, repository: string): Promise<void> {
    if (this.#isSelf(nodeId)) return await this.#options.repositoryStore.remove(repository);
    await this.#client(nodeId).removeRepository({ repository }, { timeoutMs: 0 });
  }

  #isSelf(nodeId: string): boolean {
    return nodeId === this.#options.nodeId;
  }

  #client(nodeId: string) {
    return this.#options.network.client(RepositoryService, nodeId);
  }
}

/** A backup of a volume. */
export interface ListedBackup {
  /** Time of the snapshot, in milliseconds since the epoch. */
  atMs: bigint;
  /** Names of the nodes that store the backup. */
  nodes: string[];
}

export interface BackupListOptions {
  core: Pick<ClusterCore, "nodes">;
  repositoryNodes: Pick<RepositoryNodes, "catalogs">;
  backupRecords: BackupRecords;
}

/**
 * Returns the backups of one volume or of all volumes, grouped by volume id and ordered from oldest to newest. Omits backups on
 * nodes that do not respond.
 */
export async function listBackups(
  { core, repositoryNodes, backupRecords }: BackupListOptions,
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
      // Skip an orphaned backup repository, which no cluster record lists for this node and volume.
      if (!places.some((place) => place.nodeId === id && place.volume === of)) continue;
      const times = listed.getOrInsert(of, new Map());
      for (const { atMs } of backups) times.set(atMs, [...times.get(atMs) ?? [], name]);
    }
  }));
  signal.throwIfAborted();
  return new Map(Array.from(listed, ([name, times]) => {
    const backups = Array.from(times, ([atMs, nodes]) => ({ atMs, nodes: nodes.sort() }));
    return [name, backups.sort((a, b) => Number(a.atMs - b.atMs))];
  }));
}

/**
 * Returns a catalog without the backups that have an invalid snapshot id or time. Every catalog is untrusted,
 * because other nodes write even those that this node stores.
 */
function checked(catalog: BackupCatalog): BackupCatalog {
  const isValid = ({ snapshot, atMs }: Backup) => isHash(snapshot) && atMs > 0n && atMs <= MAX_DATE_MS;
  return { ...catalog, backups: catalog.backups.filter(isValid), lost: catalog.lost.filter(isValid) };
}
