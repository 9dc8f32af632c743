import { posix } from "node:path";
import { create } from "@bufbuild/protobuf";
import {
  type AppFolders as Directories,
  AppFoldersSchema,
  type Application,
  type FolderVolume,
  type Service,
  type ServiceRelease,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { HomeNode } from "../../../proto/gen/hypercore/v1/home_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { isVolumeName } from "../../../runtime/volumes/names.ts";
import { MAX_DIRECTORIES, withDirectoryVolumes } from "../../spec/directory_volumes.ts";
import { overlaps } from "../../spec/directories.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import type { AppStore } from "../store/app_store.ts";
import { guardsWith } from "../core/present_data.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

export interface AppDirectoriesOptions {
  store: Pick<AppStore, "releases" | "directories" | "rollout" | "revisions">;
  volumeRecords: Pick<VolumeRecords, "holders">;
}

/**
 * Reads an application's directory record, which says which host directories are stored in volumes and which
 * are excluded. Like the volumes, the record outlives the application. Callers must hold the application's
 * lock. See docs/explanations/storage.md.
 */
export class AppDirectories {
  readonly #options: AppDirectoriesOptions;

  constructor(options: AppDirectoriesOptions) {
    this.#options = options;
  }

  /**
   * Returns the application's record of host directories, updated with the mounts of the current services and
   * without the entries of removed volumes.
   */
  of(application: string): Directories {
    const { store, volumeRecords } = this.#options;
    const stored = this.ofNodes(application);
    const { volumes } = stored;
    const services = store.releases(application).map(({ service }) => withDirectoryVolumes(service, volumes))
      .reverse();
    const used = volumesOf(services.map((service) => ({ service })));
    if (used.length + volumes.length + stored.origins.length + stored.mounts.length === 0) return stored;
    // The volume names of a global service (one replica per node) end with a node id, so also match each name
    // without that suffix.
    const existing = new Set(
      volumeRecords.holders().flatMap(({ name }) => [name, name.replace(/\.[0-9a-f]{8}$/, "")]),
    );
    const kept = stored.origins.map((each) =>
      used.includes(each.volume) ? { ...each, isIncomplete: false } : each
    )
      .filter(({ volume, kind, isIncomplete }) =>
        isIncomplete ||
        (kind === "node"
          ? volumes.some((each) => each.volume === volume)
          : existing.has(volume) || used.includes(volume))
      );
    // Count the volumes of the serving revision as existing, because the record of a new volume may not have
    // reached this node yet.
    const served = volumesOf(
      store.revisions.get(application, store.rollout(application)?.value.serving ?? "")?.services ?? [],
    );
    const mounts = guardsWith(services, { ...stored, application, origins: kept }).filter(({ volume }) =>
      (existing.has(volume) || served.includes(volume)) &&
      !kept.some((each) => each.volume === volume && each.isIncomplete)
    );
    return { ...stored, origins: kept, mounts };
  }

  /**
   * Returns the application's stored record of host directories, without the managed directories and backup
   * settings of volumes that have been removed.
   */
  ofNodes(application: string): Directories {
    const { store, volumeRecords } = this.#options;
    const record = store.directories.get(application);
    const outdated = Object.entries(record.outdated).filter(([name, id]) =>
      volumeRecords.holders(name).some((each) => each.id === id)
    );
    const keepsBackup = record.keptBackup !== undefined &&
      volumeRecords.holders().some(({ id, name }) =>
        record.keptBackup!.volumeIds.includes(id) && record.outdated[name] !== id
      );
    const stored = {
      ...record,
      outdated: Object.fromEntries(outdated),
      keptBackup: keepsBackup ? record.keptBackup : undefined,
    };
    if (stored.volumes.length === 0) return stored;
    const used = volumesOf(store.releases(application));
    const volumes = stored.volumes.filter(({ volume }) =>
      used.includes(volume) || volumeRecords.holders(volume).length > 0
    );
    return { ...stored, volumes };
  }

  /**
   * Returns what an application's record of host directories will contain after a change. The directory
   * volumes in `given` are added to the record, and the excluded paths in `given` replace the stored ones.
   * Throws `precondition` if another change has assigned one of the directories to a different volume.
   */
  after(
    application: string,
    { given, action }: { given: Directories | undefined; action: string },
  ): Directories {
    const before = this.of(application);
    if (given === undefined) return before;
    for (const each of given.volumes) checkDirectory(each, { application, action, before });
    const kept = before.volumes.filter(({ path }) => !given.volumes.some((each) => each.path === path));
    const volumes = [...kept, ...given.volumes];
    if (volumes.length + given.excluded.length > MAX_DIRECTORIES) {
      throw cannot(action, "exhausted", `it has more than ${MAX_DIRECTORIES} bind mounts`);
    }
    return create(AppFoldersSchema, { ...before, excluded: given.excluded, volumes });
  }
}

/**
 * Throws `precondition` if one of these volumes is still being seeded with data by an application other than
 * `own`.
 */
export function requireCompleteVolumes(
  volumes: readonly string[],
  { own, ...options }: AppDirectoriesOptions & { store: Pick<AppStore, "directories">; own?: string },
): void {
  const find = ({ origins }: Directories) =>
    origins.find(({ volume, isIncomplete }) => isIncomplete && volumes.includes(volume));
  for (const [application, stored] of volumes.length > 0 ? options.store.directories.all() : []) {
    const found = application !== own && find(stored) && find(new AppDirectories(options).of(application));
    if (!found) continue;
    const reason =
      "the deployment that fills it has not finished; repeat that deployment if it was interrupted";
    throw cannot(`mount volume "${found.volume}"`, "precondition", reason);
  }
}

/** Throws `precondition` if another application has migrated one of these volumes back to Docker, which has made the volume outdated. */
export function requireCurrentVolumes(
  volumes: readonly string[],
  { own, store, volumeRecords }: AppDirectoriesOptions & {
    store: Pick<AppStore, "directories">;
    own: string;
  },
): void {
  for (const [application, { outdated }] of volumes.length > 0 ? store.directories.all() : []) {
    const name = volumes.find((each) =>
      Object.hasOwn(outdated, each) && volumeRecords.holders(each).some(({ id }) => id === outdated[each])
    );
    if (application === own || name === undefined) continue;
    const reason =
      `"${application}" has migrated this volume back to Docker, so the data in the cluster is outdated; ` +
      `run this project in Docker too, or delete the outdated data with "${commandLine`hypercore volume remove ${name}`}" and migrate both projects again with --from-docker`;
    throw cannot(`mount volume "${name}"`, "precondition", reason);
  }
}

function volumesOf(releases: readonly { service: Service }[]): string[] {
  return releases.flatMap(({ service }) => requestedVolumes(service.template));
}

/**
 * Maps each service's name to the node on which it should start. That is the node whose directories are about
 * to become the service's managed directories, or else the node on which the application normally runs (its
 * home node).
 */
export function sourceNodes(
  releases: readonly ServiceRelease[],
  { folders, home }: Pick<Application, "folders"> & { home: HomeNode | undefined },
): Map<string, string> {
  return new Map(releases.flatMap(({ service }) => {
    const { name, template } = service;
    const volumes = requestedVolumes(template);
    const node = folders?.volumes.find(({ volume }) => volumes.includes(volume))?.node ??
      (home && Object.hasOwn(home.replicas, name) && home.node);
    return node ? [[name, node]] : [];
  }));
}

function checkDirectory(
  { path, volume }: FolderVolume,
  { application, action, before }: { application: string; action: string; before: Directories },
): void {
  const isOwn = isVolumeName(volume) && volume.startsWith(`${application}.`);
  if (posix.resolve("/", path) !== path || !isOwn) {
    throw cannot(
      action,
      "invalid",
      `the directory "${path.slice(0, 256)}" needs a normalized path, and a volume of the application`,
    );
  }
  const other = before.volumes.find((each) => overlaps(each.path, path));
  if (other === undefined || other.volume === volume) return;
  throw cannot(
    action,
    "precondition",
    `the directory "${path}" has become the volume ${other.volume} meanwhile; deploy again`,
  );
}
