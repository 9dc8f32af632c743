/**
 * Deletes an application or a scope from the offsite backups. Each backup covers the whole cluster, and has a
 * description that lists the volumes and records in it. The deletion rewrites that description without the
 * application, so the backup can still restore all other applications.
 *
 * @module
 */
import { equals, fromBinary } from "@bufbuild/protobuf";
import {
  type DeleteOffsiteApplicationRequest,
  type SavedCluster,
  SavedClusterSchema,
  type SavedImage,
  type SavedRecord,
  type SavedVolume,
} from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { ScheduleRecordSchema } from "../../../proto/gen/hypercore/v1/schedule_pb.ts";
import { ScopeRulesSchema, TokenRecordSchema } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { workloadOfVolume } from "../../../runtime/volumes/generated_names.ts";
import { isNamedAfter, ownerOfResource, setAsideFrom } from "../../../runtime/volumes/names.ts";
import { isScheduleOf } from "../../apps/inventory/other_users.ts";
import { SCOPE_PREFIX } from "../../cluster/secrets/scope_records.ts";
import { TOKEN_PREFIX } from "../../cluster/secrets/token_records.ts";
import { scopeContains, scopeCovers } from "../../spec/scope_names.ts";
import { secretNameOf } from "../../spec/secrets.ts";
import { repositoryIn } from "../../storage/images/built_images.ts";
import { applicationOf } from "./saved_records.ts";
import { backupsIn, compareLabels, type Snapshot, tagOf } from "./snapshots.ts";
import type { TargetRepository } from "./target_repository.ts";
import { POOL_PREFIX } from "../../scheduling/pools/pool_records.ts";

/** Which of an application's data to delete from the offsite backups. */
export type Deletion =
  & Omit<DeleteOffsiteApplicationRequest, "$typeName" | "scope" | "keptRepositories">
  & Partial<Pick<DeleteOffsiteApplicationRequest, "scope" | "keptRepositories">>;

/**
 * Performs a deletion on the node that coordinates the offsite backups. Throws the errors of the offsite
 * target.
 */
export type DeleteApplication = (deletion: Deletion, signal: AbortSignal) => Promise<void>;

/** Deletes the volumes and records of an application from a target, and frees their space. Can be repeated after an interruption. */
export async function deleteFromBackups(repository: TargetRepository, asked: Deletion): Promise<void> {
  const snapshots = await repository.list();
  const volumeIds = [...asked.volumeIds, ...await volumesOfWorkloads(repository, { snapshots, asked })];
  const deletion = { ...asked, volumeIds };
  const deleted = snapshots.filter((snapshot) =>
    isDeletedVolume({ id: tagOf(snapshot, "id") ?? "", name: tagOf(snapshot, "volume") ?? "" }, deletion)
  );
  const deletedIds = new Set(deleted.map((snapshot) => tagOf(snapshot, "id")));
  const replaced: string[] = [];
  const keptImages = new Set<string>();
  // Each backup has a snapshot that describes it, which must be rewritten without the deleted data. If an
  // earlier deletion was interrupted, a backup has two descriptions with the same label: the old one and the
  // rewritten one. So group them by label. Writing a third would count as an additional backup, and make the
  // oldest backup expire early.
  for (const backups of Map.groupBy(backupsIn(snapshots), ({ label }) => label).values()) {
    const outdated: { id: string; after: SavedCluster }[] = [];
    for (const { id } of backups) {
      const before = await repository.readCluster(id);
      const after = withoutDeleted(before, deletion);
      for (const { snapshot } of after.images) keptImages.add(snapshot);
      if (!equals(SavedClusterSchema, before, after)) outdated.push({ id, after });
    }
    replaced.push(...outdated.map(({ id }) => id));
    if (outdated.length < backups.length) continue;
    const { tags } = snapshots.find(({ id }) => id === outdated[0].id)!;
    const { after } = outdated[0];
    const isOutdated = (tag: string) =>
      tag.startsWith("needs=")
        ? !after.images.some(({ snapshot }) => `needs=${snapshot}`.startsWith(tag))
        : deletedIds.has(/^data=(.+)@/.exec(tag)?.[1] ?? "");
    await repository.writeCluster(after, tags.filter((tag) => !isOutdated(tag)));
  }
  // Remove the backups' old manifests before the application's volume snapshots, so that an interruption
  // leaves no backup that lists missing volumes.
  await repository.forget(replaced);
  // After an interruption, no description says whose an image was. So delete all images that none lists.
  const deletedImages = deletion.scope
    ? finishedImages(snapshots).filter(({ id }) => !keptImages.has(id))
    : [];
  await repository.forget([...deleted, ...deletedImages].map(({ id }) => id));
  await repository.prune();
}

