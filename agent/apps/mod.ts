/**
 * Applications: decides which replicas of which services should exist, and starts and stops them. A deploy
 * writes a record (app_changes.ts and changes/). app_watcher.ts then wakes app_controller.ts, which compares the record
 * with the state of the cluster. core/ makes the controller's decisions, without I/O.
 *
 * managed_directories/ has the rules for an application's managed directories, and home_node/ chooses and
 * changes its home node. versions/ keeps earlier images and builds from returning unasked. previews/ says
 * what an action will do.
 */

import type { ServiceImpl } from "@connectrpc/connect";
import {
  AcknowledgeAppRequestSchema,
  ApplicationSchema,
  AppService,
  AwaitCopiesRequestSchema,
  BackupAppRequestSchema,
  ConfirmRemovalRequestSchema,
  ContentSchema,
  DependencySchema,
  DeployRequestSchema,
  GetFoldersRequestSchema,
  GetProtectionRequestSchema,
  GetTranslatedRoutesRequestSchema,
  ListAppBackupsRequestSchema,
  ListAppsRequestSchema,
  ListBuildsRequestSchema,
  MergeSchema,
  RemoveAppRequestSchema,
  RestartAppRequestSchema,
  RestoreAppRequestSchema,
  RollbackRequestSchema,
  RunServiceRequestSchema,
  ScaleRequestSchema,
  ServiceSchema,
  StartAppRequestSchema,
  StopAppRequestSchema,
  UpdateImageRequestSchema,
} from "../../proto/gen/hypercore/v1/app_pb.ts";
import { FilledFileService } from "../../proto/gen/hypercore/v1/origin_pb.ts";
import { RouteService } from "../../proto/gen/hypercore/v1/route_pb.ts";
import { ProjectFileSchema, ProjectSchema } from "../../proto/gen/hypercore/v1/project_pb.ts";
import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { LiveAppsView } from "./rollout/app_controller.ts";
import { AppGarbage } from "./store/app_garbage.ts";
import { AppUrls } from "./status/app_states.ts";
import type { NodeIdentity } from "../trust/beacon/identity.ts";
import type { CoreDriver } from "../cluster/state/core_driver.ts";
import type { ClusterCalls } from "../calls/cluster_calls.ts";
import { SPAWN_FIELDS } from "../calls/spawn_scope.ts";
import type { Images } from "../storage/images/images.ts";
import { NO_TIMEOUT } from "../cluster/peer/client.ts";
import type { PeerNetwork } from "../cluster/peer/network.ts";
import { checkReplacement } from "../scheduling/placement/replacement_check.ts";
import { changes, type ClientApi, clientApi, OWN_DATA, peerApi, READ } from "../rpc/access.ts";
import type { Feature, RecordKinds } from "../rpc/mod.ts";
import { onBehalfOf } from "../rpc/principal.ts";
import { all, ownApplication, ownWorkload, rules } from "../rpc/scope.ts";
import { SecretRecords } from "../cluster/secrets/secret_records.ts";
import { parseImage } from "../spec/mod.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import { newId, type WorkloadsSubsystem } from "../workloads/mod.ts";
import { Adoption } from "./changes/adoption.ts";
import { AppChanges } from "./changes/app_changes.ts";
import type { AppChangesOptions } from "./changes/types.ts";
import { AppController, type WorkloadCalls } from "./rollout/app_controller.ts";
import { AppHomeNodes } from "./home_node/app_home_nodes.ts";
import { AppLocks } from "./store/app_locks.ts";
import { appService } from "./service/app_service.ts";
import { AppStates } from "./status/app_states.ts";
import type { AppStore } from "./store/app_store.ts";
import { AppVolumes } from "./volumes/app_volumes.ts";
import { AppWatcher } from "./rollout/app_watcher.ts";
import { DataImages } from "./versions/data_images.ts";
import { AppBackups } from "./backups/mod.ts";
import { RestorePoints } from "./backups/restore_points.ts";
import { DataHistory } from "./versions/data_history.ts";
import { ImageChoice } from "./versions/image_choice.ts";
import { IMAGE_CHECK_MS, ImageUpdates } from "./versions/image_updates.ts";
import { ImageVersionRecords } from "./versions/image_version_records.ts";
import { AppInventory } from "./inventory/mod.ts";
import { inspectOwnFile } from "./origins/seeded_files.ts";
import { DataGuard } from "./origins/mod.ts";
import { OriginCopies } from "./origins/origin_copies.ts";
import { ORIGIN_FIELDS } from "./origins/origin_scope.ts";
import { LeftVolumes } from "./home_node/left_volumes.ts";
import { StoredCopies } from "./stored_copies/stored_copies.ts";
import { SourceDisks } from "../../runtime/volumes/source_disks.ts";
import { Preflight } from "./changes/preflight.ts";
import { ReplicaBackups } from "./backups/replica_backups.ts";
import { Restarts } from "./lifecycle/restarts.ts";
import { RouteProtections } from "../cluster/routes/route_protections.ts";
import { ServiceJobs } from "./lifecycle/service_jobs.ts";
import { ReplicaStops } from "./lifecycle/replica_stops.ts";
import type { ReportState } from "../calls/report_state.ts";
import { replicaReports } from "./status/replica_reports.ts";
import { previewApi } from "./previews/mod.ts";
import type { DesiredState } from "./desired_state.ts";
import type { Calls } from "../calls/mod.ts";
import type { ClusterSubsystem } from "../cluster/mod.ts";
import type { SchedulingSubsystem } from "../scheduling/mod.ts";
import { takeOverUnused } from "../scheduling/moves/idle_takeovers.ts";
import { sendUnused } from "../scheduling/moves/unused_volumes.ts";
import type { StorageSubsystem } from "../storage/mod.ts";
import type { NodeContext } from "../subsystem.ts";

