import { RuntimeError } from "../../runtime/errors.ts";
import type { NodeVolumes } from "../workloads/node_volumes.ts";
import type { VolumeRecords } from "../workloads/volume_records.ts";
import type { BackupRecords } from "./backup_records.ts";
import { newestBackup } from "./catalog.ts";
import type { RepositoryNodes } from "./repository_nodes.ts";
import type { Restic } from "./restic.ts";
import type { StoredCatalog, VolumeRepositories } from "./volume_repositories.ts";

/** Dependencies of {@linkcode Restorer}. */
export interface RestorerParts {
  repositories: Pick<VolumeRepositories, "catalogs">;
  backupRecords: BackupRecords;
  volumeRecords: Pick<VolumeRecords, "holders">;
  volumes: Pick<NodeVolumes, "create">;
  repositoryNodes: Pick<RepositoryNodes, "files">;
  restic: Restic;
}

/** Options of {@linkcode Restorer.restore}. */
export interface RestoreOptions {
  /**
   * Point in time to restore, in milliseconds since the epoch: the newest backup made at or before this time is used. By default,
   * the newest backup.
   */
  atMs?: number;
  /** Name of the new volume. By default the name of the backed-up volume, with the backup's time appended if the name is taken. */
  newName?: string;
  /** Id of a failed node. The new volume replaces that node's volume of the same name. */
  lostNodeId?: string;
  signal: AbortSignal;
}

/** A volume that was created from a backup. */
export interface RestoredVolume {
  name: string;
  /** Time of the backup, milliseconds since the epoch. */
  atMs: number;
}

/** Creates volumes of this node from backups. It never changes an existing volume. */
export class Restorer {
  readonly #parts: RestorerParts;

  constructor(parts: RestorerParts) {
    this.#parts = parts;
  }

  /** Restores a volume. Throws `not-found` if it has no matching backup, and `precondition` if the new name is taken. */
  async restore(
    volume: string,
    { atMs, newName, lostNodeId, signal }: RestoreOptions,
  ): Promise<RestoredVolume> {
    const { restic, repositoryNodes, volumes, volumeRecords } = this.#parts;
    await restic.require();
    const { place, backup, key } = await this.#find(volume, { atMs, signal });
    const backupMs = Number(backup.atMs);
    const isTaken = volumeRecords.holders(volume).length > 0;
    const name = newName ?? (isTaken ? `${volume}-${timeSuffix(backupMs)}` : volume);
    const files = repositoryNodes.files(place.nodeId, key.repository);
    const sizeBytes = await restic.sizeOf(backup.snapshot, { ...key, files, signal });
    await volumes.create({ name, workload: backup.workload, target: backup.target }, {
      sizeBytes,
      replaced: lostNodeId,
      fill: (target) => restic.restore(backup.snapshot, { ...key, files, target, signal }),
    });
    return { name, atMs: backupMs };
  }

  async #find(volume: string, { atMs = Infinity, signal }: { atMs?: number; signal: AbortSignal }) {
    const { repositories, backupRecords } = this.#parts;
    const refuse = (reason: string) =>
      new RuntimeError("not-found", `Cannot restore volume "${volume.slice(0, 128)}": ${reason}`);
    const key = backupRecords.key(volume);
    if (key === undefined) throw refuse("it has no backups");
    const catalogs = await repositories.catalogs(volume, signal);
    const newestOf = ({ catalog }: StoredCatalog) => newestBackup(catalog, atMs);
    const [newest] = catalogs.toSorted((a, b) =>
      Number((newestOf(b)?.atMs ?? 0n) - (newestOf(a)?.atMs ?? 0n))
    );
    const backup = newest && newestOf(newest);
    if (backup !== undefined) return { place: newest.place, backup, key };
    if (catalogs.some(({ catalog }) => catalog.backups.length > 0)) {
      throw refuse("all its backups are younger");
    }
    const places = backupRecords.places(volume).map(({ nodeName }) => `"${nodeName}"`).join(" and ");
    throw refuse(
      places === "" ? "it has no backups" : `its backups are on ${places}, which cannot be reached`,
    );
  }
}

/** Formats a time as `YYYYMMDD-HHMMSS` in UTC, for the name of a volume. */
export function timeSuffix(ms: number): string {
  return new Date(ms).toISOString().slice(0, 19).replace(/[-:]/g, "").replace("T", "-");
}
