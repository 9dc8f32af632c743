/**
 * Access to individual files and directories in backups, on nodes or offsite, for `hypercore backup list
 * SOURCE:/PATH` and `hypercore cp --at`. volume_path.ts finds the volume that contains a path, and
 * snapshot_files.ts streams the files from restic to the client.
 */

import { posix } from "node:path";
import { create } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import {
  type BackupFile,
  BackupFileSchema,
  BackupFileService,
  type BackupFilesRequest,
  BackupFilesRequestSchema,
} from "../../../proto/gen/hypercore/v1/backup_files_pb.ts";
import { cannot, reasonOf, RuntimeError, wrapError } from "../../../runtime/lib/errors.ts";
import { Slots } from "../../../runtime/lib/locks.ts";
import { counted } from "../../../runtime/lib/progress.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import type { ClusterView } from "../../cluster/state/cluster_view.ts";
import { clientApi, OWN_DATA } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { principalOf, scopeOf, slotHolder } from "../../rpc/principal.ts";
import type { BackupRecords } from "../../storage/backups/backup_records.ts";
import type { ReadableSnapshot } from "../../storage/backups/restic.ts";
import type { Restorer } from "../../storage/backups/restorer.ts";
import type { VolumeOperations } from "../../storage/volumes/operations.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import { MAX_ARCHIVES } from "../../storage/volumes/volume_service.ts";
import type { Offsite } from "../offsite/offsite.ts";
import { checkPath } from "./path_access.ts";
import { listFiles, openArchive, type SnapshotFile } from "./snapshot_files.ts";
import { findVolumePath } from "./volume_path.ts";
import { all, rules, type Scope } from "../../rpc/scope.ts";
import { ownVolumeOrId } from "../../storage/volumes/volume_scope.ts";

/** Number of files in one message of a listing. */
const FILES_PER_MESSAGE = 500;

export interface BackupFilesOptions {
  apps: Pick<AppStore, "directories">;
  view: Pick<ClusterView, "find">;
  volumeRecords: Pick<VolumeRecords, "get" | "registers">;
  backupRecords: Pick<BackupRecords, "hasKey">;
  operations: Pick<VolumeOperations, "begin">;
  restorer: Pick<Restorer, "openSnapshot">;
  offsite: Pick<Offsite, "state" | "openSnapshot">;
}

/** Serves the files of backups to clients. */
export function serveBackupFiles(options: BackupFilesOptions): Feature {
  // File names are workload data too, so the role `read` may not list them.
  const recorded = { fields: ["source", "path"], isSession: true } as const;
  const rule = { role: "operate", recorded, ...OWN_DATA, scope: "any" } as const;
  // The methods check `source` against the scope, once they know which volume it means.
  const fields = [rules(BackupFilesRequestSchema, all("free", "source path atMs offsite name"))];
  const methods = backupFileService(options);
  return {
    clientApis: [clientApi(BackupFileService, { methods, access: { list: rule, read: rule }, fields })],
  };
}

