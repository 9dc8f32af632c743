import type { BackupContext } from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { nameWithTime } from "../../../runtime/volumes/names.ts";
import type { Scope } from "../../rpc/scope.ts";
import type { NodeVolumes } from "../volumes/node_volumes.ts";
import type { Registers } from "../volumes/registers.ts";
import type { Restore } from "../volumes/restores.ts";
import { type BackedUpVolume, type BackupRecords, findBackedUp } from "./backup_records.ts";
import type { OffsiteBackup } from "./catalog.ts";
import { snapshotArgument } from "./repository.ts";
import type { RepositoryNodes } from "./repository_nodes.ts";
import { type ReadableSnapshot, type Restic, ResticError } from "./restic.ts";
import type { ReadRepository } from "./sparse_files.ts";
import { newerBackupProblem, unreachableBackups } from "./unreachable_backups.ts";
import type { VolumeRepositories } from "./volume_repositories.ts";
import { wantsImage } from "../volumes/core/mirroring.ts";

export interface RestorerOptions {
  repositories: Pick<VolumeRepositories, "catalogs">;
  backupRecords: BackupRecords;
  registers: Pick<Registers, "records" | "read">;
  volumes: Pick<NodeVolumes, "create" | "restores" | "operations">;
  repositoryNodes: Pick<RepositoryNodes, "files" | "change">;
  restic: Restic;
}

export interface RestoreOptions {
  /**
   * Point in time to restore, in milliseconds since the epoch: the newest backup made at or before this time is used. By default,
   * the newest backup.
   */
  atMs?: number;
  /**
   * Whether only a backup made exactly at `atMs` is acceptable. An older backup could be inconsistent with
   * the backups of other volumes, or bring back data that an earlier restore has discarded.
   */
  isExact?: boolean;
  /** Name of the restored volume. By default the name of the backed-up volume, with the backup's time appended if the name is taken. */
  newName?: string;
  signal: AbortSignal;
}

/**
 * The access to offsite backups that restores need. All methods throw the errors of the offsite target, and
 * `not-found` if no target is set.
 */
export interface OffsiteBackups {
  /** Returns the offsite backups, oldest first. With `scope`, they have only the volumes that the scope may read. */
  listBackups(signal: AbortSignal, scope?: Pick<Scope, "owns">): Promise<OffsiteBackup[]>;
  /** Returns the metadata (node and images) that an offsite backup has recorded, by volume id. */
  readContexts(backupId: string, signal: AbortSignal): Promise<Map<string, BackupContext>>;
  openBackup: Restorer["open"];
  /**
   * Backs up a single machine for a token with this scope. Throws `exhausted` if the scope has just done so.
   * Returns the error of a failed or incomplete backup, which may still have the scope's volumes.
   */
  backUpFor(scope: string, signal: AbortSignal): Promise<Error | undefined>;
}

/** A volume that was created from a backup. */
export interface RestoredVolume {
  name: string;
  /** Time of the backup, in milliseconds since the epoch. */
  atMs: number;
}

/** Creates volumes on this node from backups. It never changes an existing volume. */
export class Restorer {
  readonly #options: RestorerOptions;

  constructor(options: RestorerOptions) {
    this.#options = options;
  }

  /**
   * Restores a volume, given by name or id. A removed volume that is restored under its old name keeps its id
   * and its backups. Any other name creates a new volume. Throws `not-found` if there is no matching backup,
   * and `precondition` if the name is taken.
   */
  async restore(nameOrId: string, { newName, ...options }: RestoreOptions): Promise<RestoredVolume> {
    const { registers, registers: { records }, backupRecords, volumes } = this.#options;
    const volume = findBackedUp(nameOrId, { volumeRecords: records, backupRecords, action: "restore" });
    const { content, atMs, newestMs } = await this.open(volume, options);
    const known = records.get(volume.id);
    // Ask the voting nodes for the volume's current state instead of using the cached one, because another
    // node may have discarded the volume a moment ago.
    const register = known && (await registers.read(known)).value;
    const isTaken = register === undefined || records.holders(volume.name).length > 0;
    const name = newName ?? (isTaken ? nameWithTime(volume.name, atMs) : volume.name);
    if (register?.holder === "" && name === volume.name) {
      await volumes.restores.revive({ register, content, atMs, newestMs });
    } else await volumes.create(name, content, { isImage: wantsImage(register?.mirroring) });
    return { name, atMs };
  }

