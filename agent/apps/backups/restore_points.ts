import { create } from "@bufbuild/protobuf";
import { type BackupContext, BackupContextSchema } from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { ownerByName, setAsideFrom } from "../../../runtime/volumes/names.ts";
import type { Scope } from "../../rpc/scope.ts";
import { adviseNodeLost } from "../../spec/advice.ts";
import type { BackupRecords } from "../../storage/backups/backup_records.ts";
import { offsiteRestorePoints, type RestorePoint, restorePointsOf } from "../../storage/backups/catalog.ts";
import type { OffsiteBackups } from "../../storage/backups/restorer.ts";
import { type UnreachableBackup, unreachableBackups } from "../../storage/backups/unreachable_backups.ts";
import type { VolumeRepositories } from "../../storage/backups/volume_repositories.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { AppStore } from "../store/app_store.ts";
import type { AppVolumes, UsedVolume } from "../volumes/app_volumes.ts";
import type { RunImage } from "../core/image_versions.ts";
import type { AppInventory } from "../inventory/mod.ts";
import type { DataImages } from "../versions/data_images.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";

/** Advice for error messages about an unreachable node. */
export const WAY_OUT = `bring it back, or if it is gone for good, ${adviseNodeLost()}`;

export interface RestorePointsOptions {
  nodeId: string;
  store: Pick<AppStore, "record">;
  appVolumes: Pick<AppVolumes, "used">;
  inventory: Pick<AppInventory, "volumes" | "listsName">;
  dataImages: Pick<DataImages, "of">;
  manager: Pick<WorkloadManager, "usersOf">;
  volumeRecords: Pick<VolumeRecords, "holders">;
  repositories: Pick<VolumeRepositories, "catalogs">;
  backupRecords: Pick<BackupRecords, "places">;
  offsite: Pick<OffsiteBackups, "listBackups" | "readContexts" | "backUpFor">;
}

/** A time to which an application can be restored. */
export interface AppRestorePoint {
  atMs: number;
  /**
   * The volumes in the restore point. They may have been deleted since, and other volumes may now have their
   * names.
   */
  volumes: { id: string; name: string }[];
  /**
   * Ids of volumes that were backed up together with this restore point, but are not known to belong to the
   * application now.
   */
  missingIds: string[];
  /** Names of the nodes that store the backups. */
  nodes: string[];
  /** Whether the restore point is unusable, because one of its backups was damaged on disk. */
  isLost?: boolean;
  hasImages: boolean;
  /** Returns the metadata (node and images) that each volume's backup records, by volume id. */
  readContexts(): Promise<ReadonlyMap<string, BackupContext>>;
}

/** The restore points of an application, oldest first. */
export interface ListedRestorePoints {
  restorePoints: AppRestorePoint[];
  /** A message for each volume whose backups are all unreachable. */
  unreachable: string[];
  /** The volumes' backups that are newer than their reachable ones. */
  newer: UnreachableBackup[];
}

/**
 * Where to read restore points from: the offsite target if `isOffsite` is set, otherwise the cluster's nodes.
 */
export interface Source {
  isOffsite: boolean;
  /** The scope of the client's token. It sees no offsite backups of a name's former owner. */
  scope?: Scope;
  signal: AbortSignal;
}

/**
 * Decides which volumes belong in an application's restore points, and finds the existing restore points.
 * Also works for applications that are not deployed.
 */
export class RestorePoints {
  readonly #options: RestorePointsOptions;

  constructor(options: RestorePointsOptions) {
    this.#options = options;
  }

  /**
   * Returns the volumes that a new restore point would contain: the volumes that the services use or, while
   * the application is down, all of its volumes that are not set aside.
   */
  currentVolumes(application: string): UsedVolume[] {
    const { store, appVolumes, inventory, volumeRecords } = this.#options;
    if (store.record(application) !== undefined) return appVolumes.used(application);
    const primaries = volumeRecords.holders();
    return inventory.volumes(application).filter(({ state }) => state === "unused")
      .flatMap(({ id }) => primaries.filter((primary) => primary.id === id));
  }

