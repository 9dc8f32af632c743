import { type BackupCatalog, RepositoryService } from "../../proto/gen/hypercore/v1/backup_pb.ts";
import type { PeerNetwork } from "../peer/mod.ts";
import { MAX_DATE_MS } from "./catalog.ts";
import { isSnapshot, type RepositoryFiles } from "./repository.ts";
import { remoteFiles } from "./repository_service.ts";
import type { CatalogChange, RepositoryStore } from "./repository_store.ts";

/** Options of calls to a node. */
interface CallOptions {
  signal?: AbortSignal;
}

/** Access to the backup repositories on this and other nodes. */
export class RepositoryNodes {
  readonly #parts: {
    nodeId: string;
    repositoryStore: RepositoryStore;
    network: Pick<PeerNetwork, "client">;
  };

  constructor(
    parts: { nodeId: string; repositoryStore: RepositoryStore; network: Pick<PeerNetwork, "client"> },
  ) {
    this.#parts = parts;
  }

  /** Returns the catalogs of the repositories on a node. If `volume` is set, returns only the catalogs of that volume. */
  async catalogs(
    nodeId: string,
    { volume, signal }: CallOptions & { volume?: string },
  ): Promise<BackupCatalog[]> {
    if (this.#isSelf(nodeId)) return await this.#parts.repositoryStore.catalogs(volume);
    return (await this.#client(nodeId).listCatalogs({ volume }, { signal })).catalogs.map(checked);
  }

  files(nodeId: string, repository: string): RepositoryFiles {
    if (this.#isSelf(nodeId)) return this.#parts.repositoryStore.files(repository);
    return remoteFiles(this.#parts.network, nodeId, repository);
  }

  /** Changes the catalog of a repository on another node. Returns the new catalog. */
  async change(
    nodeId: string,
    { repository, added, removed = [], prunedAtMs = 0 }: CatalogChange & { repository: string },
    { signal }: CallOptions,
  ): Promise<BackupCatalog> {
    const change = { repository, added, removed: [...removed], prunedAtMs: BigInt(prunedAtMs) };
    return checked((await this.#client(nodeId).changeCatalog(change, { signal })).catalog!);
  }

  /** Mirrors a repository from one node (`from`) to another (`nodeId`). */
  async mirror(
    nodeId: string,
    { repository, from }: { repository: string; from: string },
    { signal }: CallOptions,
  ): Promise<void> {
    await this.#client(nodeId).mirror({ repository, fromNodeId: from }, { signal, timeoutMs: 0 });
  }

  /** Deletes a repository on a node. */
  async remove(nodeId: string, repository: string): Promise<void> {
    if (this.#isSelf(nodeId)) return await this.#parts.repositoryStore.remove(repository);
    await this.#client(nodeId).removeRepository({ repository }, { timeoutMs: 0 });
  }

  #isSelf(nodeId: string): boolean {
    return nodeId === this.#parts.nodeId;
  }

  #client(nodeId: string) {
    return this.#parts.network.client(RepositoryService, nodeId);
  }
}

/**
 * Validates a catalog that another node has sent: omits backups with an invalid snapshot id or time. This prevents argument
 * injection, because snapshot ids are passed to restic as arguments.
 */
function checked(catalog: BackupCatalog): BackupCatalog {
  const isTime = (ms: bigint) => ms > 0n && ms <= MAX_DATE_MS;
  return {
    ...catalog,
    backups: catalog.backups.filter(({ snapshot, atMs }) => isSnapshot(snapshot) && isTime(atMs)),
  };
}
