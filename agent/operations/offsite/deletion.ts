/**
 * Deletes an application from the offsite backups. Each backup covers the whole cluster, and has a
 * description that lists the volumes and records in it. The deletion rewrites that description without the
 * application, so the backup can still restore all other applications.
 *
 * @module
 */
import { fromBinary } from "@bufbuild/protobuf";
import type {
  DeleteOffsiteApplicationRequest,
  SavedCluster,
  SavedRecord,
} from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { ScheduleRecordSchema } from "../../../proto/gen/hypercore/v1/schedule_pb.ts";
import { isNamedAfter, setAsideFrom } from "../../../runtime/volumes/names.ts";
import { isScheduleOf } from "../../apps/inventory/other_users.ts";
import { secretNameOf } from "../../spec/secrets.ts";
import { isRecordOf } from "./saved_records.ts";
import { backupsIn, tagOf } from "./snapshots.ts";
import type { TargetRepository } from "./target_repository.ts";

/** Which of an application's data to delete from the offsite backups. */
export type Deletion = Omit<DeleteOffsiteApplicationRequest, "$typeName">;

/**
 * Performs a deletion on the node that coordinates the offsite backups. Throws the errors of the offsite
 * target.
 */
export type DeleteApplication = (deletion: Deletion, signal: AbortSignal) => Promise<void>;

/** Deletes the volumes and records of an application from a target, and frees their space. Can be repeated after an interruption. */
export async function deleteFromBackups(repository: TargetRepository, deletion: Deletion): Promise<void> {
  const snapshots = await repository.list();
  const deleted = snapshots.filter((snapshot) =>
    isDeletedVolume({ id: tagOf(snapshot, "id") ?? "", name: tagOf(snapshot, "volume") ?? "" }, deletion)
  );
  const deletedIds = new Set(deleted.map((snapshot) => tagOf(snapshot, "id")));
  const replaced: string[] = [];
  // Each backup has a snapshot that describes it, which must be rewritten without the deleted data. If an
  // earlier deletion was interrupted, a backup has two descriptions with the same label: the old one and the
  // rewritten one. So group them by label. Writing a third would count as an additional backup, and make the
  // oldest backup expire early.
  for (const backups of Map.groupBy(backupsIn(snapshots), ({ label }) => label).values()) {
    const outdated: { id: string; after: SavedCluster }[] = [];
    for (const { id } of backups) {
      const before = await repository.readCluster(id);
      const after = withoutApplication(before, deletion);
      if (after.volumes.length < before.volumes.length || after.records.length < before.records.length) {
        outdated.push({ id, after });
      }
    }
    replaced.push(...outdated.map(({ id }) => id));
    if (outdated.length < backups.length) continue;
    const { tags } = snapshots.find(({ id }) => id === outdated[0].id)!;
    await repository.writeCluster(
      outdated[0].after,
      tags.filter((tag) => !deletedIds.has(/^data=(.+)@/.exec(tag)?.[1] ?? "")),
    );
  }
  // Remove the backups' old manifests before the application's volume snapshots, so that an interruption
  // leaves no backup that lists missing volumes.
  await repository.forget(replaced);
  await repository.forget(deleted.map(({ id }) => id));
  await repository.prune();
}

function withoutApplication(saved: SavedCluster, deletion: Deletion): SavedCluster {
  return {
    ...saved,
    volumes: saved.volumes.filter((volume) => !isDeletedVolume(volume, deletion)),
    records: saved.records.filter((record) => !isDeletedRecord(record, deletion)),
  };
}

function isDeletedVolume(
  { id, name }: { id: string; name: string },
  { application, volumeIds, keptVolumes }: Deletion,
): boolean {
  const isKept = keptVolumes.includes(name) || keptVolumes.includes(setAsideFrom(name) ?? "");
  return volumeIds.includes(id) || (isNamedAfter(application, name) && !isKept);
}

function isDeletedRecord(record: SavedRecord, { application, keptSecrets, keptVolumes }: Deletion): boolean {
  const secret = secretNameOf(record.key);
  if (secret !== undefined) return isNamedAfter(application, secret) && !keptSecrets.includes(secret);
  if (record.key.startsWith("schedule/")) {
    const { request } = fromBinary(ScheduleRecordSchema, record.value);
    return isScheduleOf(request!, { application, externalVolumes: keptVolumes });
  }
  return isRecordOf(application, record);
}
