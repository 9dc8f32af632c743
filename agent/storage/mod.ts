/**
 * Storage: the data of workloads (volumes/), its live copies on other nodes (mirrors/), its backups
 * (backups/), and images (images/). managed_directories/ mounts volumes at the host paths that their data
 * came from, and scope_disks/ keeps each scope within its disk space.
 *
 * The subsystem opens in three steps: the data on this disk, the cluster's records about it, and the work
 * with other nodes. After a node has died, {@linkcode Takeovers} moves its mirrored volumes to this node.
 */

import type { Reclaim } from "../../runtime/kernel/disk_level.ts";
import { Allowlist } from "../../runtime/access/allowlist.ts";
import type { Fence } from "../../runtime/container/fence.ts";
import { onFailure } from "../../runtime/lib/log.ts";
import { repeat } from "../../runtime/lib/repeat.ts";
import type { BlockStore } from "../../runtime/mirror/contract.ts";
import { ManagedDirectoryStore } from "../../runtime/managed_directories/store.ts";
import { blockManagedDirectories } from "../../runtime/managed_directories/transitions.ts";
import { formerCtimesOf } from "../../runtime/managed_directories/write_block.ts";
import { NodeSources } from "../../runtime/volumes/node_sources.ts";
import type { ClusterSubsystem, Member } from "../cluster/mod.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import type { SerfMember } from "../cluster/state/serf_member.ts";
import type { ServiceDependencies, ServiceGroups, VolumeWriters } from "../spec/service_groups.ts";
import type { NodeContext } from "../subsystem.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import { BackupRecords } from "./backups/backup_records.ts";
import {
  type BackupStorage,
  type NodeBackups,
  type NodeBackupsOptions,
  openBackups,
  openBackupStorage,
} from "./backups/mod.ts";
import type { ImageGarbage, RequiredImages } from "./images/image_garbage.ts";
import { ImagePlatforms } from "./images/image_platforms.ts";
import { ImageRecords } from "./images/image_records.ts";
import { shareImages, type ShareImagesOptions } from "./images/mod.ts";
import type { CopyFiles } from "./mirrors/copy_files.ts";
import { type MirrorsOptions, openCopyFiles, openMirrors } from "./mirrors/mod.ts";
import type { Takeovers } from "./mirrors/takeovers.ts";
import type { VolumeGroups } from "./mirrors/volume_groups.ts";
import { ManagedDirectories, type ManagedDirectoriesOptions } from "./managed_directories/mod.ts";
import { DirectorySharers } from "./volumes/directory_sharers.ts";
import { openRegisters, openVolumes, serveVolumes } from "./volumes/mod.ts";
import type { NodeVolumes } from "./volumes/node_volumes.ts";
import { observeDisks } from "./volumes/missing_paths.ts";
import { SourceDisks } from "../../runtime/volumes/source_disks.ts";
import { ReadDirectories, type ReadDirectoriesOptions } from "./volumes/read_directories.ts";
import type { Registers } from "./volumes/registers.ts";
import { isAliveVoter, VolumeMembers } from "./volumes/volume_members.ts";
import type { ClusterVolumesOptions } from "./volumes/volume_service.ts";
import { WriteLossLog } from "./volumes/write_loss_log.ts";
import { ScopeDisks, type ScopeDisksOptions } from "./scope_disks/mod.ts";

export interface LocalStorageOptions {
  fence: Fence;
  blocks: BlockStore;
  /** Returns the workload manager, which opens after the volumes that it mounts. */
  manager: () => Pick<WorkloadManager, "volumeUsers" | "interrupt" | "evict">;
  later: { readonly storage?: { reclaim: Reclaim } };
}

/** The volumes, mirror copies and backups on this node's disk. */
export interface LocalStorage extends BackupStorage {
  volumes: NodeVolumes;
  copyFiles: CopyFiles;
  writeLosses: WriteLossLog;
}

/**
 * Finds the volumes, mirror copies and backups on this disk. Workloads can mount volumes only after the node
 * has joined the cluster.
 */
export async function openLocalStorage(
  { config, nodeId, log }: NodeContext,
  { fence, blocks, manager, later }: LocalStorageOptions,
): Promise<LocalStorage> {
  // Nothing is deleted before the records are open, which say what is still needed.
  const reclaim: Reclaim = async (disk, bytes) => await later.storage?.reclaim(disk, bytes);
  const volumes = openVolumes({
    reclaim,
    config,
    nodeId,
    fence,
    users: () => manager().volumeUsers(),
    interrupt: (id, options) => manager().interrupt(id, options),
    evict: (name, reason) => manager().evict(name, reason),
    log,
  });
  for (const reason of await blockManagedDirectories(config.dataDir)) {
    log.warn("cannot block access to a managed directory whose volume is not mounted", { reason });
  }
  await volumes.copies.findMirrored();
  const copyFiles = await openCopyFiles(config, { blocks, volumes, reclaim });
  const writeLosses = await WriteLossLog.open(config, log);
  return { volumes, copyFiles, writeLosses, ...await openBackupStorage(config, reclaim) };
}

