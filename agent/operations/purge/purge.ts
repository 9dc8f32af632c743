import { create } from "@bufbuild/protobuf";
import type { AppFolders } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  AppClaimsSchema,
  type Inventory,
  type InventoryVolume,
  type PurgeRequest,
} from "../../../proto/gen/hypercore/v1/inventory_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { retry } from "../../../runtime/lib/retry.ts";
import { isNamedAfter } from "../../../runtime/volumes/names.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { SecretRecords } from "../../cluster/secrets/secret_records.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { releasing } from "../../cluster/state/locks.ts";
import { isRoot, type OnBehalf, type Principal } from "../../rpc/principal.ts";
import { checkAppName } from "../../apps/validation/check_application.ts";
import { isScheduleOf } from "../../apps/inventory/other_users.ts";
import type { Apps } from "../../apps/mod.ts";
import type { ScheduleRecords } from "../../scheduling/cron/schedule_records.ts";
import type { DirectoryRecords } from "../../scheduling/placement/directory_records.ts";
import { limitsTokens } from "../../spec/home/project_home.ts";
import { isPurgeable } from "../../apps/inventory/purgeable.ts";
import type { BackupRecords } from "../../storage/backups/backup_records.ts";
import type { VolumeRepositories } from "../../storage/backups/volume_repositories.ts";
import type { ImageRecords } from "../../storage/images/image_records.ts";
import type { Registers } from "../../storage/volumes/registers.ts";
import type { ApplicationGrants } from "../grants/application_grants.ts";
import type { DeleteApplication } from "../offsite/deletion.ts";
import { repositoryIn } from "../../storage/images/built_images.ts";
import { buildsOf } from "./builds.ts";
import { absentNodes, deleteRemains, type NodeRemainsOptions } from "./node_remains.ts";
import { fetchCurrentRecords, type RecordSources } from "./current_records.ts";
import type { NameOwners } from "../../trust/usage/owners.ts";

/**
 * How long a volume's node may take to learn that the last workload using the volume is gone, in
 * milliseconds.
 */
const RELEASE_MS = 10_000;
/** Delay between attempts to delete a volume that still appears to be in use, in milliseconds. */
const RETRY_MS = 250;

export interface PurgeOptions extends RecordSources, NodeRemainsOptions {
  core: RecordSources["core"] & Pick<ClusterCore, "list" | "isMember">;
  recordSync: RecordSources["recordSync"] & Pick<RecordSync, "catchUpAll">;
  apps: Pick<Apps, "store" | "inventory" | "locks" | "calls">;
  registers: Pick<Registers, "records" | "publish">;
  backupRecords: Pick<BackupRecords, "hasKey">;
  repositories: Pick<VolumeRepositories, "removeAll">;
  folders: Pick<DirectoryRecords, "forget">;
  schedules: Pick<ScheduleRecords, "list" | "remove">;
  imageRecords: Pick<ImageRecords, "list" | "remove">;
  secrets: Pick<SecretRecords, "remove">;
  deleteOffsite: DeleteApplication;
  grants: Pick<ApplicationGrants, "withdrawAll">;
  owners: Pick<NameOwners, "end" | "notePurge">;
}

type Call = OnBehalf & {
  client?: Principal;
  /** Set if the caller deletes the builds itself. */
  skipsBuilds?: boolean;
  signal: AbortSignal;
};

/**
 * Deletes a removed application's data, for one call of `PurgeService.Purge`. The records that say what the
 * application owns are deleted last, so that an interrupted call can be repeated.
 */
export class Purge {
  readonly #request: PurgeRequest;
  readonly #options: PurgeOptions & Call;
  readonly #problems: string[] = [];

  constructor(request: PurgeRequest, options: PurgeOptions & Call) {
    this.#request = request;
    this.#options = options;
  }

