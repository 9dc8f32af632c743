import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { SavedImage } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { openRoot } from "../../../runtime/trees/foreign_trees.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { removeAll } from "../../../runtime/lib/files.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import { imageKeyOf, type ImageRecords, versionName } from "../../storage/images/image_records.ts";
import type { Images } from "../../storage/images/images.ts";
import type { ScheduleRecords } from "../../scheduling/cron/schedule_records.ts";
import { compareLabels, type Snapshot, tagOf } from "./snapshots.ts";
import type { TargetRepository } from "./target_repository.ts";
import { imagesOf, type ImageVersion } from "../../spec/mounted_images.ts";
import type { PoolRecords } from "../../scheduling/pools/pool_records.ts";

const IMAGE_FILE = "image.tar";

/** The components that are needed to save images in an offsite backup, and to load them again. */
export interface SavedImagesOptions {
  nodeId: string;
  nodeName: string;
  core: Pick<ClusterCore, "list">;
  apps: Pick<AppStore, "names" | "revisions" | "record" | "rollout">;
  schedules: Pick<ScheduleRecords, "list">;
  pools: Pick<PoolRecords, "list">;
  imageRecords: Pick<ImageRecords, "get" | "list" | "put">;
  images: Pick<Images, "save" | "load">;
}

/** A version of an image that no registry has. */
export interface LoadedVersion extends Pick<SavedImage, "digest" | "names"> {
  /** A current or former name of the image. */
  reference: string;
  /**
   * Whether a workload, schedule or serving revision uses this version. Unused versions may have been deleted
   * from all nodes.
   */
  isNeeded: boolean;
}

/**
 * Returns the images that were loaded from archives, including earlier versions that anything still refers
 * to.
 */
export function loadedVersions(
  { core, apps, schedules, pools, imageRecords }: SavedImagesOptions,
): LoadedVersion[] {
  const versions = new Map<string, LoadedVersion>();
  const versionOf = (digest: string, reference: string) => {
    return versions.getOrInsert(digest, { digest, reference, names: [], isNeeded: false });
  };
  // Leave quarantined image names out of the backup. A revoked node has set them, and restoring the backup
  // would make them valid without an operator's review.
  for (const { name, digest, isQuarantined } of imageRecords.list()) {
    if (!isQuarantined) versionOf(digest, name).names.push(name);
  }
  const useImage = ({ imageRef, imageDigest }: ImageVersion, isNeeded: boolean) => {
    const loaded = imageRecords.get(imageRef);
    if (loaded === undefined) return;
    const version = versionOf(imageDigest || loaded.digest, imageRef);
    version.isNeeded ||= isNeeded;
    // Record the image's name in each repository that has it. Several repositories can have the same image
    // digest, for example if two services are built from one Dockerfile.
    const name = versionName(imageRef, version.digest);
    const isNamed = version.digest === loaded.digest && !loaded.isQuarantined;
    if (!isNamed && !version.names.includes(name)) version.names.push(name);
  };
  const use = (request: VmSpawnRequest, isNeeded: boolean) => {
    for (const image of imagesOf(request)) useImage(image, isNeeded);
  };
  for (const { workload, workload: { sourceRequest } } of core.list()) {
    if (sourceRequest?.imageDigest && !hasEnded(workload)) use(sourceRequest, true);
  }
  for (const { request } of [...schedules.list(), ...pools.list()]) use(request, true);
  for (const name of apps.names) {
    const serving = apps.rollout(name)?.value.serving;
    for (const { key, value } of apps.revisions.list(name)) {
      for (const { service } of value.services) use(service.template, key === serving);
    }
  }
  return [...versions.values()];
}

/**
 * Returns the newest snapshot of an image; undefined if there is none. The newest is used because a repair
 * supersedes earlier snapshots.
 */
export function imageSnapshot(snapshots: readonly Snapshot[], digest: string): Snapshot | undefined {
  return snapshots.filter((snapshot) => tagOf(snapshot, "image") === digest)
    .sort((a, b) => compareLabels(tagOf(a, "backup") ?? "", tagOf(b, "backup") ?? "")).at(-1);
}

/**
 * Uploads an image to the offsite backup repository. Returns the reason if this node cannot get the image.
 * Throws if the upload to the repository fails.
 */
export async function uploadImage(
  { digest, reference }: LoadedVersion,
  { images, repository, label }: Pick<SavedImagesOptions, "images"> & {
    repository: TargetRepository;
    label: string;
  },
): Promise<string | undefined> {
  const { workDir, signal } = repository;
  const path = `${workDir}/${IMAGE_FILE}`;
  await using cleanup = new AsyncDisposableStack();
  cleanup.defer(() => removeAll(path));
  try {
    const archive = images.save!(digest, { name: versionName(reference, digest), signal });
    await Deno.writeFile(path, ReadableStream.from(archive));
  } catch (error) {
    signal.throwIfAborted();
    return reasonOf(error);
  }
  await repository.writeFile(IMAGE_FILE, [`image=${digest}`, `backup=${label}`]);
}

/** Downloads an image into the working directory of a repository. */
export async function downloadImage({ snapshot }: SavedImage, repository: TargetRepository): Promise<void> {
  await repository.restoreFile(snapshot);
}

/**
 * Loads an image that {@linkcode downloadImage} has downloaded. Returns the reason if the image is for
 * another platform, or its backup is malformed. A name stays with an image that was loaded or built after the
 * recovery began, which `isChanged` reports by the key of the name's record.
 */
export async function loadImage(
  { snapshot, digest, names }: SavedImage,
  { nodeId, nodeName, images, imageRecords, repository, isChanged, signal }:
    & Omit<SavedImagesOptions, "core" | "apps" | "schedules" | "pools">
    & { repository: TargetRepository; isChanged: (key: string) => boolean; signal: AbortSignal },
): Promise<string | undefined> {
  const dir = `${repository.workDir}/${snapshot}`;
  try {
    using restored = openRoot(dir);
    if (!(await restored.stat(IMAGE_FILE))?.isFile) return `its backup has no regular file ${IMAGE_FILE}`;
    using archive = restored.open(IMAGE_FILE);
    for (const saved of names) {
      const isTaken = (imageRecords.get(saved)?.digest ?? digest) !== digest && isChanged(imageKeyOf(saved));
      const name = isTaken ? versionName(saved, digest) : saved;
      const file = await Deno.open(archive.path);
      await images.load(file.readable, { name, signal });
      if (!name.includes("@")) await imageRecords.put({ name, digest, nodeId, nodeName });
    }
  } catch (error) {
    if (error instanceof RuntimeError && error.code === "not-found") return reasonOf(error);
    throw error;
  } finally {
    await removeAll(dir);
  }
}