const CHANGE = {
  role: "operate",
  scope: "request",
  recorded: { fields: ["application"], isSession: true },
  isOverridable: true,
} as const;

export interface AppsOptions {
  identity: NodeIdentity;
  images: Images;
  portAccess: AppChangesOptions["portAccess"];
  desired: DesiredState;
  cluster: ClusterSubsystem;
  workloads: WorkloadsSubsystem;
  storage: StorageSubsystem;
  scheduling: SchedulingSubsystem;
  calls: Calls;
}

/** This node's components for running the cluster's applications. */
export interface Apps extends Feature {
  store: AppStore;
  /**
   * Wakes the application controller when records or replicas change. Start it only after the node has begun
   * to act on the cluster's state, that is, to perform the effects that `ClusterCore` returns.
   */
  watcher: AppWatcher;
  replicaBackups: ReplicaBackups;
  restorePoints: RestorePoints;
  volumes: AppVolumes;
  inventory: AppInventory;
  locks: AppLocks;
  calls: WorkloadCalls;
  urls: AppUrls;
  states: AppStates;
  homes: AppHomeNodes;
  imageUpdates: ImageUpdates;
  storedCopies: StoredCopies;
  reportState: ReportState;
  /** Removes a deployment, as `AppService.Remove` does. */
  remove: ServiceImpl<typeof AppService>["remove"];
}

