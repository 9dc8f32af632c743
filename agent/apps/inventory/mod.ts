/**
 * The inventory of an application: everything that it owns, whether it is running, stopped or down. Data
 * outlives deployments, so commands that restore, move or delete an application's data consult the inventory
 * instead of the current revision. The inventory is derived from records, without calling other nodes.
 */

import { create } from "@bufbuild/protobuf";
import {
  type DockerMigration,
  DockerMigrationSchema,
  type DockerRemains,
  DockerRemainsSchema,
  type HostPath,
  type Inventory,
  type InventoryNode,
  InventoryNodeSchema,
  InventorySchema,
  type InventoryVolume,
  InventoryVolumeSchema,
  type ManagedDirectory,
  ManagedDirectorySchema,
} from "../../../proto/gen/hypercore/v1/inventory_pb.ts";
import { isWithin } from "../../../runtime/lib/paths.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import { isNamedAfter, ownerByName, setAsideFrom } from "../../../runtime/volumes/names.ts";
import type { EnrolledNodes } from "../../cluster/members/enrolled_nodes.ts";
import type { SecretRecords } from "../../cluster/secrets/secret_records.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { isPurgeable } from "./purgeable.ts";
import type { BackupRecords } from "../../storage/backups/backup_records.ts";
import { copiesOf } from "../../storage/volumes/core/mirroring.ts";
import type { Register } from "../../storage/volumes/core/register.ts";
import type { ManagingNode } from "../../storage/volumes/home_node_records.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import type { ScheduleRecords } from "../../scheduling/cron/schedule_records.ts";
import type { DirectoryRecords } from "../../scheduling/placement/directory_records.ts";
import type { AppStore } from "../store/app_store.ts";
import type { AppVolumes } from "../volumes/app_volumes.ts";
import { claimsOf, type ClaimSources, convertedPathsOf } from "./claims.ts";
import { isScheduleOf, OtherUsers, type UserSources } from "./other_users.ts";

export interface AppInventoryOptions {
  nodeId: string;
  nodeName: string;
  store: ClaimSources["store"] & UserSources["store"] & Pick<AppStore, "record" | "isKnown" | "knownNames">;
  core: UserSources["core"] & Pick<ClusterCore, "unreachable">;
  enrolled: Pick<EnrolledNodes, "isDenied" | "everyone">;
  appVolumes: Pick<AppVolumes, "used">;
  volumeRecords: Pick<VolumeRecords, "registers" | "homes">;
  backupRecords: Pick<BackupRecords, "places" | "hasKey" | "hasOffsiteTarget">;
  folders: Pick<DirectoryRecords, "uses">;
  secrets: Pick<SecretRecords, "list">;
  schedules: Pick<ScheduleRecords, "list">;
}

/**
 * Lists what applications own. Also works for applications that are not deployed. An unknown application owns
 * nothing.
 */
export class AppInventory {
  readonly #options: AppInventoryOptions;

  constructor(options: AppInventoryOptions) {
    this.#options = options;
  }

  /**
   * Returns an application's inventory: its volumes, secrets, schedules and other resources. Reads the
   * current revisions of all applications, to find the other users of the volumes and secrets.
   */
  of(application: string): Inventory {
    const { store, secrets, backupRecords, volumeRecords, nodeId, nodeName } = this.#options;
    const { externalVolumes } = claimsOf(application, this.#options);
    const schedules = this.#options.schedules.list().filter(({ request }) =>
      isScheduleOf(request, { application, externalVolumes })
    );
    const others = this.#otherUsers();
    const managedDirectories = this.#managedDirectories(application, volumeRecords.homes.former());
    // A volume is outdated if its data has been migrated back to Docker. Search the records of all
    // applications for such volumes, because another application that mounts the same volume may have done
    // that migration.
    const records = [...store.directories.all()];
    const outdatedIds = new Set(records.flatMap(([, { outdated }]) => Object.values(outdated)));
    const volumes = this.volumes(application).map((each) => ({
      ...each,
      isOutdated: outdatedIds.has(each.id),
      externalIn: records
        .filter(([name, { claims }]) => name !== application && claims?.externalVolumes.includes(each.name))
        .map(([name]) => name),
    }));
    return create(InventorySchema, {
      isDeployed: store.record(application) !== undefined,
      volumes: withUsers(volumes, { application, others, managedDirectories }),
      managedDirectories,
      plainDirectories: this.#plainDirectories(application, managedDirectories),
      secrets: secrets.list().filter(({ name }) => isNamedAfter(application, name))
        .map(({ name }) => ({
          name,
          otherUsers: others.ofSecret(name, { except: application }),
        })),
      schedules: schedules.map(({ id, request }) => ({ id, name: request.name })),
      docker: this.#dockerRemains(application),
      convertedPaths: this.#convertedPaths(application),
      calledNode: this.#node(nodeId, nodeName),
      hasOffsiteTarget: backupRecords.hasOffsiteTarget,
      unrecordedApplications: this.#downWithoutClaims().filter((name) => name !== application),
    });
  }

