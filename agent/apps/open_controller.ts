import { membersBelow, UPDATE_ORDER_LEVEL } from "../cluster/core/upgrades.ts";
import { SecretRecords } from "../cluster/secrets/secret_records.ts";
import { checkReplacement } from "../scheduling/placement/replacement_check.ts";
import type { NodeContext } from "../subsystem.ts";
import { newId } from "../workloads/mod.ts";
import { ReplicaBackups } from "./backups/replica_backups.ts";
import { AppChanges } from "./changes/app_changes.ts";
import { Preflight } from "./changes/preflight.ts";
import { ReplicaStops } from "./lifecycle/replica_stops.ts";
import type { AppParts, AppsOptions } from "./open_parts.ts";
import { AppController, LiveAppsView } from "./rollout/app_controller.ts";
import { AppWatcher } from "./rollout/app_watcher.ts";

/** The parts that change applications, and bring their replicas to the desired revision. */
export interface ControllerParts {
  changes: AppChanges;
  watcher: AppWatcher;
  replicaBackups: ReplicaBackups;
  replicaStops: ReplicaStops;
}

/** Opens the application controller, which acts once `watcher.start` is called. */
export function openController(
  node: NodeContext,
  options: AppsOptions & { parts: AppParts },
): ControllerParts {
  const { config, config: { nodeName }, nodeId, log } = node;
  const { identity, cluster, workloads: { manager } } = options;
  const { core, driver, states, events, recordSync, network, signal, members: { enrolled } } = cluster;
  const { placement: { local, placer, limits }, moves: { operations: moves } } = options.scheduling;
  const { store, appVolumes, workloadCalls, appStates, garbage } = options.parts;
  const volumeRecords = options.storage.registers.records;
  const appsView = new LiveAppsView({
    nodeId,
    config: config.cluster,
    store,
    core,
    enrolled,
    volumeRecords,
    recordSync,
    limits,
    isMachineUp: (id) => options.tunnel ? !options.tunnel.isCutOff(id) : core.agentlessProxy(id).isUp,
  });
  const changes = appChanges(node, { ...options, appsView });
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
      limits,
      checkReplacement: (replacement) =>
        checkReplacement({ nodeId, local, network, identity, log }, replacement),
      control: (instance, call): Promise<void> => replicaStops.control(instance, { ...call, signal }),
      knowsDatabases: () => membersBelow(core, UPDATE_ORDER_LEVEL).length === 0,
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
  const replicaStops = new ReplicaStops({ store, core, watcher, manager, network, states });
  return { changes, watcher, replicaBackups, replicaStops };
}

function appChanges(
  { config: { nodeName }, nodeId }: NodeContext,
  options: AppsOptions & { parts: AppParts; appsView: LiveAppsView },
): AppChanges {
  const { images, appsView, cluster: { core, recordSync, network } } = options;
  const { manager, workloadSecrets } = options.workloads;
  const { volumes, registers: { records: volumeRecords } } = options.storage;
  const { placer, uniqueness, limits, folders } = options.scheduling.placement;
  const { store, appVolumes, appLocks, urls, garbage, dataGuard, leftVolumes } = options.parts;
  const { imageChoice, dataHistory, dataImages } = options.parts;
  return new AppChanges({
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
    secrets: new SecretRecords(options.cluster.records),
    volumes,
    images,
    imageChoice,
    dataImages,
    dataHistory,
    nodeId,
    newId,
    nowMs: Date.now,
  });
}
