import { repeat } from "../../runtime/lib/repeat.ts";
import type { Calls } from "../calls/mod.ts";
import type { ClusterSubsystem } from "../cluster/mod.ts";
import { SecretRecords } from "../cluster/secrets/secret_records.ts";
import type { SchedulingSubsystem } from "../scheduling/mod.ts";
import { takeOverUnused } from "../scheduling/moves/idle_takeovers.ts";
import { sendUnused } from "../scheduling/moves/unused_volumes.ts";
import type { Images } from "../storage/images/images.ts";
import type { StorageSubsystem } from "../storage/mod.ts";
import type { NodeContext } from "../subsystem.ts";
import type { NodeIdentity } from "../trust/beacon/identity.ts";
import type { WorkloadsSubsystem } from "../workloads/mod.ts";
import type { AppChangesOptions } from "./changes/types.ts";
import type { DesiredState } from "./desired_state.ts";
import { AppHomeNodes } from "./home_node/app_home_nodes.ts";
import { LeftVolumes } from "./home_node/left_volumes.ts";
import { AppInventory } from "./inventory/mod.ts";
import { DataGuard } from "./origins/mod.ts";
import { replicaCalls, type WorkloadCalls } from "./replica_calls.ts";
import { AppStates, AppUrls } from "./status/app_states.ts";
import { AppGarbage } from "./store/app_garbage.ts";
import { AppLocks } from "./store/app_locks.ts";
import type { AppStore } from "./store/app_store.ts";
import { DataHistory } from "./versions/data_history.ts";
import { DataImages } from "./versions/data_images.ts";
import { ImageChoice } from "./versions/image_choice.ts";
import { IMAGE_CHECK_MS, ImageUpdates } from "./versions/image_updates.ts";
import { ImageVersionRecords } from "./versions/image_version_records.ts";
import { AppVolumes } from "./volumes/app_volumes.ts";

export interface AppsOptions {
  identity: NodeIdentity;
  images: Images;
  portAccess: AppChangesOptions["portAccess"];
  desired: DesiredState;
  /** Returns the current time for schedules, in milliseconds since the epoch. */
  scheduleClock: () => number;
  cluster: ClusterSubsystem;
  workloads: WorkloadsSubsystem;
  storage: StorageSubsystem;
  scheduling: SchedulingSubsystem;
  calls: Calls;
  /** Absent if the nodes share one network. */
  tunnel?: { isCutOff(nodeId: string): boolean };
}

/** What the controller, the backups and the service of applications share. */
export interface AppParts {
  store: AppStore;
  appVolumes: AppVolumes;
  inventory: AppInventory;
  appLocks: AppLocks;
  urls: AppUrls;
  workloadCalls: WorkloadCalls;
  imageChoice: ImageChoice;
  dataHistory: DataHistory;
  dataImages: DataImages;
  imageUpdates: ImageUpdates;
  hasBackups: (application: string) => boolean;
  appStates: AppStates;
  homes: AppHomeNodes;
  garbage: AppGarbage;
  dataGuard: DataGuard;
  leftVolumes: LeftVolumes;
}

/** Creates the shared parts, and starts to check for updated images. */
export function openParts({ config, settings, nodeId, log }: NodeContext, options: AppsOptions): AppParts {
  const { images, cluster, desired: { apps: store, schedules }, workloads: { manager } } = options;
  const { core, view, driver, records, recordSync, network, signal, members: { enrolled } } = cluster;
  const { volumes, imageRecords, takeovers, backups: { backupRecords } } = options.storage;
  const { locks, folders } = options.scheduling.placement;
  const calls = options.calls.workloads;
  const { nodeName } = config;
  const volumeRecords = options.storage.registers.records;
  const nowMs = Date.now;
  const appVolumes = new AppVolumes({ store, volumeRecords, view });
  const inventory = new AppInventory({
    nodeId,
    nodeName,
    store,
    core,
    enrolled,
    appVolumes,
    volumeRecords,
    backupRecords,
    folders,
    secrets: new SecretRecords(records),
    schedules,
  });
  const appLocks = new AppLocks({ store, locks, recordSync });
  const urls = new AppUrls({
    store,
    manager,
    settings,
    ownAddress: () => cluster.membership.self.address.host,
    floatingAddress: config.entry?.addresses.at(0),
  });
  const workloadCalls = replicaCalls({ nodeId, calls, driver, manager, images, network, signal });
  const versions = new ImageVersionRecords(records);
  const imageChoice = new ImageChoice({ versions, images, imageRecords, nowMs });
  const dataHistory = new DataHistory({ store, core, volumeRecords, versions });
  const dataImages = new DataImages({ store, core, versions, dataHistory });
  const imageUpdates = new ImageUpdates({
    nodeId,
    store,
    versions,
    choice: imageChoice,
    images,
    locks: appLocks,
    core,
    calls: workloadCalls,
    nowMs,
    log,
  });
  cluster.afterLeave.use(repeat(() => imageUpdates.check(signal), { pauseMs: IMAGE_CHECK_MS }));
  const hasBackups = (name: string) => appVolumes.used(name).some(({ id }) => backupRecords.hasKey(id));
  const appStates = new AppStates({ store, core, volumeRecords, urls, imageChoice, hasBackups });
  const homes = new AppHomeNodes({
    store,
    core,
    volumeRecords,
    isCutOff: (path, home) =>
      home.nodeId === nodeId && volumes.copies.managedDirectories?.isCutOff(path) === true,
  });
  const garbage = new AppGarbage({ nodeId, store, locks, core, nowMs, log });
  const dataGuard = new DataGuard({ nodeId, store, volumeRecords, network, manager });
  const leftVolumes = new LeftVolumes({
    store,
    nodeId,
    core,
    volumeRecords,
    network,
    recordSync,
    sendUnused: (names, target) => sendUnused(names, { ...target, manager, volumes, network }),
    takeOverUnused: (names, signal) => takeOverUnused(names, { takeovers, signal }),
  });
  return {
    store,
    appVolumes,
    inventory,
    appLocks,
    urls,
    workloadCalls,
    imageChoice,
    dataHistory,
    dataImages,
    imageUpdates,
    hasBackups,
    appStates,
    homes,
    garbage,
    dataGuard,
    leftVolumes,
  };
}