  /**
   * Finds the backup of a volume. Returns the backup's time, and a function that writes its data. Throws
   * `not-found` if there is no backup, `precondition` if it is damaged, and `unavailable` if only an
   * unreachable node has it.
   */
  async open(
    volume: BackedUpVolume,
    { atMs, isExact, signal }: Omit<RestoreOptions, "newName">,
  ): Promise<Omit<Restore, "register">> {
    const { restic, repositoryNodes } = this.#options;
    await restic.require();
    const { place, backup: { snapshot, workload, target, ...backup }, key, newestMs, isLost } = await this
      .#find(
        volume,
        {
          atMs,
          isExact,
          signal,
        },
      );
    if (isLost) {
      const reason = `its backup of ${
        new Date(Number(backup.atMs)).toISOString()
      } is damaged; choose an earlier one with --at`;
      throw cannot(`restore volume "${volume.name}"`, "precondition", reason);
    }
    if (isExact && Number(backup.atMs) !== atMs) {
      throw cannot(`restore volume "${volume.name}"`, "not-found", "that backup no longer exists");
    }
    const run = { ...key, files: repositoryNodes.files(place.nodeId, key.repository), signal };
    const suspect = async (error: unknown): Promise<never> => {
      if (error instanceof ResticError) {
        await repositoryNodes.change(
          place.nodeId,
          { repository: key.repository, isSuspect: true },
          { signal },
        )
          .catch(() => {}); // Ignore a failure to mark the repository as suspect. The original restic error is thrown below.
      }
      throw error;
    };
    const sizeBytes = await restic.sizeOf(snapshot, run).catch(suspect);
    const fill = async (dir: string, failed?: AbortSignal) => {
      using scope = new AbortScope([signal, failed]);
      using operation = this.#options.volumes.operations.begin(volume.name, {
        kind: "restore",
        totalBytes: sizeBytes,
      });
      await restic.restore(snapshot, {
        ...run,
        target: dir,
        onProgress: operation.report,
        signal: scope.signal,
      }).catch(suspect);
    };
    const read: ReadRepository = (args, onStdout) => restic.run(args, { ...run, onStdout });
    const directoriesAmong = (paths: readonly string[]) =>
      directoriesInSnapshot(snapshot, { paths, read }).catch(suspect);
    const content = { workload, target, sizeBytes, directoriesAmong, fill };
    return { atMs: Number(backup.atMs), newestMs, content };
  }

  /**
   * Finds the backup of a volume, given by name or id, in order to read single files. Also works for a backup
   * in which other files are damaged. Throws the errors of {@linkcode findBackedUp}.
   */
  async openSnapshot(
    nameOrId: string,
    choice: Pick<RestoreOptions, "atMs" | "signal">,
  ): Promise<ReadableSnapshot> {
    const { restic, repositoryNodes, registers: { records: volumeRecords }, backupRecords } = this.#options;
    const volume = findBackedUp(nameOrId, { volumeRecords, backupRecords, action: "read a backup of" });
    const { place, backup, key } = await this.#find(volume, choice);
    const files = repositoryNodes.files(place.nodeId, key.repository);
    return {
      id: backup.snapshot,
      volume: volume.name,
      atMs: Number(backup.atMs),
      node: place.nodeName,
      read: (args, output) => restic.run(args, { ...key, ...output, files }),
    };
  }

  async #find(
    { id, name }: BackedUpVolume,
    { atMs = Infinity, isExact, signal }: Omit<RestoreOptions, "newName">,
  ) {
    const { repositories, backupRecords } = this.#options;
    const refuse = (reason: string) => cannot(`find a backup of volume "${name}"`, "not-found", reason);
    const key = backupRecords.key(id);
    if (key === undefined) throw refuse("it has no backups");
    const catalogs = await repositories.catalogs(id, signal);
    const stored = catalogs.flatMap(({ place, catalog: { backups, lost } }) => [
      ...backups.map((backup) => ({ place, backup, isLost: false })),
      ...lost.map((backup) => ({ place, backup, isLost: true })),
    ]).sort((a, b) => Number(b.backup.atMs - a.backup.atMs) || Number(a.isLost) - Number(b.isLost));
    const found = stored.find(({ backup }) => backup.atMs <= atMs);
    if (found !== undefined) {
      const unreachable = isExact ? [] : unreachableBackups(backupRecords.places(id), catalogs);
      const problem = newerBackupProblem(unreachable, {
        chosenMs: Number(found.backup.atMs),
        wantedMs: atMs,
      });
      if (problem === undefined) return { ...found, key, newestMs: Number(stored[0].backup.atMs) };
      throw cannot(`choose a backup of volume "${name}"`, "unavailable", problem);
    }
    if (stored.length > 0) {
      const oldest = new Date(Number(stored.at(-1)!.backup.atMs)).toISOString();
      throw refuse(`all its backups are newer than that time; the oldest is from ${oldest}`);
    }
    const places = backupRecords.places(id).map(({ nodeName }) => `"${nodeName}"`).join(" and ");
    throw refuse(
      places === "" ? "it has no backups" : `its backups are on ${places}, which cannot be reached`,
    );
  }
}

/** Returns those of the paths that are directories in a volume's snapshot. Each path begins with a slash. */
export async function directoriesInSnapshot(
  snapshot: string,
  { paths, read }: { paths: readonly string[]; read: ReadRepository },
): Promise<string[]> {
  const wanted = paths.map((path) => `/data${path}`);
  const found = new Set<string>();
  const decoder = new TextDecoder();
  let rest = "";
  await read(["ls", "--no-lock", "--json", snapshotArgument(snapshot), ...wanted], (chunk) => {
    const lines = (rest + decoder.decode(chunk, { stream: true })).split("\n");
    rest = lines.pop()!;
    for (const { path, type } of lines.map((line) => JSON.parse(line))) {
      if (type === "dir" && wanted.includes(path)) found.add(path);
    }
  });
  return paths.filter((_, index) => found.has(wanted[index]));
}