  /**
   * Returns the applications that are down, each with the existing volumes that no one else uses. Omits
   * applications without such volumes. There can be a thousand applications, so the volumes and their users
   * are read only once.
   */
  down(): Map<string, InventoryVolume[]> {
    const { store, volumeRecords } = this.#options;
    const registers = volumeRecords.registers();
    const byId = new Map(registers.map((each) => [each.id, each]));
    const byStem = Map.groupBy(registers, ({ name }) => stemOf(name));
    const names = [...new Set([...byStem.keys(), ...store.directories.all().keys()])]
      .filter((name) => !store.names.has(name) && store.isKnown(name));
    const down = new Map<string, InventoryVolume[]>();
    let others: OtherUsers | undefined;
    for (const application of names.sort()) {
      const { claims, origins, keptBackup } = store.directories.get(application);
      const ids = [...claims?.declaredVolumeIds ?? [], ...keptBackup?.volumeIds ?? []];
      const recorded = [
        ...claims?.volumes ?? [],
        ...origins.map(({ volume }) => volume),
        ...ids.flatMap((id) => byId.get(id)?.name ?? []),
      ];
      const stems = new Set([application, ...recorded.map(stemOf)]);
      const owned = this.#volumesAmong(application, [...stems].flatMap((stem) => byStem.get(stem) ?? []))
        .filter(({ state, isOwned }) => state !== "deleted" && isOwned);
      if (owned.length === 0) continue;
      others ??= this.#otherUsers();
      const managedDirectories = this.#managedDirectories(application, []);
      const volumes = withUsers(owned, { application, others, managedDirectories }).filter(isPurgeable);
      if (volumes.length > 0) down.set(application, volumes);
    }
    return down;
  }