export interface StorageRecordsOptions {
  member: Member;
  /**
   * Frees disk space. Called before this node's Paxos vote on a volume's register is written to a full disk.
   */
  makeSpace: () => Promise<void>;
  /** Returns the gossip membership. It opens after the records, because it announces this node's voter id. */
  membership: () => SerfMember;
}

/** The cluster's records about volumes, backups and images. */
export interface StorageRecords {
  registers: Registers;
  backupRecords: BackupRecords;
  imageRecords: ImageRecords;
  /** Id under which this node votes (as a Paxos acceptor) on changes to the replicated state of volumes. */
  voterId: string;
}

/**
 * Opens the cluster records of the storage subsystem, and the store of this node's Paxos votes on the
 * volumes' registers.
 */
export async function openStorageRecords(
  { nodeId, stack, log }: NodeContext,
  { member: { dir, records, network }, makeSpace, membership }: StorageRecordsOptions,
): Promise<StorageRecords> {
  const backupRecords = new BackupRecords(records);
  const { registers } = stack.add(
    await openRegisters({
      nodeId,
      dir,
      records,
      network,
      isAlive: (voter) => isAliveVoter(membership(), voter),
      hasBackups: (id) => backupRecords.hasKey(id),
      makeSpace,
      log,
    }),
  );
  return {
    registers,
    backupRecords,
    imageRecords: new ImageRecords(records),
    voterId: registers.voter.id,
  };
}

export interface StorageOptions extends Pick<ShareImagesOptions, "engine" | "images" | "manager" | "audit"> {
  ballast: MirrorsOptions["ballast"];
  cluster: ClusterSubsystem;
  localTrust: { policies: { gate: Pick<ShareImagesOptions, "signatureRules"> } };
  disk: LocalStorage;
  stored: StorageRecords;
  /** The stored applications and schedules. */
  desired: Pick<ShareImagesOptions, "schedules"> & {
    apps:
      & ServiceGroups
      & ServiceDependencies
      & VolumeWriters
      & ManagedDirectoriesOptions["apps"]
      & ShareImagesOptions["apps"]
      & ReadDirectoriesOptions["apps"]
      & ScopeDisksOptions["apps"]
      & { directories: { managed: ClusterVolumesOptions["coveredFolders"] } };
    requiredImages(core: ClusterCore): Promise<RequiredImages>;
  };
  later:
    & Pick<NodeBackupsOptions, "scopesOf" | "contextsOf" | "offsite">
    & Pick<MirrorsOptions, "move" | "eligibility">
    & Pick<ClusterVolumesOptions, "offsiteTimes">
    & {
      onChange(): void;
    };
}

export interface StorageSubsystem extends LocalStorage, StorageRecords {
  backups: NodeBackups;
  takeovers: Takeovers;
  groups: VolumeGroups;
  platforms: ImagePlatforms;
  garbage: ImageGarbage;
  scopeDisks: ScopeDisks;
  /**
   * Returns the names of this node's mirrored volumes that accept no writes because the disk or the runtime
   * is failing.
   */
  failedVolumes(): string[];
  /**
   * Returns the names of the volumes that this node cannot mount before it has compared its copy with the
   * mirrors. Includes only volumes that a mirror could serve at once.
   */
  outdatedVolumes(): string[];
  /**
   * Loads the volume restores that were unfinished when the agent last stopped. Call the returned function
   * after joining the cluster; it lets workloads mount volumes.
   */
  prepareJoin(): Promise<() => Promise<void>>;
  /** Periodically deletes unused images and the data left by failed moves, until the agent stops. */
  collectGarbage(options: { everyMs: number; makeSpace: () => Promise<void> }): void;
  /** Announces that the machine shuts down, before its workloads stop. */
  beginShutdown(): void;
  /**
   * Unmounts the mirrored volumes after their workloads have stopped, and waits until no other node needs this
   * node's copies or votes. Never throws.
   */
  shutDown(): Promise<void>;
}