/**
 * Returns the ids of the volumes that are named after a single workload of the deleted scope. Once the workload is
 * removed, only the backups know whose they are.
 */
async function volumesOfWorkloads(
  repository: TargetRepository,
  { snapshots, asked: { scope, keptVolumes } }: { snapshots: readonly Snapshot[]; asked: Deletion },
): Promise<string[]> {
  if (!scope) return [];
  const workloadIds = new Set<string | undefined>();
  const volumes: SavedVolume[] = [];
  for (const backup of backupsIn(snapshots)) {
    const saved = await repository.readCluster(backup.id);
    for (const { id, request } of saved.workloads) {
      if (scopeCovers(scope, request?.name ?? "")) workloadIds.add(id);
    }
    volumes.push(...saved.volumes);
  }
  return volumes.filter(({ name }) => workloadIds.has(workloadOfVolume(name)) && !keptVolumes.includes(name))
    .map(({ id }) => id);
}

/** Returns the snapshots of images, except those that a backup in progress may have uploaded. */
function finishedImages(snapshots: readonly Snapshot[]): Snapshot[] {
  const newest = backupsIn(snapshots).at(-1)?.label ?? "";
  return snapshots.filter((each) =>
    tagOf(each, "image") !== undefined && compareLabels(tagOf(each, "backup") ?? "", newest) <= 0
  );
}

function withoutDeleted(saved: SavedCluster, deletion: Deletion): SavedCluster {
  const volumes = saved.volumes.filter((volume) => !isDeletedVolume(volume, deletion));
  const { scope, keptSecrets, keptRepositories = [] } = deletion;
  if (!scope) {
    return {
      ...saved,
      volumes,
      records: saved.records.filter((record) => !isDeletedRecord(record, deletion)),
    };
  }
  return {
    ...saved,
    volumes,
    records: saved.records.filter((record) => !isRecordIn(scope, record, keptSecrets)),
    workloads: saved.workloads.filter(({ request }) => !scopeCovers(scope, request?.name ?? "")),
    images: saved.images.flatMap((image) => withoutBuilds(image, { scope, keptRepositories })),
  };
}

/** Returns an image without its names among a scope's builds; nothing if it has no other name. */
function withoutBuilds(
  image: SavedImage,
  { scope, keptRepositories }: { scope: string; keptRepositories: readonly string[] },
): SavedImage[] {
  const names = image.names.filter((name) => {
    const repository = repositoryIn(scope, name);
    return repository === undefined || keptRepositories.includes(repository);
  });
  return names.length === 0 && image.names.length > 0 ? [] : [{ ...image, names }];
}

function isRecordIn(scope: string, record: SavedRecord, keptSecrets: readonly string[]): boolean {
  const { key, value } = record;
  const secret = secretNameOf(key);
  if (secret !== undefined) {
    return scopeCovers(scope, ownerOfResource(secret)) && !keptSecrets.includes(secret);
  }
  if (key.startsWith(SCOPE_PREFIX)) return scopeContains(scope, fromBinary(ScopeRulesSchema, value).scope);
  if (key.startsWith(TOKEN_PREFIX)) {
    return scopeContains(scope, fromBinary(TokenRecordSchema, value).token?.scope ?? "");
  }
  if (key.startsWith(POOL_PREFIX)) return scopeCovers(scope, key.slice(POOL_PREFIX.length));
  const name = key.startsWith("schedule/")
    ? fromBinary(ScheduleRecordSchema, value).request?.name
    : applicationOf(record);
  return scopeCovers(scope, name ?? "");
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
  return applicationOf(record) === application;
}