  /**
   * Returns the names of the volumes that an application has declared as external, or that other applications
   * or workloads use. The volumes need not exist.
   */
  foreignNames(application: string): string[] {
    const { externalVolumes } = claimsOf(application, this.#options);
    return [...externalVolumes, ...this.#otherUsers().volumes({ except: application })];
  }

  /** Returns the latest migration of an application from Docker; undefined if there was none. */
  migration(application: string): DockerMigration | undefined {
    const { store, volumeRecords } = this.#options;
    const stored = store.directories.get(application).dockerMigration;
    const home = volumeRecords.homes.assigned(application);
    if (stored !== undefined || !home?.isMovedIn) return stored;
    // Version 0.4.0 did not record when the application was migrated from Docker. Use the time at which this
    // node became the application's home node, because the migration caused that.
    return create(DockerMigrationSchema, { node: home.node, nodeId: home.nodeId, atMs: home.askedAtMs });
  }

  /**
   * Returns the volumes that an application owns or has mounted, ordered by name and then by age. Includes deleted volumes whose
   * backups exist. Leaves `otherUsers` empty, which makes it much cheaper than {@linkcode of}.
   */
  volumes(application: string): InventoryVolume[] {
    return this.#volumesAmong(application, this.#options.volumeRecords.registers());
  }

  /** Returns the selected volumes that have data or backups, with their nodes, whichever application owns them. */
  volumesWhere(isSelected: (volume: Register) => boolean): InventoryVolume[] {
    const { volumeRecords, backupRecords } = this.#options;
    return volumeRecords.registers().filter(isSelected)
      .filter(({ id, holder }) => holder !== "" || backupRecords.hasKey(id))
      .map((register) => create(InventoryVolumeSchema, this.#placesOf(register)));
  }

  #placesOf(register: Register) {
    const { id, name, createdAtMs, holder, holderName } = register;
    return {
      id,
      name,
      createdAtMs,
      node: holder === "" ? undefined : this.#node(holder, holderName),
      mirrorNodes: copiesOf(register).filter(({ nodeId }) => nodeId !== holder)
        .map(({ nodeId, nodeName }) => this.#node(nodeId, nodeName)),
      backupNodes: this.#options.backupRecords.places(id).map(({ nodeId, nodeName }) =>
        this.#node(nodeId, nodeName)
      ),
    };
  }

  #volumesAmong(application: string, candidates: Register[]): InventoryVolume[] {
    const { store, appVolumes, backupRecords } = this.#options;
    const claims = claimsOf(application, { store, volumeRecords: { registers: () => candidates } });
    const { volumes: directories, origins, outdated } = store.directories.get(application);
    const used = store.names.has(application) ? appVolumes.used(application) : [];
    const usedIds = new Set(used.map(({ id }) => id));
    const isListed = this.listsName(application, claims);
    const registers = candidates.filter(({ id, name, holder }) =>
      (isListed(name) || isListed(setAsideFrom(name) ?? "")) && (holder !== "" || backupRecords.hasKey(id))
    );
    const isOwned = ({ id, name }: Register) => {
      if ([name, setAsideFrom(name) ?? ""].some((each) => claims.externalVolumes.includes(each))) {
        return false;
      }
      if (isNamedAfter(application, name)) return true;
      // A Compose file can mount another application's volume without declaring it as external. So a declared
      // volume does not count as this application's if its name starts with another application's name.
      const namesake = ownerByName(name);
      const isOfNamesake = namesake !== name && store.isKnown(namesake);
      return claims.declaredVolumeIds.includes(id) && !isOfNamesake;
    };
    const volumes = registers.map((register) => {
      const { id, name, holder } = register;
      const isSetAside = setAsideFrom(name) !== undefined && !usedIds.has(id);
      const owning = isSetAside ? registers.filter((each) => each.name === setAsideFrom(name)) : [];
      return create(InventoryVolumeSchema, {
        ...this.#placesOf(register),
        state: holder === "" ? "deleted" : usedIds.has(id) ? "used" : isSetAside ? "set-aside" : "unused",
        isOwned: owning.length > 0 ? owning.some(isOwned) : isOwned(register),
        directory: directories.find(({ volume }) => volume === name)?.path,
        dockerVolume: origins.find(({ volume }) => volume === name)?.dockerVolume,
        isOutdated: outdated[name] === id,
      });
    });
    return volumes.sort((a, b) => compareTexts(a.name, b.name) || a.createdAtMs - b.createdAtMs);
  }

  /**
   * Returns a function that tests whether a volume name belongs to an application. It also matches deleted
   * volumes that exist only in offsite backups.
   */
  listsName(application: string, claims = claimsOf(application, this.#options)): (name: string) => boolean {
    return (name) => isNamedAfter(application, name) || claims.volumes.includes(name);
  }

  /** Returns the names of the applications that version 0.4.0 took down, and that have not been deployed or purged since. */
  #downWithoutClaims(): string[] {
    const { store } = this.#options;
    return store.knownNames().filter((name) =>
      !store.names.has(name) && store.hasRecordsForRedeploy(name) &&
      store.directories.get(name).claims === undefined
    ).sort();
  }

  #otherUsers(): OtherUsers {
    const { store, core, schedules } = this.#options;
    return new OtherUsers({ store, core, schedules: schedules.list() });
  }

  /** Returns the managed directories on the home node and on former home nodes, without those of nodes that were declared lost. */
  #managedDirectories(application: string, formerHomeNodes: readonly ManagingNode[]): ManagedDirectory[] {
    const { homes } = this.#options.volumeRecords;
    const home = homes.of(application);
    const former = formerHomeNodes.filter((each) => each.application === application);
    return [...home?.isLost === false ? [home] : [], ...former].flatMap((each) =>
      each.folders.map(({ path, volume, original }) =>
        create(ManagedDirectorySchema, {
          node: this.#node(each.nodeId, each.node),
          path,
          volume,
          oldDirectory: original,
          isOnFormerHome: each !== home,
        })
      )
    );
  }

