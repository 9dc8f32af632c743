/**
 * Backs up volumes to restic repositories on other nodes, and restores them. backups.ts decides when this
 * node's volumes are due. restorer.ts, recreation.ts and in_place_restores.ts restore volumes. This node also
 * stores the repositories of other nodes (repository_store.ts), which integrity/ verifies and repairs.
 */

import type { Registry } from "prom-client";
import type { Reclaim } from "../../../runtime/kernel/disk_level.ts";
import { BackupService, RepositoryService } from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { type JointOrder, JointService } from "../../../proto/gen/hypercore/v1/joint_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { NodeMemory } from "../../../runtime/memory/mod.ts";
import type { Cluster } from "../../cluster/state/mod.ts";
import type { AgentConfig } from "../../config.ts";
import type { EnrolledNodes } from "../../cluster/members/enrolled_nodes.ts";
import { NO_TIMEOUT } from "../../cluster/peer/client.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import { changes, clientApi, OWN_DATA, peerApi } from "../../rpc/access.ts";
import { polledMetrics } from "../../rpc/metrics.ts";
import type { Feature } from "../../rpc/mod.ts";
import type { NodeVolumes } from "../volumes/node_volumes.ts";
import type { Registers } from "../volumes/registers.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Workload } from "../../workloads/workload.ts";
import { BackupCustody } from "./backup_custody.ts";
import type { BackupRecords } from "./backup_records.ts";
import { backupFields, clusterBackups, localBackups } from "./backup_service.ts";
import { Backups, type BackupScope } from "./backups.ts";
import type { BackupNode } from "./consistent_backup.ts";
import { InPlaceRestores, type RestoreMessages } from "./in_place_restores.ts";
import { Scrubber } from "./integrity/scrubber.ts";
import { type Connect, type Participant, takePart } from "./lockstep.ts";
import { recreateVolume, type Recreation } from "./recreation.ts";
import { volumeOf } from "./repository.ts";
import { listBackups, type ListedBackup, RepositoryNodes } from "./repository_nodes.ts";
import { repositoryService } from "./repository_service.ts";
import { BACKUPS_DIR, RepositoryStore } from "./repository_store.ts";
import { Restic } from "./restic.ts";
import { ResticProcesses } from "./restic_processes.ts";
import { type OffsiteBackups, Restorer } from "./restorer.ts";
import { VolumeRepositories } from "./volume_repositories.ts";

/** Name of the directory with restic's cache, in the data directory. */
const CACHE_DIR = "backup-cache";

/** The local resources for backups, which are available even before this node has joined its cluster. */
export interface BackupStorage {
  restic: Restic;
  /** Repositories on this node, with the backups of other nodes' volumes. */
  repositoryStore: RepositoryStore;
}

/** Opens the repositories on this node, and deletes the leftovers of interrupted uploads. */
export async function openBackupStorage(
  { dataDir, diskReserve, containerdNamespace }: AgentConfig,
  reclaim: Reclaim,
): Promise<BackupStorage> {
  const repositoryStore = new RepositoryStore(`${dataDir}/${BACKUPS_DIR}`, { reserve: diskReserve, reclaim });
  await repositoryStore.clean();
  const memory = new NodeMemory(containerdNamespace);
  const resticProcesses = new ResticProcesses({ containerdNamespace, memory });
  return { restic: new Restic(`${dataDir}/${CACHE_DIR}`, { resticProcesses }), repositoryStore };
}

export interface NodeBackupsOptions {
  nodeId: string;
  nodeName: string;
  storage: BackupStorage;
  backupRecords: BackupRecords;
  cluster: Cluster;
  network: PeerNetwork;
  enrolled: EnrolledNodes;
  manager: WorkloadManager;
  volumes: NodeVolumes;
  registers: Registers;
  /**
   * Returns the two sets of volumes that a workload's backup can cover: those of the workloads that must run
   * on the same node (`group`), and the wider set that is normally backed up at the same time (`joint`).
   */
  scopesOf: (workload: Workload) => { group: BackupScope; joint: BackupScope };
  contextsOf: BackupNode["contextsOf"];
  offsite: OffsiteBackups;
  registry: Registry;
  log: Log;
}

/** Backs up this node's volumes, and restores volumes. */
export interface NodeBackups extends Feature {
  backupRecords: BackupRecords;
  repositoryNodes: RepositoryNodes;
  repositories: VolumeRepositories;
  backups: Backups;
  custody: BackupCustody;
  restorer: Restorer;
  offsite: OffsiteBackups;
  inPlace: InPlaceRestores;
  /** Recreates a deleted volume from a backup on the node `nodeId`. See {@linkcode recreateVolume}. */
  recreate(request: Recreation, call: { nodeId: string; signal: AbortSignal }): Promise<RestoreMessages>;
  /** Returns the backups of one volume or of all; see {@linkcode listBackups}. */
  list(wanted: { volume?: string; signal: AbortSignal }): Promise<Map<string, ListedBackup[]>>;
}

