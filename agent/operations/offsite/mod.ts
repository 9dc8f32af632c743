/**
 * Offsite backups: backups of the whole cluster in an external restic repository (the target), and recovery
 * from that repository after the loss of all nodes. One node coordinates a backup (coordinator.ts), and each
 * node uploads its own volumes (uploader.ts). offsite.ts manages the target, and recovery.ts restores a
 * cluster.
 */

import { fromBinary } from "@bufbuild/protobuf";
import {
  OffsiteNodeService,
  OffsiteService,
  OffsiteSettingsSchema,
  RestoreOffsiteRequestSchema,
} from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { Apps } from "../../apps/mod.ts";
import type { Cluster } from "../../cluster/state/mod.ts";
import type { AgentConfig } from "../../config.ts";
import type { ImageRecords } from "../../storage/images/image_records.ts";
import type { Images } from "../../storage/images/images.ts";
import { NO_TIMEOUT } from "../../cluster/peer/client.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { Placer } from "../../scheduling/placement/placer.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import { changes, clientApi, OWN_DATA, peerApi, READ } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import type { ScheduleRecords } from "../../scheduling/cron/schedule_records.ts";
import type { ResticProcesses } from "../../storage/backups/restic_processes.ts";
import type { NodeVolumes } from "../../storage/volumes/node_volumes.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { newId } from "../../workloads/mod.ts";
import { Coordinator } from "./coordinator.ts";
import type { DeleteApplication } from "./deletion.ts";
import { Offsite } from "./offsite.ts";
import { OffsiteRecords } from "./offsite_records.ts";
import { offsiteNodeService, offsiteService } from "./offsite_service.ts";
import { Recovery } from "./recovery.ts";
import { allUnprotectedPaths } from "../../apps/backups/unprotected_paths.ts";
import { TenantBackups } from "./tenant_backups.ts";
import { Uploader } from "./uploader.ts";
import { NameOwners } from "../../trust/usage/owners.ts";
import { rules } from "../../rpc/scope.ts";
import { ownNewName, ownVolumeOrId } from "../../storage/volumes/volume_scope.ts";
import type { PoolRecords } from "../../scheduling/pools/pool_records.ts";

/** Name of the directory for offsite backups, in the data directory. */
const OFFSITE_DIR = "offsite";

export interface NodeOffsiteOptions {
  config: AgentConfig;
  nodeId: string;
  cluster: Cluster;
  network: PeerNetwork;
  records: RecordStore;
  manager: WorkloadManager;
  volumes: NodeVolumes;
  volumeRecords: VolumeRecords;
  images: Images;
  imageRecords: ImageRecords;
  schedules: ScheduleRecords;
  pools: PoolRecords;
  apps: Apps;
  placer: Placer;
  resticProcesses: ResticProcesses;
  scheduleClock: () => number;
  log: Log;
}

/**
 * Opens the offsite backups. Starting the returned feature removes leftovers from an earlier run of the
 * agent, and begins the periodic backups.
 */
export function openOffsite(
  options: NodeOffsiteOptions,
): Feature & {
  offsite: Offsite;
  offsiteRecords: OffsiteRecords;
  deleteApplication: DeleteApplication;
  tenantBackups: TenantBackups;
} {
  const { nodeId, network, records, manager, volumes, volumeRecords, images, imageRecords, schedules } =
    options;
  const { placer, resticProcesses, scheduleClock, log } = options;
  const { nodeName, dataDir, diskReserve } = options.config;
  const { core, events, recordSync, signal } = options.cluster;
  const { store: apps, inventory, urls } = options.apps;
  const dir = `${dataDir}/${OFFSITE_DIR}`;
  const nowMs = Date.now;
  const client = (to: string) => network.client(OffsiteNodeService, to);
  const offsiteRecords = new OffsiteRecords(records);
  const owners = new NameOwners(records);
  const offsite = new Offsite({
    dataDir,
    dir,
    resticProcesses,
    offsiteRecords,
    volumes,
    volumeRecords,
    owners,
    scheduleClock,
    signal,
  });
  const uploader = new Uploader({
    dir,
    resticProcesses,
    diskReserve,
    manager,
    volumes,
    volumeRecords,
    apps,
    contextsOf: (names) => options.apps.restorePoints.contextsOf(names),
    offsiteRecords,
    nowMs,
    log,
  });
  const coordinator = new Coordinator({
    nodeId,
    nodeName,
    dir,
    resticProcesses,
    core,
    records,
    offsiteRecords,
    volumeRecords,
    apps,
    inventory,
    schedules,
    pools: options.pools,
    imageRecords,
    images,
    recordSync,
    events,
    connect: (to, { orders, signal }) =>
      to === nodeId ? uploader.stage(orders, signal) : client(to).stage(orders, { signal }),
    upload: (to, { signal, ...request }) =>
      to === nodeId
        ? uploader.upload(request, signal)
        : client(to).upload(request, { signal, timeoutMs: NO_TIMEOUT }),
    scheduleClock,
    nowMs,
    log,
  });
  const recovery = new Recovery({
    nodeId,
    nodeName,
    dir,
    resticProcesses,
    core,
    records,
    offsiteRecords,
    owners,
    volumes,
    volumeRecords,
    apps,
    urls,
    schedules,
    pools: options.pools,
    imageRecords,
    images,
    network,
    placer,
    newId,
    scheduleClock,
    nowMs,
    signal,
  });
  return {
    offsite,
    offsiteRecords,
    tenantBackups: new TenantBackups(coordinator, nowMs),
    deleteApplication: async (deletion, signal) => {
      const to = coordinator.nodeId;
      if (to === nodeId) return await coordinator.deleteApplication(deletion, signal);
      await client(to).deleteApplication(deletion, { signal, timeoutMs: NO_TIMEOUT });
    },
    clientApis: [clientApi(OffsiteService, {
      methods: offsiteService({
        nodeId,
        nodeName,
        offsite,
        offsiteRecords,
        unprotected: () => allUnprotectedPaths({ store: apps, homes: volumeRecords.homes }),
        coordinator,
        recovery,
        network,
        recordSync,
      }),
      access: {
        // Requires the role "admin", because a target receives all secrets. The target's address is not
        // recorded in the audit log, because a malformed address may contain a password.
        set: { ...changes("admin"), isOverridable: true },
        remove: { ...changes("admin"), isOverridable: true },
        showKey: changes("admin"),
        recover: changes("admin"),
        status: READ,
        backUp: changes("operate"),
        restore: { ...changes("operate", "volume", "newName"), ...OWN_DATA },
      },
      fields: [
        rules(RestoreOffsiteRequestSchema, {
          volume: ownVolumeOrId(volumeRecords),
          newName: ownNewName,
          atMs: "free",
        }),
      ],
    })],
    peerApis: [
      peerApi(OffsiteNodeService, { methods: offsiteNodeService({ coordinator, uploader, recordSync }) }),
    ],
    recordKinds: {
      "offsite/settings": ({ value }) => ({
        detail: fromBinary(OffsiteSettingsSchema, value).target!.url,
        remedy:
          "hypercore backup offsite remove, and backup offsite set with new credentials and an empty target",
      }),
    },
    async start() {
      await uploader.start();
      coordinator.start();
    },
    async [Symbol.asyncDispose]() {
      await coordinator[Symbol.asyncDispose]();
      await uploader[Symbol.asyncDispose]();
    },
  };
}