  /**
   * Returns the metadata (node, applications and images) to store with a backup of each of these local
   * volumes, by volume name.
   */
  contextsOf(volumes: readonly string[]): Map<string, BackupContext> {
    const { nodeId, manager, dataImages } = this.#options;
    const applicationsOf = (volume: string) =>
      new Set([
        ownerByName(volume),
        ...manager.usersOf(volume).flatMap(({ spec }) => spec.replica?.application ?? []),
      ]);
    const known = Array.from(new Set(volumes.flatMap((volume) => [...applicationsOf(volume)])), (name) => ({
      name,
      images: dataImages.of(name),
      volumeIds: requiredOf(this.currentVolumes(name)).map(({ id }) => id),
    })).filter(({ images }) => images.length > 0);
    return new Map(volumes.map((volume) => {
      const applications = known.filter(({ name }) => applicationsOf(volume).has(name));
      return [volume, create(BackupContextSchema, { nodeId, applications })];
    }));
  }

  async list(application: string, { isOffsite, scope, signal }: Source): Promise<ListedRestorePoints> {
    if (!isOffsite) return await this.#onNodes(application, signal);
    const { appVolumes, inventory, offsite } = this.#options;
    const used = appVolumes.used(application);
    // Match volumes by name, because the inventory does not list a deleted volume that has only offsite
    // backups.
    const isListed = inventory.listsName(application);
    const isOwn = ({ name }: { name: string }) =>
      used.some((each) => each.name === name) || (isListed(name) && setAsideFrom(name) === undefined);
    const backups = (await offsite.listBackups(signal, scope)).map(({ id, volumes }) => ({
      id,
      volumes: volumes.filter(isOwn),
    }));
    const restorePoints = offsiteRestorePoints(used, backups).map(({ id, atMs, volumes }) => ({
      atMs,
      volumes: volumes.toSorted((a, b) => compareTexts(a.name, b.name)),
      missingIds: [],
      nodes: [],
      hasImages: volumes.some(({ hasImages }) => hasImages),
      readContexts: () => offsite.readContexts(id, signal),
    }));
    return { restorePoints, unreachable: [], newer: [] };
  }

  /** Makes an offsite backup for a token with a scope. Returns the application's restore point in it. */
  async createOffsite(
    application: string,
    { scope, signal }: { scope: Scope; signal: AbortSignal },
  ): Promise<RestorePoint> {
    const beganMs = Date.now();
    const failure = await this.#options.offsite.backUpFor(scope.name, signal);
    const { restorePoints } = await this.list(application, { isOffsite: true, scope, signal });
    const made = restorePoints.findLast(({ atMs }) => atMs >= beganMs);
    if (made !== undefined) {
      return {
        atMs: made.atMs,
        volumes: made.volumes.map(({ name }) => name),
        nodes: [],
      };
    }
    const reason = "offsite backups include none of its volumes";
    throw failure ?? cannot(`back up "${application}"`, "precondition", reason);
  }