/** Creates this node's components for backing up and restoring volumes. */
export function openBackups(options: NodeBackupsOptions): NodeBackups {
  const {
    nodeId,
    nodeName,
    backupRecords,
    network,
    enrolled,
    manager,
    volumes,
    registers,
    scopesOf,
    log,
  } = options;
  const { restic, repositoryStore } = options.storage;
  const { core, view, recordSync } = options.cluster;
  const volumeRecords = registers.records;
  const nowMs = Date.now;
  const beginCopy = (repository: string) => {
    const id = volumeOf(repository);
    return volumes.operations.begin(volumeRecords.get(id)?.name ?? id, { kind: "backup-copy" });
  };
  const repositoryNodes = new RepositoryNodes({ nodeId, repositoryStore, network, beginCopy });
  const custody = new BackupCustody({ nodeId, core, backupRecords, volumeRecords, repositoryNodes, log });
  const repositories = new VolumeRepositories({
    nodeId,
    core,
    enrolled,
    repositoryNodes,
    backupRecords,
    restic,
    nowMs,
    log,
  });
  const restorer = new Restorer({ repositories, backupRecords, registers, volumes, repositoryNodes, restic });
  const work = ({ order }: JointOrder, participant: Participant) => {
    if (order.case === "backup") return backups.takePart(order.value, participant);
    if (order.case === "restore") return inPlace.takePart(order.value, participant);
    throw cannot("start a backup or restore", "invalid", "the first message names no task");
  };
  const connect: Connect = (to, { orders, signal }) =>
    to === nodeId
      ? takePart(orders, { work, signal })
      : network.client(JointService, to).takePart(orders, { signal });
  const backups: Backups = new Backups({
    core,
    enrolled,
    nodeId,
    manager,
    repositories,
    backupRecords,
    restic,
    volumes,
    volumeRecords,
    registers,
    repositoryNodes,
    scopesOf,
    contextsOf: options.contextsOf,
    connect,
    onStored: (volume, signal) => scrubber.afterBackup(volume, signal),
    nowMs,
    log,
  });
  const scrubber: Scrubber = new Scrubber({
    nodeId,
    core,
    backupRecords,
    volumeRecords,
    repositoryNodes,
    restic,
    backups,
    nowMs,
    log,
  });
  const inPlace: InPlaceRestores = new InPlaceRestores({
    nodeId,
    manager,
    replacements: volumes.replacements,
    restores: volumes.restores,
    copies: volumes.copies,
    volumeRecords,
    restorer,
    offsite: options.offsite,
    backups,
    connect,
    log,
  });
  const recreateHere = (request: Recreation, signal: AbortSignal) =>
    recreateVolume(request, { registers, volumes, restorer, offsite: options.offsite, signal });
  addMetrics(options.registry, backups);
  const local = localBackups({ nodeName, backups, restorer, repositories, backupRecords, registers });
  return {
    backupRecords,
    repositoryNodes,
    repositories,
    backups,
    custody,
    restorer,
    offsite: options.offsite,
    inPlace,
    async recreate(request, { nodeId: to, signal }) {
      if (to === nodeId) return await recreateHere(request, signal);
      return await network.client(JointService, to).recreate(request, { signal, timeoutMs: NO_TIMEOUT });
    },
    list: (wanted) => listBackups({ core, repositoryNodes, backupRecords }, wanted),
    clientApis: [clientApi(BackupService, {
      methods: clusterBackups({ local, nodeId, volumeRecords, view, core, recordSync, network }),
      access: {
        create: { ...changes("operate", "volume", "node"), ...OWN_DATA },
        restore: { ...changes("operate", "volume", "newName", "node"), ...OWN_DATA },
        removeAll: { ...changes("operate", "volume"), ...OWN_DATA, freesSpace: true },
      },
      fields: backupFields(volumeRecords),
    })],
    peerApis: [
      peerApi(BackupService, {
        methods: local,
        recorded: {
          create: { fields: ["volume"] },
          restore: { fields: ["volume", "newName"] },
          removeAll: { fields: ["volume"] },
        },
      }),
      peerApi(JointService, {
        methods: {
          takePart: (orders, { signal }) => takePart(orders, { work, signal }),
          recreate: (request, { signal }) => recreateHere(request, signal),
        },
        recorded: { takePart: { fields: [], isSession: true }, recreate: { fields: ["name"] } },
      }),
      peerApi(RepositoryService, {
        methods: repositoryService(repositoryStore, { network, beginCopy }),
        recorded: { removeRepository: { fields: ["repository"] } },
      }),
    ],
    start() {
      backups.start();
      custody.start();
      scrubber.start();
    },
    async [Symbol.asyncDispose]() {
      await scrubber[Symbol.asyncDispose]();
      await inPlace[Symbol.asyncDispose]();
      await backups[Symbol.asyncDispose]();
      await custody[Symbol.asyncDispose]();
    },
  };
}

function addMetrics(registry: Registry, backups: Backups): void {
  const { gauge, counter } = polledMetrics(registry);
  const { counters } = backups;
  counter("hypercore_backups_total", "Complete backups of this node's volumes", () => counters.completed);
  counter("hypercore_backups_failed_total", "Failed backups of this node's volumes", () => counters.failed);
  gauge(
    "hypercore_backup_age_seconds",
    "Time since the last backup, for the workload that has gone longest without one",
    () => backups.oldestAgeSeconds,
  );
}