  #dockerRemains(application: string): DockerRemains | undefined {
    const { store, enrolled } = this.#options;
    const migration = this.migration(application);
    if (migration === undefined || migration.isPurged || enrolled.isDenied(migration.nodeId)) {
      return undefined;
    }
    const { origins, outdated } = store.directories.get(application);
    const { externalVolumes } = claimsOf(application, this.#options);
    const copied = origins.filter(({ dockerVolume, isIncomplete }) => dockerVolume !== "" && !isIncomplete);
    const shared = origins.filter(({ volume, isShared }) => isShared || externalVolumes.includes(volume));
    return create(DockerRemainsSchema, {
      node: this.#node(migration.nodeId, migration.node),
      migratedAtMs: migration.atMs,
      copiedVolumes: copied.map(({ dockerVolume }) => dockerVolume),
      sharedVolumes: [...externalVolumes, ...shared.map(({ dockerVolume }) => dockerVolume)],
      isMigratedBack: Object.keys(outdated).length > 0,
    });
  }

  #convertedPaths(application: string): HostPath[] {
    const { store, enrolled } = this.#options;
    const byName = Map.groupBy(enrolled.everyone, ({ name }) => name);
    const isLost = (node: string) => byName.get(node)?.every(({ id }) => enrolled.isDenied(id));
    const ofOthers = [...store.directories.all()].flatMap(([name, directories]) =>
      name === application ? [] : convertedPathsOf(directories)
    );
    return convertedPathsOf(store.directories.get(application))
      .filter(({ node }) => !isLost(node))
      .filter(({ node, path }) => !ofOthers.some((other) => other.node === node && other.path === path));
  }

  #plainDirectories(application: string, managed: readonly ManagedDirectory[]) {
    const { store, folders } = this.#options;
    const { home, volumes, outdated } = store.directories.get(application);
    const uses = folders.uses().filter(({ owner }) => owner === application);
    const all = [
      ...home === undefined ? [] : [{ node: home.node, path: home.folder }],
      ...uses.flatMap(({ nodeName, paths }) => paths.map((path) => ({ node: nodeName, path }))),
    ];
    // Collect the paths that were converted to managed directories. Skip those whose volume is marked as
    // outdated: a migration back to Docker has made them plain directories again.
    const converted = [
      ...volumes.filter(({ volume }) => !Object.hasOwn(outdated, volume)),
      ...managed.map(({ node, path }) => ({ node: node!.name, path })),
    ];
    const plain = all.filter(({ node, path }) =>
      !converted.some((directory) => directory.node === node && isWithin(path, directory.path))
    );
    return [...new Map(plain.map((each) => [`${each.node}:${each.path}`, each])).values()];
  }

  #node(id: string, name: string): InventoryNode {
    const isReachable = this.#options.core.unreachable([id]).length === 0;
    return create(InventoryNodeSchema, { id, name, isReachable });
  }
}

/** Returns the volumes of an application with the field `otherUsers` filled in. */
function withUsers(
  volumes: readonly InventoryVolume[],
  { application, others, managedDirectories }: {
    application: string;
    others: OtherUsers;
    managedDirectories: readonly ManagedDirectory[];
  },
): InventoryVolume[] {
  return volumes.map((volume) => {
    // Find the other applications that use the volume. Do so even if the volume was deleted, because those
    // applications can still restore its backups.
    const directories = managedDirectories.filter((each) =>
      each.volume === volume.name && !each.isOnFormerHome
    );
    return { ...volume, otherUsers: others.ofVolume(volume, { except: application, directories }) };
  });
}

/**
 * Returns the application name with which a volume's name starts. Set-aside data has the same prefix as the
 * volume that it came from.
 */
function stemOf(name: string): string {
  return ownerByName(setAsideFrom(name) ?? name);
}
