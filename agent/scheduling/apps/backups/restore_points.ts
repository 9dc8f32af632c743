import { create } from "@bufbuild/protobuf";
import { type BackupContext, BackupContextSchema } from "../../../../proto/gen/hypercore/v1/backup_pb.ts";
import { ownerByName, setAsideFrom } from "../../../../runtime/volumes/names.ts";
import { adviseNodeLost } from "../../../spec/advice.ts";
import type { BackupRecords } from "../../../storage/backups/backup_records.ts";
import { offsiteRestorePoints, restorePointsOf } from "../../../storage/backups/catalog.ts";
import type { OffsiteBackups } from "../../../storage/backups/restorer.ts";
import type { VolumeRepositories } from "../../../storage/backups/volume_repositories.ts";
import type { VolumeRecords } from "../../../storage/volumes/volume_records.ts";
import type { WorkloadManager } from "../../../workloads/manager.ts";
import type { AppStore } from "../app_store.ts";
import type { AppVolumes, UsedVolume } from "../app_volumes.ts";
import type { RunImage } from "../core/image_versions.ts";
import type { AppInventory } from "../inventory/mod.ts";
import type { DataImages } from "./data_images.ts";

/** What to do about an unreachable node. */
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
  offsite: Pick<OffsiteBackups, "listBackups" | "readContexts">;
}

/** A time to which an application can be restored. */
export interface AppRestorePoint {
  atMs: number;
  /** They may have been deleted since, and other volumes may have their names. */
  volumes: { id: string; name: string }[];
  /** Ids of further volumes that were backed up with these, but are not in the application's inventory. */
  missingIds: string[];
  /** Names of the nodes that store the backups. */
  nodes: string[];
  /** Whether it cannot be restored, because a disk has damaged a backup. */
  isLost?: boolean;
  hasImages: boolean;
  /** Returns the contexts that the backups record, by volume id. */
  readContexts(): Promise<ReadonlyMap<string, BackupContext>>;
}

/** The restore points of an application, oldest first. */
export interface ListedRestorePoints {
  restorePoints: AppRestorePoint[];
  /** A sentence for each volume of which no backup can be reached. */
  unreachable: string[];
}

/** Whether restore points come from the offsite target, or else from the nodes. */
export interface Source {
  isOffsite: boolean;
  signal: AbortSignal;
}

/** Decides what the restore points of applications consist of, and finds them. An application need not be deployed. */
export class RestorePoints {
  readonly #options: RestorePointsOptions;

  constructor(options: RestorePointsOptions) {
    this.#options = options;
  }

  /** Returns the volumes that a restore point gets now: the volumes of the services or, while the application is down, all that are not set aside. */
  currentVolumes(application: string): UsedVolume[] {
    const { store, appVolumes, inventory, volumeRecords } = this.#options;
    if (store.record(application) !== undefined) return appVolumes.used(application);
    const holders = volumeRecords.holders();
    return inventory.volumes(application).filter(({ state }) => state === "unused")
      .flatMap(({ id }) => holders.filter((holder) => holder.id === id));
  }

  /** Returns the context that a backup records for each of these volumes of this node, by name. */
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

  async list(application: string, { isOffsite, signal }: Source): Promise<ListedRestorePoints> {
    if (!isOffsite) return await this.#onNodes(application, signal);
    const { appVolumes, inventory, offsite } = this.#options;
    const used = appVolumes.used(application);
    // The inventory lacks a deleted volume that has only offsite backups, so names count.
    const isListed = inventory.listsName(application);
    const isOwn = ({ name }: { name: string }) =>
      used.some((each) => each.name === name) || (isListed(name) && setAsideFrom(name) === undefined);
    const backups = (await offsite.listBackups(signal)).map(({ id, volumes }) => ({
      id,
      volumes: volumes.filter(isOwn),
    }));
    const restorePoints = offsiteRestorePoints(used, backups).map(({ id, atMs, volumes }) => ({
      atMs,
      volumes: volumes.toSorted((a, b) => a.name < b.name ? -1 : 1),
      missingIds: [],
      nodes: [],
      hasImages: volumes.some(({ hasImages }) => hasImages),
      readContexts: () => offsite.readContexts(id, signal),
    }));
    return { restorePoints, unreachable: [] };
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
      backups: await this.#backupsOf(id, { application, signal }),
    })));
    const intact = new Map(
      restorePointsOf(
        histories.map((each) => ({ ...each, backups: each.backups.filter(({ isLost }) => !isLost) })),
      )
        .map((each) => [each.atMs, each]),
    );
    const byTime = Map.groupBy(histories.flatMap(({ backups }) => backups), ({ atMs }) => atMs);
    // While an application is down, the backups of an external volume alone are not its restore points.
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
    // The backups of a volume that the services no longer use must not block the restore of the others.
    const needed = histories.filter(({ name }) =>
      requiredIds.length === 0 || histories.some((each) => each.name === name && each.state === "used")
    );
    const unreachable = needed.filter(({ backups }) => backups.length === 0).flatMap((each) =>
      this.#unreachable(each)
    );
    return { restorePoints, unreachable: unreachable.sort() };
  }

  /** Returns the backups of a volume on all reachable nodes. */
  async #backupsOf(id: string, { application, signal }: { application: string; signal: AbortSignal }) {
    const catalogs = await this.#options.repositories.catalogs(id, signal);
    return catalogs.flatMap(({ place, catalog }) =>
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
  }

  /** Returns a sentence if the backups of a volume are on nodes that have not answered. */
  #unreachable({ id, name }: { id: string; name: string }): string[] {
    const places = this.#options.backupRecords.places(id).map(({ nodeName }) => `"${nodeName}"`).join(
      " and ",
    );
    if (places === "") return [];
    return [`the backups of volume "${name}" are on ${places}, which cannot be reached; ${WAY_OUT}`];
  }
}

/** Returns the images of an application in the contexts of a restore point; none if it records no images. */
export function recordedImages(application: string, contexts: Iterable<BackupContext>): RunImage[] {
  return [...contexts].flatMap(({ applications }) => applications).find(({ name }) => name === application)
    ?.images ?? [];
}

/** Returns the volumes without which a restore point is incomplete: the volumes with periodic backups, or all if none has them. */
function requiredOf(volumes: readonly UsedVolume[]): readonly UsedVolume[] {
  const planned = volumes.filter(({ plan }) => plan !== undefined);
  return planned.length > 0 ? planned : volumes;
}