/** Shares images, backups and mirrors with the other nodes, and serves the volumes. */
export function openStorage(node: NodeContext, options: StorageOptions): StorageSubsystem {
  const { config, config: { nodeName }, nodeId, stack, registry, log } = node;
  const { engine, images, manager, audit, cluster, disk, stored, desired, later } = options;
  const { core, view, network, records, locks, registryLogins, members: { enrolled } } = cluster;
  const { registers, registers: { records: volumeRecords }, backupRecords, imageRecords } = stored;
  const { apps, schedules } = desired;
  // The stack disposes in reverse order. Add the volumes here, so that they are closed after the backups,
  // which use them, but before the node leaves the cluster.
  const volumes = stack.use(disk.volumes);
  volumes.sharers = stack.use(new DirectorySharers({ manager, homes: volumeRecords.homes, log }));
  // An earlier release may have started these workloads. Do not wait, because a network file system can hang.
  void observeDisks(manager.list().flatMap(({ spec }) => spec.mounts), {
    sourceDisks: new SourceDisks(config.dataDir),
    log,
  });
  volumes.readDirectories = stack.add(
    new ReadDirectories({ nodeId, nodeName, records, core, manager, apps, log }),
  );
  const sharedImages = stack.add(shareImages({
    config,
    nodeId,
    images,
    imageRecords,
    registryLogins,
    records,
    cluster,
    network,
    engine,
    manager,
    schedules,
    apps,
    volumeRecords,
    signatureRules: (image) => options.localTrust.policies.gate.signatureRules(image),
    required: () => desired.requiredImages(core),
    audit,
    log,
  }));
  const backups = stack.add(openBackups({
    nodeId,
    nodeName,
    storage: disk,
    backupRecords,
    cluster,
    network,
    enrolled,
    manager,
    volumes,
    registers,
    scopesOf: later.scopesOf,
    contextsOf: later.contextsOf,
    offsite: later.offsite,
    registry,
    log,
  }));
  const mirrors = stack.add(openMirrors({
    config,
    nodeId,
    cluster,
    network,
    enrolled,
    records,
    registers,
    files: disk.copyFiles,
    writeLosses: disk.writeLosses,
    ballast: options.ballast,
    manager,
    volumes,
    apps,
    move: later.move,
    eligibility: later.eligibility,
    registry,
    log,
  }));
  const managedDirectories = volumes.copies.managedDirectories = stack.add(
    new ManagedDirectories({
      nodeId,
      nodeName,
      dataDir: config.dataDir,
      allowlist: new Allowlist(config),
      volumes,
      homes: volumeRecords.homes,
      manager,
      apps,
      log,
    }),
  );
  const scopeDisks = stack.add(
    new ScopeDisks({
      nodeId,
      engine,
      manager,
      apps,
      records,
      volumeRecords,
      core,
      network,
      signal: cluster.signal,
      log,
    }),
  );
  stack.add(serveVolumes({
    scopeDisks,
    nodeId,
    nodeName,
    manager,
    volumes,
    volumeRecords,
    core,
    view,
    network,
    locks,
    backups,
    offsiteTimes: later.offsiteTimes,
    coveredFolders: () => apps.directories.managed(),
    sources: new NodeSources({
      dataDir: config.dataDir,
      formerCtimesOf: (directory) => formerCtimesOf(directory, new ManagedDirectoryStore(config.dataDir)),
    }),
  }));
  // Republish this node's state when a volume's replicated state changes, because each workload's published
  // state says whether its volumes were restored from a backup.
  cluster.afterLeave.defer(volumeRecords.listen(({ holder }) => holder === nodeId && later.onChange()));
  disk.writeLosses.onChange = () => later.onChange();
  return {
    ...disk,
    ...stored,
    backups,
    takeovers: mirrors.takeovers,
    failedVolumes: mirrors.failedVolumes,
    outdatedVolumes: mirrors.outdatedVolumes,
    groups: mirrors.groups,
    scopeDisks,
    garbage: sharedImages.garbage,
    platforms: new ImagePlatforms({ core, images, signal: cluster.signal }),
    async prepareJoin() {
      await managedDirectories.load();
      const continueRestores = await backups.inPlace.load();
      return async () => {
        await volumes.join(
          new VolumeMembers({ ...cluster, nodeId, nodeName, config: config.cluster, enrolled, registers }),
        );
        continueRestores();
        later.onChange();
      };
    },
    collectGarbage({ everyMs, makeSpace }) {
      const onError = onFailure(log).warn("cannot delete expired copies of volumes");
      stack.use(repeat(() => volumes.removeAbandonedCopies(), { pauseMs: everyMs, onError }));
      stack.use(repeat(() => makeSpace().then(() => sharedImages.garbage.collect()), { pauseMs: everyMs }));
    },
    beginShutdown: () => mirrors.beginShutdown(),
    async shutDown() {
      await mirrors.shutDown();
      await disk.writeLosses.noteShutdown();
    },
  };
}