  /**
   * Runs the purge, and returns the fields of `PurgeResponse`. Throws `precondition` without deleting
   * anything if the application is deployed.
   */
  async run(): Promise<{ problems: string[]; withdrawnGrants: string[] }> {
    const { apps, nodeId, by, signal } = this.#options;
    const { application, offsite } = this.#request;
    const action = `purge "${application.slice(0, 64)}"`;
    checkAppName(application, action);
    await using _lock = releasing(await apps.locks.take(application, { action, by, signal }), nodeId);
    await fetchCurrentRecords(action, this.#options);
    const inventory = apps.inventory.of(application);
    if (inventory.isDeployed) {
      throw cannot(
        action,
        "precondition",
        "it has been deployed again; repeat the command to delete it anyway",
      );
    }
    const { grants, problems } = await this.#options.grants.withdrawAll(application, { by, signal });
    if (this.#request.isNodeCleared) await this.#markDockerPurged(inventory);
    await this.#deleteSchedules(inventory);
    await this.#deleteVolumes(inventory);
    await this.#deleteSecrets(inventory);
    if (offsite) await this.#attempt(() => this.#deleteOffsite());
    if (this.#problems.length === 0) await this.#forget();
    if (!this.#options.skipsBuilds) problems.push(...await this.#deleteBuilds());
    return { problems: [...problems, ...this.#problems], withdrawnGrants: grants };
  }

  /**
   * Records that what the application's migration left in Docker on this node has been deleted. A later purge
   * from another node then does not ask the user to run it as root on this node.
   */
  async #markDockerPurged({ docker }: Inventory): Promise<void> {
    const { apps: { store, inventory }, nodeId } = this.#options;
    const { application } = this.#request;
    if (docker?.node?.id !== nodeId) return;
    const dockerMigration = { ...inventory.migration(application)!, isPurged: true };
    await store.directories.put(application, { ...store.directories.get(application), dockerMigration });
  }

  async #deleteSchedules({ schedules }: Inventory): Promise<void> {
    const { application, scheduleIds } = this.#request;
    const { core, apps, by } = this.#options;
    for (const { id } of schedules.filter(({ id }) => scheduleIds.includes(id))) {
      await this.#options.schedules.remove(id);
    }
    const externalVolumes = apps.store.directories.get(application).claims?.externalVolumes ?? [];
    const keptIds = new Set(this.#options.schedules.list().map(({ id }) => id));
    // Find the application's scheduled jobs by their spawn requests rather than through their schedules. An
    // interrupted purge may already have deleted the schedules.
    for (const { workload: { id, sourceRequest: request } } of core.list()) {
      if (!request?.job?.scheduleId || !isScheduleOf(request, { application, externalVolumes })) continue;
      if (keptIds.has(request.job.scheduleId)) continue;
      await this.#attempt(() => apps.calls.stopReplica(id, { by }));
    }
  }

  async #deleteVolumes({ volumes, hasOffsiteTarget }: Inventory): Promise<void> {
    const { application, volumeIds } = this.#request;
    const { homes } = this.#options.registers.records;
    const agreed = volumes.filter((volume) => volumeIds.includes(volume.id) && isPurgeable(volume));
    // The application's home node lists its managed directories in a record, which protects their volumes
    // from deletion. If that node was declared lost, it can never delete the record, so delete it here. Do so
    // only if the user has agreed to delete all of these volumes.
    const isAgreed = ({ volume }: { volume: string }) =>
      volumes.every((each) => each.name !== volume || agreed.includes(each));
    if (homes.of(application)?.folders.every(isAgreed) ?? true) await homes.forgetLost(application);
    await this.#rememberOwner(volumes.filter(isPurgeable), { hasOffsiteTarget });
    for (const volume of agreed) await this.#attempt(() => deleteVolume(volume, this.#options));
  }

  /**
   * Stores the ids of the application's volumes whose names do not identify the application, so that a
   * repeated purge can still find their leftovers. The leftovers are offsite backups, and volumes that were
   * set aside with old or diverged data. These are linked to the application only through the volume that the
   * purge is about to delete.
   */
  async #rememberOwner(
    volumes: readonly InventoryVolume[],
    { hasOffsiteTarget }: { hasOffsiteTarget: boolean },
  ): Promise<void> {
    const { store } = this.#options.apps;
    const { application } = this.#request;
    const ids = volumes.filter(({ name }) => !isNamedAfter(application, name)).map(({ id }) => id);
    if (ids.length === 0) return;
    const stored = store.directories.get(application);
    const { claims = create(AppClaimsSchema), purgedVolumeIds } = stored;
    const extended = (earlier: readonly string[]) => [...new Set([...earlier, ...ids])];
    await store.directories.put(application, {
      ...stored,
      claims: { ...claims, declaredVolumeIds: extended(claims.declaredVolumeIds) },
      purgedVolumeIds: hasOffsiteTarget ? extended(purgedVolumeIds) : purgedVolumeIds,
    });
  }

  async #deleteSecrets({ secrets, unrecordedApplications }: Inventory): Promise<void> {
    if (unrecordedApplications.length > 0) return;
    for (const { name, otherUsers } of secrets) {
      if (otherUsers.length === 0 && this.#request.secrets.includes(name)) {
        await this.#options.secrets.remove(name);
      }
    }
  }

  /**
   * Deletes the agreed builds on all nodes, with the copies of builds that were removed earlier. The records are
   * deleted last, so that a repeated purge finds the builds again. Returns a sentence for each node that may still
   * have them.
   */
  async #deleteBuilds(): Promise<string[]> {
    const { core, imageRecords } = this.#options;
    const { application: scope, builds } = this.#request;
    const { recorded, used } = buildsOf(scope, this.#options);
    const agreed = recorded.filter(({ name, isUsed }) => !isUsed && builds.includes(name));
    const others = recorded.filter((each) => !agreed.includes(each)).map(({ name }) =>
      repositoryIn(scope, name)!
    );
    const problems = [
      ...await deleteRemains({ scope, keptRepositories: [...used, ...others], logs: false }, this.#options),
      ...agreed.length > 0 ? absentNodes(core, "builds") : [],
    ];
    if (problems.length > 0) return problems;
    for (const { name } of agreed) await imageRecords.remove(name);
    return [];
  }

  async #deleteOffsite(): Promise<void> {
    const { apps, deleteOffsite, signal } = this.#options;
    const { application } = this.#request;
    const stored = apps.store.directories.get(application);
    const { volumes, secrets } = apps.inventory.of(application);
    const kept = volumes.filter((volume) => volume.state !== "deleted" || !isPurgeable(volume));
    const isKept = (id: string) => kept.some((volume) => volume.id === id);
    // Keep the offsite backups of volumes that were external or that other applications use. Such a backup
    // may be the last copy.
    const keptNames = [...kept.map(({ name }) => name), ...apps.inventory.foreignNames(application)];
    await deleteOffsite({
      application,
      volumeIds: stored.purgedVolumeIds.filter((id) => !isKept(id)),
      keptVolumes: keptNames.filter((name) => isNamedAfter(application, name)),
      keptSecrets: secrets.map(({ name }) => name),
    }, signal);
    await apps.store.directories.put(application, {
      ...stored,
      purgedVolumeIds: stored.purgedVolumeIds.filter(isKept),
    });
  }

  /**
   * Deletes the cluster's records about the purged application. Keeps what is needed to describe data that
   * the purge has left in place.
   */
  async #forget(): Promise<void> {
    const { apps: { store, inventory }, registers, folders } = this.#options;
    const { application } = this.#request;
    const remaining = inventory.of(application);
    // Keep all of the application's records if some of its volumes could not be deleted. The next purge needs
    // the records, and so does a later `up` that reuses the data.
    if (remaining.volumes.some(isPurgeable)) return;
    const stored = store.directories.get(application);
    const hasHome = remaining.managedDirectories.some(({ isOnFormerHome }) => !isOnFormerHome);
    const hasDocker = remaining.docker?.isMigratedBack === false;
    const migration = inventory.migration(application);
    const existingIds = new Set(registers.records.holders().map(({ id }) => id));
    await store.directories.put(application, {
      ...withoutDeployment(stored),
      // Only root may clear the application's home node. Otherwise, a client with an API token could take
      // over an application that root has deployed, with a purge that deletes nothing, followed by a deploy.
      home: isRoot(this.#options.client) ? undefined : stored.home,
      ...describing(remaining, { stored, isNodeCleared: this.#request.isNodeCleared, existingIds }),
      servedUntilMs: hasDocker ? stored.servedUntilMs : 0,
      // While the application still has a home node (the node with its project directory), keep the record of
      // its migration from Docker, and only mark it as purged. Otherwise the application would look as if
      // version 0.4.0 had migrated it, because that version set a home node but wrote no such record.
      dockerMigration: hasDocker
        ? migration
        : hasHome && migration
        ? { ...migration, isPurged: true }
        : undefined,
    });
    if (!hasHome) await registers.records.homes.assign(application, undefined);
    await folders.forget(application);
    await store.forgetRemoved(application);
    await this.#options.owners.notePurge(application);
  }

  /** Runs one deletion. If it fails, records the problem so that the other deletions can continue. */
  async #attempt(deletion: () => Promise<unknown>): Promise<void> {
    try {
      await deletion();
    } catch (error) {
      this.#options.signal.throwIfAborted();
      this.#problems.push(reasonOf(error));
    }
  }
}

/** Deletes a volume, and its backups unless a node that stores them is down. */
export async function deleteVolume(volume: InventoryVolume, options: PurgeOptions & Call): Promise<void> {
  const { apps, recordSync, backupRecords, repositories, registers, nodeId, by, signal } = options;
  const { id, name, createdAtMs, node, backupNodes } = volume;
  if (node !== undefined) {
    const primary = { id, name, createdAtMs, restoredAtMs: 0, nodeId: node.id, nodeName: node.name };
    await retry(() => apps.calls.removeVolume(primary, { by }), {
      isRetryable: (error) => error instanceof RuntimeError && error.code === "precondition",
      giveUpAfterMs: RELEASE_MS,
      pause: () => sleep(RETRY_MS, signal),
    });
    if (node.id !== nodeId) await recordSync.catchUpAll(node.id);
  }
  if (!backupRecords.hasKey(id) || backupNodes.some(({ isReachable }) => !isReachable)) return;
  await repositories.removeAll(volume);
  await registers.publish(id);
}

/**
 * Returns an application's record without the settings that a new deployment would inherit.
 *
 * If root has allowed host paths for the application, the result still bars clients with API tokens from
 * mounting them under this name, in case a node allows those paths to all workloads.
 */
function withoutDeployment(stored: AppFolders): AppFolders {
  return {
    ...stored,
    excluded: [],
    wantsCopies: false,
    trustsTokens: false,
    rootMounts: [],
    hasReservedPaths: limitsTokens(stored),
    updatedImages: [],
    privateUrls: [],
    identity: undefined,
    mounts: [],
    copyId: "",
    keptBackup: undefined,
  };
}

/**
 * Returns the fields of an application's record that are kept when its data is purged. They list the volumes
 * that other applications use, the external volumes, and what the root user still has to delete on a node.
 *
 * The result does not say which volumes the application has mounted, because a purged application must not
 * count as a user of those volumes.
 */
function describing(
  { volumes: remaining, convertedPaths, docker, calledNode, hasOffsiteTarget }: Inventory,
  { stored, isNodeCleared, existingIds }: {
    stored: AppFolders;
    isNodeCleared: boolean;
    /** The ids of all volumes in the cluster. */
    existingIds: ReadonlySet<string>;
  },
) {
  const own = remaining.filter(({ isOwned }) => isOwned);
  const isOwn = (volume: string) => own.some(({ name }) => name === volume);
  const uncleared = convertedPaths.filter(({ node }) => !isNodeCleared || node !== calledNode!.name);
  const volumes = stored.volumes.filter(({ volume, node, path }) =>
    isOwn(volume) || uncleared.some((each) => each.node === node && each.path === path)
  );
  const hasDocker = docker?.isMigratedBack === false;
  const isDescribed = (volume: string) => isOwn(volume) || volumes.some((each) => each.volume === volume);
  const declaredVolumeIds =
    stored.claims?.declaredVolumeIds.filter((id) => own.some((each) => each.id === id)) ?? [];
  const externalVolumes =
    stored.claims?.externalVolumes.filter((volume) =>
      hasDocker || hasOffsiteTarget || remaining.some(({ name }) => name === volume)
    ) ?? [];
  return {
    volumes,
    origins: stored.origins.filter(({ volume }) => hasDocker || isDescribed(volume)),
    // A volume is marked as outdated after its data was migrated back to Docker. Keep that mark as long as
    // the volume exists. Otherwise another application that uses the volume could run on the outdated data,
    // or copy it over the newer data in Docker.
    outdated: Object.fromEntries(
      Object.entries(stored.outdated).filter(([name, id]) => isDescribed(name) || existingIds.has(id)),
    ),
    claims: declaredVolumeIds.length + externalVolumes.length + uncleared.length > 0
      ? create(AppClaimsSchema, { declaredVolumeIds, externalVolumes, convertedPaths: uncleared })
      : undefined,
  };
}