/** Starts this node's application controller, and opens the API service for applications. */
export function openApps({ config, settings, nodeId, log }: NodeContext, options: AppsOptions): Apps {
  const { identity, images, cluster, storage, desired: { apps: store, schedules } } = options;
  const { core, view, driver, states, events, records, recordSync, network, signal } = cluster;
  const { enrolled } = cluster.members;
  const { manager, workloadSecrets } = options.workloads;
  const { volumes, registers, imageRecords, takeovers } = storage;
  const { backups, inPlace, repositories, backupRecords } = storage.backups;
  const { local, placer, locks, uniqueness, limits, folders, requests } = options.scheduling.placement;
  const moves = options.scheduling.moves.operations;
  const calls = options.calls.workloads;
  const { nodeName } = config;
  const volumeRecords = registers.records;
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
  const restorePoints = new RestorePoints({
    nodeId,
    store,
    appVolumes,
    inventory,
    dataImages,
    manager,
    volumeRecords,
    repositories,
    backupRecords,
    offsite: storage.backups.offsite,
  });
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
  cluster.afterLeave.adopt(setInterval(() => void imageUpdates.check(signal), IMAGE_CHECK_MS), clearInterval);
  const hasBackups = (name: string) => appVolumes.used(name).some(({ id }) => backupRecords.hasKey(id));
  const appStates = new AppStates({ store, core, volumeRecords, urls, imageChoice, hasBackups });
  const homes = new AppHomeNodes({
    store,
    core,
    volumeRecords,
    isCutOff: (path, home) =>
      home.nodeId === nodeId && volumes.copies.managedDirectories?.isCutOff(path) === true,
  });
  const appsView = new LiveAppsView({
    nodeId,
    config: config.cluster,
    store,
    core,
    enrolled,
    volumeRecords,
    recordSync,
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
  const changes = new AppChanges({
    urls,
    portAccess: options.portAccess,
    nodeName,
    dataGuard,
    garbage,
    recordSync,
    view: appsView,
    store,
    locks: appLocks,
    core,
    appVolumes,
    folders,
    volumeRecords,
    defaultCopies: () => volumes.copies.mirrors?.byDefault() ?? 1,
    defaultMinCopies: () => volumes.copies.mirrors?.minByDefault() ?? 0,
    uniqueness,
    limits,
    leftVolumes,
    preflight: new Preflight({ nodeId, store, core, view: appsView, placer, manager, network }),
    workloadSecrets,
    volumes,
    images,
    imageChoice,
    dataImages,
    dataHistory,
    nodeId,
    newId,
    nowMs,
  });
  const controller = cluster.afterLeave.use(
    new AppController({
      nodeId,
      nodeName,
      store,
      view: appsView,
      changes,
      garbage,
      appVolumes,
      homes: volumeRecords.homes,
      placer,
      checkReplacement: (replacement) =>
        checkReplacement({ nodeId, local, network, identity, log }, replacement),
      stopInPlace: (instance, { by }): Promise<void> =>
        replicaStops.control(instance, { verb: "suspend", by, signal }),
      moves,
      states,
      calls: workloadCalls,
      events,
      signal,
      log,
    }),
  );
  const replicaBackups = new ReplicaBackups({ nodeId, store, appVolumes, manager, core, signal, log });
  const watcher = new AppWatcher({ manager, store, controller, replicaBackups, core, driver, local, log });
  watcher.listen((application) => appStates.trackDowntimes(application));
  const protections = new RouteProtections({ store, core, routes: cluster.routes, manager, network });
  const rollouts = { store, core, states, watcher, urls, manager, protections, hasBackups };
  const replicaStops = new ReplicaStops({ store, core, watcher, manager, network, states });
  const sources = { nodeId, store, locks: appLocks, garbage, core, manager };
  const sourceDisks = new SourceDisks(config.dataDir);
  const storedCopies = new StoredCopies({ ...sources, nodeName, sourceDisks, log });
  const appBackups = new AppBackups({
    nodeId,
    recordSync,
    store,
    inventory,
    restorePoints,
    dataImages,
    locks: appLocks,
    core,
    watcher,
    replicaStops,
    backups,
    inPlace,
    recreate: storage.backups.recreate,
    backupRecords,
    registers,
    volumes,
    homes: volumeRecords.homes,
  });
  const restarts = new Restarts({
    ...rollouts,
    storedCopies,
    changes,
    replicaStops,
    dataImages,
    locks,
    appLocks,
    volumeRecords,
  });
  const service = appService({
    store,
    changes,
    adoption: new Adoption({
      store,
      core,
      view,
      requests,
      locks: appLocks,
      nodeId,
      newId,
      nowMs,
    }),
    states: appStates,
    homes,
    inventory,
    leftVolumes,
    imageUpdates,
    imageChoice,
    core,
    backups: appBackups,
    dataImages,
    replicaStops,
    restarts,
    sources,
    grants: { nodeId, store, locks: appLocks },
    originCopies: new OriginCopies({
      nodeId,
      store,
      volumeRecords,
      locks,
      appLocks,
      recordSync,
      calls: workloadCalls,
      newId,
    }),
    jobs: new ServiceJobs({
      nodeName,
      dataGuard,
      volumeRecords,
      volumes,
      locks: appLocks,
      nodeId,
      calls: workloadCalls,
      store,
      core,
      states,
      placer,
      limits,
      imageChoice,
      dataHistory,
      leftVolumes,
      workloadSecrets,
      newId,
    }),
    rollouts,
    copies: {
      nodeId,
      store,
      core,
      appVolumes,
      volumeRecords,
      volumes,
      images,
      imageRecords,
      recordSync,
      network,
    },
  });
  const api = appApi(service);
  const previews = previewApi({
    changes,
    backups: appBackups,
    replicaStops,
    restarts,
    store,
    core,
    view,
    volumeRecords,
    appFields: api.fields,
  });
  const describe: RecordKinds[string] = ({ name }) => ({
    subject: `app/${name.split("/")[0]}`,
    remedy: "change its secrets and variables, and deploy it",
  });
  return {
    store,
    watcher,
    replicaBackups,
    restorePoints,
    volumes: appVolumes,
    inventory,
    locks: appLocks,
    calls: workloadCalls,
    urls,
    states: appStates,
    homes,
    imageUpdates,
    storedCopies,
    reportState: replicaReports({ dataImages, urls }),
    remove: service.remove,
    clientApis: [api, previews],
    peerApis: [
      peerApi(FilledFileService, { methods: { inspect: (file) => inspectOwnFile(file, manager) } }),
      peerApi(RouteService, {
        methods: {
          getProtections: async ({ application }) => ({ version: await protections.applied(application) }),
        },
      }),
    ],
    recordKinds: { "app": describe, "app-revision": describe, "content": describe },
  };
}

function appApi(methods: ServiceImpl<typeof AppService>): ClientApi {
  return clientApi(AppService, {
    methods,
    access: {
      deploy: { ...CHANGE, stores: "deploy" },
      getProtection: { role: "read", scope: "request" },
      getFolders: { role: "operate", scope: "request" },
      getTranslatedRoutes: { role: "operate", scope: "request" },
      getInventory: { role: "admin" },
      getProject: changes("admin", "application", "homeFolder"),
      beginCopy: { ...CHANGE, stores: "deploy" },
      cancelCopy: { ...CHANGE, recorded: { fields: ["application"] }, freesSpace: true },
      reservePaths: changes("admin", "application"),
      changeGrants: changes("admin", "added", "removed"),
      changeSources: changes("admin", "application"),
      markOutdated: { role: "admin", recorded: { fields: ["application"] } },
      listServiceImages: { role: "admin" },
      listBuilds: { role: "operate", scope: "request" },
      awaitCopies: { role: "operate", scope: "request" },
      confirmRemoval: { role: "operate", scope: "request" },
      rollback: CHANGE,
      scale: CHANGE,
      restart: CHANGE,
      stop: CHANGE,
      start: CHANGE,
      run: { ...CHANGE, recorded: { fields: ["application"] } },
      update: { ...CHANGE, recorded: { fields: ["id", "imageRef"], isSession: true } },
      remove: { ...CHANGE, freesSpace: true },
      backup: { ...changes("operate", "application"), ...OWN_DATA },
      listBackups: { ...READ, ...OWN_DATA },
      pull: { ...changes("operate", "application", "imageRef"), stores: "pull the image" },
      restore: { ...changes("operate", "application"), ...OWN_DATA },
      acknowledge: { ...changes("operate", "application"), ...OWN_DATA },
      list: {
        role: "read",
        scope: "request",
        filter: (all, scope) => ({
          ...all,
          applications: all.applications.filter(({ name }) => scope.covers(name)),
        }),
      },
    },
    fields: [
      ...SPAWN_FIELDS,
      ...ORIGIN_FIELDS,
      rules(DeployRequestSchema, {
        ...all("nested", "application backup"),
        ...all("free", "dryRun onlyConverts services recreated copies minCopies keepsBuilds"),
        pullPolicy: "free",
        acceptsLaterData: "free",
        allowsSharedWrites: "free",
        ...all("refused", "takeOver pendingPaths pendingGrants"),
        trustsLoadedImages: "refused",
      }),
      rules(ApplicationSchema, {
        merge: "nested",
        name: ({ name }, scope) => scope.requireName("use application", name),
        ...all("nested", "services contents sources project"),
        ...all("refused", "folders home trustsTokens"),
        wantsCopies: "free",
      }),
      rules(ServiceSchema, {
        ...all("free", "pullPolicy pullRefreshSeconds updateParallelism updateDelayMs"),
        ...all("nested", "template dependsOn declaredBackup"),
        ...all("free", "name replicas isDisabled isGlobal stopFirst startFirst sticky externalVolumes"),
        ...all("free", "declaredCopies declaredMinCopies declaredReplicas"),
        ...all("free", "excludedFolders privateLabels volumesFrom"),
        ...all("refused", "isListed exitIsFinal"),
      }),
      // The project's files are stored with a deployment. A token with a limited scope may send any values in
      // these fields, because only the command `checkout` reads them, and that command treats them as
      // untrusted.
      rules(ProjectSchema, { files: "nested", ...all("free", "folder arguments missing dataFolders") }),
      rules(ProjectFileSchema, all("free", "path data isDirectory mode uid gid service target")),
      rules(DependencySchema, all("free", "service condition restart optional")),
      rules(ContentSchema, all("free", "digest data")),
      // A token with a limited scope may send any volume names here, because the handler ignores volumes that
      // do not belong to the application.
      rules(GetProtectionRequestSchema, { application: ownApplication, ...all("free", "services volumes") }),
      rules(GetFoldersRequestSchema, { application: ownApplication }),
      rules(GetTranslatedRoutesRequestSchema, { application: ownApplication }),
      rules(AwaitCopiesRequestSchema, { application: ownApplication }),
      rules(ConfirmRemovalRequestSchema, { application: ownApplication, services: "free" }),
      rules(RollbackRequestSchema, {
        application: ownApplication,
        ...all("free", "revision acceptsLaterData acceptsWeakerRoutes"),
        choices: "nested",
      }),
      rules(ScaleRequestSchema, {
        application: ownApplication,
        ...all("free", "replicas allowsSharedWrites"),
      }),
      rules(RestartAppRequestSchema, {
        application: ownApplication,
        ...all("free", "service furtherServices graceMs"),
      }),
      rules(StopAppRequestSchema, { application: ownApplication, ...all("free", "services graceMs") }),
      rules(StartAppRequestSchema, {
        application: ownApplication,
        ...all("free", "services reruns areDependencies"),
      }),
      rules(BackupAppRequestSchema, { application: ownApplication }),
      rules(ListAppBackupsRequestSchema, { application: ownApplication, offsite: "free" }),
      rules(RestoreAppRequestSchema, {
        application: ownApplication,
        ...all("free", "atMs offsite acceptsUnknownImages"),
      }),
      rules(AcknowledgeAppRequestSchema, { application: ownApplication }),
      rules(ListBuildsRequestSchema, { application: ownApplication }),
      rules(
        MergeSchema,
        all(
          "free",
          "inactiveServices removesOrphans ignoresOrphans keepsExisting requiresHealth waitSeconds",
        ),
      ),
      rules(RunServiceRequestSchema, {
        application: "nested",
        ...all("free", "temporary detached acceptsLaterData"),
        trustsLoadedImages: "refused",
      }),
      rules(RemoveAppRequestSchema, {
        application: ownApplication,
        ...all("free", "removeVolumes onlyIfWithheld"),
      }),
      rules(UpdateImageRequestSchema, {
        id: ownWorkload,
        acceptsLaterData: "free",
        imageRef: ({ imageRef }, scope) => scope.requireImage(imageRef),
        trustsLoadedImages: "refused",
      }),
      rules(ListAppsRequestSchema, {
        application(request, scope) {
          if (request.application !== "") ownApplication(request, scope);
        },
      }),
    ],
  });
}

/** Returns the controller's operations on replicas, images and volumes, which call the nodes that have them. */
function replicaCalls(
  { nodeId: selfId, calls, driver, manager, images, network, signal }: {
    nodeId: string;
    calls: ClusterCalls;
    driver: CoreDriver;
    manager: WorkloadManager;
    images: Images;
    network: PeerNetwork;
    signal: AbortSignal;
  },
): WorkloadCalls {
  return {
    async stopReplica(id, { by }) {
      try {
        await calls.stop(id, { by, isController: true });
      } catch (error) {
        if (!(error instanceof RuntimeError) || error.code !== "not-found") throw error;
        // The workload was not found, but an unreachable node may still run it. Publish a tombstone, which
        // stops the workload when that node comes back.
        driver.tombstone({ id, generation: 0n });
      }
    },
    async pullImage(nodeId, { imageRef, imageDigest }, { by }) {
      if (nodeId === selfId) {
        await images.ensure(parseImage(imageRef), { digest: imageDigest || undefined, signal });
      } else {
        const options = { signal, timeoutMs: NO_TIMEOUT, headers: onBehalfOf(by) };
        await network.peer(nodeId).fetchImage({ imageRef, imageDigest }, options);
      }
    },
    logs: (id, options) => calls.logs(id, options),
    async removeVolume({ name, nodeId }, { by }) {
      if (nodeId === selfId) await manager.removeVolume(name);
      else {await network.client(VolumeService, nodeId).remove({ name }, {
          signal,
          timeoutMs: NO_TIMEOUT,
          headers: onBehalfOf(by),
        });}
    },
  };
}