function backupFileService(options: BackupFilesOptions): ServiceImpl<typeof BackupFileService> {
  const { view, volumeRecords, backupRecords } = options;
  const slots = new Slots("readers of backups", MAX_ARCHIVES);
  const locate = (request: BackupFilesRequest, scope: Scope | undefined) => {
    const found = findVolumePath(request, {
      findWorkload: (name) => view.find(scope?.workload(name) ?? name).workload,
      isVolume: (name) => backupRecords.hasKey(name) || volumeRecords.registers(name).length > 0,
    });
    if (scope !== undefined) ownVolumeOrId(volumeRecords)(found, scope);
    return found;
  };
  return {
    async *list(request, context) {
      using _slot = slots.take(slotHolder(context));
      const { volume, path } = locate(request, scopeOf(context));
      const { signal } = context;
      const snapshot = await selectBackup({ volume, request, scope: scopeOf(context), signal }, options);
      checkPath(
        { volume: snapshot.volume, path, isRecursive: false },
        { ...options, client: principalOf(context) },
      );
      const backup = backupMessage(snapshot);
      const files: BackupFile[] = [];
      try {
        for await (const file of listFiles({ snapshot, path, signal })) {
          if (files.push(fileMessage(file)) === FILES_PER_MESSAGE) yield { backup, files: files.splice(0) };
        }
      } catch (cause) {
        throw unreadable(request, { snapshot, cause });
      }
      yield { backup, files };
    },
    async *read(request, context) {
      using _slot = slots.take(slotHolder(context));
      const { volume, path, innerMounts } = locate(request, scopeOf(context));
      const { signal } = context;
      if (innerMounts.length > 0) {
        const reason = `${
          innerMounts[0]
        } inside this path is a separate volume; copy that volume and ${volume}:${path} separately`;
        throw cannot(`read "${placeOf(request)}" from a backup`, "precondition", reason);
      }
      const snapshot = await selectBackup({ volume, request, scope: scopeOf(context), signal }, options);
      checkPath(
        { volume: snapshot.volume, path, isRecursive: true },
        { ...options, client: principalOf(context) },
      );
      const name = posix.basename(posix.resolve("/", request.name || request.path)) || ".";
      try {
        const { isFolder, sizeBytes: totalBytes, archive } = await openArchive(
          { snapshot, path, signal },
          name,
        );
        yield { backup: backupMessage(snapshot), isFolder };
        using operation = options.operations.begin(snapshot.volume, { kind: "backup-read", totalBytes });
        for await (const data of counted(archive, operation.report)) yield { data };
      } catch (cause) {
        throw unreadable(request, { snapshot, cause });
      }
    },
  };
}

/**
 * Finds a backup of a volume. Uses an offsite backup if the request asks for one, or if the volume has no
 * backups on nodes. Throws `not-found`.
 */
async function selectBackup(
  { volume, request, scope, signal }: {
    volume: string;
    request: BackupFilesRequest;
    scope?: Scope;
    signal: AbortSignal;
  },
  { volumeRecords, backupRecords, restorer, offsite }: BackupFilesOptions,
): Promise<ReadableSnapshot> {
  const choice = { atMs: Number(request.atMs) || undefined, scope, signal };
  const ids = [volume, ...volumeRecords.registers(volume).map(({ id }) => id)];
  const isOnNodes = ids.some((id) => backupRecords.hasKey(id));
  const hasTarget = offsite.state() !== undefined;
  if (request.offsite || (hasTarget && !isOnNodes)) return await offsite.openSnapshot(volume, choice);
  if (!isOnNodes && ids.length === 1 && volumeRecords.get(volume) === undefined) {
    const reason =
      "no workload or volume has this name; outside the project's directory, name a service as APP/SERVICE";
    throw cannot(`find "${volume.slice(0, 128)}"`, "not-found", reason);
  }
  return await restorer.openSnapshot(volume, choice).catch((cause) => {
    if (!hasTarget || !(cause instanceof RuntimeError) || cause.code !== "not-found") throw cause;
    throw wrapError(cause, "not-found", { suffix: "; add --offsite to read from the offsite backups" });
  });
}

function backupMessage({ volume, atMs, node }: ReadableSnapshot) {
  return { volume, atMs: BigInt(atMs), node };
}

function fileMessage({ path, sizeBytes, modifiedAtMs, ...file }: SnapshotFile): BackupFile {
  const numbers = { sizeBytes: BigInt(sizeBytes), modifiedAtMs: BigInt(modifiedAtMs) };
  return create(BackupFileSchema, { ...file, ...numbers, name: posix.basename(path) });
}

function unreadable(
  request: BackupFilesRequest,
  { snapshot, cause }: { snapshot: ReadableSnapshot; cause: unknown },
): RuntimeError {
  const at = new Date(snapshot.atMs).toISOString();
  const reason = reasonOf(cause);
  return cannot(
    `read "${placeOf(request)}" from the backup of ${at}`,
    cause instanceof RuntimeError ? cause.code : "failed",
    reason,
    { cause },
  );
}

function placeOf({ source, path }: BackupFilesRequest): string {
  return `${source}:${path}`.slice(0, 256);
}