  async #onNodes(application: string, signal: AbortSignal): Promise<ListedRestorePoints> {
    const { appVolumes, inventory } = this.#options;
    const requiredIds = requiredOf(appVolumes.used(application)).map(({ id }) => id);
    const volumes = inventory.volumes(application).filter(({ state }) => state !== "set-aside");
    const histories = await Promise.all(volumes.map(async ({ id, name, createdAtMs, state, isOwned }) => ({
      id,
      name,
      createdAtMs,
      state,
      isOwned,
      isRequired: requiredIds.includes(id),
      ...await this.#backupsOf(id, { application, signal }),
    })));
    const intact = new Map(
      restorePointsOf(
        histories.map((each) => ({ ...each, backups: each.backups.filter(({ isLost }) => !isLost) })),
      )
        .map((each) => [each.atMs, each]),
    );
    const byTime = Map.groupBy(histories.flatMap(({ backups }) => backups), ({ atMs }) => atMs);
    // Find the volumes that the application owns or is using. A backup that contains none of them, such as
    // one of only external volumes while the application is down, is not one of its restore points.
    const ownIds = histories.filter(({ isOwned, state }) => isOwned || state === "used").map(({ id }) => id);
    const isOwn = ({ atMs }: { atMs: number }) =>
      byTime.get(atMs)!.some(({ id, required }) => ownIds.includes(id) || required !== undefined);
    const restorePoints = restorePointsOf(histories).filter(isOwn).map(({ atMs, volumes: ids, nodes }) => {
      const backups = byTime.get(atMs)!;
      const contexts = new Map(backups.flatMap(({ id, context }) => context ? [[id, context]] : []));
      return {
        atMs,
        volumes: histories.filter(({ id }) => ids.includes(id)).map(({ id, name }) => ({ id, name })),
        missingIds: [...new Set(backups.flatMap((backup) => backup.volumes))].filter((id) =>
          !ids.includes(id)
        ),
        nodes: intact.get(atMs)?.nodes ?? nodes,
        isLost: !intact.has(atMs),
        hasImages: recordedImages(application, contexts.values()).length > 0,
        readContexts: () => Promise.resolve(contexts),
      };
    });
    // Consider only the volumes that the services still use. Unreachable backups of any other volume must not
    // block the restore.
    const needed = histories.filter(({ name }) =>
      requiredIds.length === 0 || histories.some((each) => each.name === name && each.state === "used")
    );
    const unreachable = needed.filter(({ backups }) => backups.length === 0).flatMap((each) =>
      this.#unreachable(each)
    );
    return { restorePoints, unreachable: unreachable.sort(), newer: needed.flatMap(({ newer }) => newer) };
  }

  /** Returns the backups of a volume on all reachable nodes, and the newer ones on unreachable nodes. */
  async #backupsOf(id: string, { application, signal }: { application: string; signal: AbortSignal }) {
    const { repositories, backupRecords } = this.#options;
    const catalogs = await repositories.catalogs(id, signal);
    const backups = catalogs.flatMap(({ place, catalog }) =>
      [...catalog.backups, ...catalog.lost].map((backup) => {
        const context: BackupContext | undefined = catalog.contexts[backup.context];
        return {
          id,
          atMs: Number(backup.atMs),
          volumes: backup.volumes,
          required: context?.applications.find(({ name }) => name === application)?.volumeIds,
          node: place.nodeName,
          isLost: catalog.lost.includes(backup),
          context,
        };
      })
    );
    return { backups, newer: unreachableBackups(backupRecords.places(id), catalogs) };
  }

  /**
   * Returns a message that names the unreachable nodes that store a volume's backups, or an empty list if no
   * node is known to store any.
   */
  #unreachable({ id, name }: { id: string; name: string }): string[] {
    const places = this.#options.backupRecords.places(id).map(({ nodeName }) => `"${nodeName}"`).join(
      " and ",
    );
    if (places === "") return [];
    return [`the backups of volume "${name}" are on ${places}, which cannot be reached; ${WAY_OUT}`];
  }
}

/**
 * Returns the images that the metadata of a restore point records for an application, or an empty list if it
 * records none.
 */
export function recordedImages(application: string, contexts: Iterable<BackupContext>): RunImage[] {
  return [...contexts].flatMap(({ applications }) => applications).find(({ name }) => name === application)
    ?.images ?? [];
}

/**
 * Returns the volumes that a complete restore point must contain: the volumes with periodic backups, or all
 * volumes if none has periodic backups.
 */
function requiredOf(volumes: readonly UsedVolume[]): readonly UsedVolume[] {
  const planned = volumes.filter(({ plan }) => plan !== undefined);
  return planned.length > 0 ? planned : volumes;
}
