/**
 * The operations subsystem: what an operator does with the cluster as a whole.
 *
 * - admin/ changes the members and keys.
 * - check/ finds problems, and forecasts what the loss of a node would cause.
 * - node_lost/ recovers from the permanent loss of a node.
 * - offsite/ protects against the loss of all nodes.
 * - removal/ retires a healthy node.
 * - alerts/ reports problems, and monitoring/ reports the load.
 * - connectivity/ tests the network with real packets.
 * - logs/ reads and searches the logs of all nodes.
 * - history/ records events and incidents.
 * - backup_files/ reads individual files from backups.
 * - trial/ starts a test container for `install` and `check`.
 * - settings/ stores the settings that apply to all nodes.
 * - purge/ deletes an application or a scope with all its data.
 * - grants/ withdraws the grants of applications.
 */

import { Allowlist } from "../../runtime/access/allowlist.ts";
import type { ContainerEngine } from "../../runtime/engine.ts";
import type { DesiredState } from "../apps/desired_state.ts";
import { keepUrlsPrivate } from "../apps/changes/private_urls.ts";
import type { Apps } from "../apps/mod.ts";
import type { NodeKeys } from "../cluster/members/mod.ts";
import type { ClusterSubsystem } from "../cluster/mod.ts";
import { SecretRecords } from "../cluster/secrets/secret_records.ts";
import type { DomainNetwork } from "../network/certificates/domain_check.ts";
import type { NetworkSubsystem } from "../network/mod.ts";
import type { PublishedPorts } from "../network/ports/mod.ts";
import type { Proxy } from "../proxy/types.ts";
import type { SchedulingSubsystem } from "../scheduling/mod.ts";
import type { Images } from "../storage/images/images.ts";
import type { StorageSubsystem } from "../storage/mod.ts";
import type { NodeContext } from "../subsystem.ts";
import type { NodeUsage } from "../trust/usage/mod.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import { type AdminOptions, openAdmin } from "./admin/mod.ts";
import { openAlerts } from "./alerts/mod.ts";
import { serveBackupFiles } from "./backup_files/mod.ts";
import { openCheck } from "./check/mod.ts";
import { openConnectivity } from "./connectivity/mod.ts";
import type { OwnNetworkOptions } from "./connectivity/own_network.ts";
import { ContainerTrial } from "./trial/mod.ts";
import { openGrants } from "./grants/mod.ts";
import { openHistory } from "./history/mod.ts";
import { DefaultMinimums } from "./node_lost/default_minimums.ts";
import { openNodeLost } from "./node_lost/mod.ts";
import { type MonitoringOptions, openMonitoring } from "./monitoring/mod.ts";
import { openOffsite } from "./offsite/mod.ts";
import type { Offsite } from "./offsite/offsite.ts";
import type { TenantBackups } from "./offsite/tenant_backups.ts";
import { openPurge } from "./purge/mod.ts";
import { openRemoval } from "./removal/mod.ts";
import { Settings } from "./settings/mod.ts";
import { NameOwners } from "../trust/usage/owners.ts";

export interface OperationsOptions
  extends
    Pick<AdminOptions, "runtimeCheck" | "addresses" | "stop">,
    Pick<OwnNetworkOptions, "networks" | "attachments"> {
  ports: PublishedPorts;
  keys: Pick<NodeKeys, "enrolment">;
  engine: ContainerEngine;
  images: Images;
  proxy: Proxy;
  /** Clock for scheduling offsite backups, in milliseconds since the Unix epoch. */
  scheduleClock: () => number;
  domainNetwork: DomainNetwork;
  cluster: ClusterSubsystem;
  manager: WorkloadManager;
  network: Pick<NetworkSubsystem, "discovery" | "tunnel" | "domains" | "certificates">;
  storage: StorageSubsystem;
  scheduling: SchedulingSubsystem;
  desired: DesiredState;
  apps: Apps;
  usage: NodeUsage;
  later: Pick<AdminOptions, "apiPin"> & Pick<MonitoringOptions, "createLogin">;
}

/**
 * Opens the features of the operations subsystem. Returns only the offsite backups, which other subsystems
 * restore from.
 */
export function openOperations(
  node: NodeContext,
  options: OperationsOptions,
): { offsite: Offsite; tenantBackups: TenantBackups } {
  const { config, nodeId, version, stack, log } = node;
  const { engine, images, proxy, runtimeCheck, scheduleClock, stop, cluster, manager, later } = options;
  const { network, records, requestRecords, subnets, members, members: { enrolled } } = cluster;
  const { tunnel } = options.network;
  const { volumes, registers, restic, backups, imageRecords } = options.storage;
  const { desired, apps, scheduling: { placement, placement: { placer }, moves } } = options;
  const settings = stack.add(
    new Settings(node, {
      cluster,
      hasJoined: config.cluster.joins.length > 0 || options.keys.enrolment !== undefined,
      uniqueness: placement.uniqueness,
      // Also include the domains that are recorded for applications, not just those of running workloads,
      // because an application keeps its domains while it is stopped.
      domains: () => [
        ...options.network.domains(),
        ...[...desired.apps.names].flatMap((name) => desired.apps.record(name)?.addresses ?? [])
          .flatMap((address) => /^(?:domain|path)\/([^/]+)/.exec(address)?.[1] ?? []),
      ],
      keepUrlsPrivate: (action) => keepUrlsPrivate(apps, { nodeId: node.nodeId, action }),
    }),
  );
  const { offsite, deleteApplication, tenantBackups } = stack.add(openOffsite({
    config,
    nodeId,
    cluster,
    network,
    records,
    manager,
    volumes,
    volumeRecords: registers.records,
    images,
    imageRecords,
    schedules: desired.schedules,
    pools: desired.pools,
    apps,
    placer,
    resticProcesses: restic.processes,
    scheduleClock,
    log,
  }));
  const { backupRecords, restorer } = backups;
  stack.add(
    serveBackupFiles({
      apps: apps.store,
      view: cluster.view,
      volumeRecords: registers.records,
      backupRecords,
      operations: volumes.operations,
      restorer,
      offsite,
    }),
  );
  const trial = stack.use(new ContainerTrial(engine, log));
  const minimums = new DefaultMinimums({ ...cluster, nodeId, registers, volumes, log });
  const { revocation } = stack.add(openAdmin({
    minimums,
    config,
    settings: node.settings,
    addresses: options.addresses,
    nodeId,
    version,
    cluster,
    network,
    members,
    records,
    requestRecords,
    recordKinds: () => stack.features.map(({ recordKinds = {} }) => recordKinds),
    engine,
    runtimeCheck,
    trial,
    manager,
    placement,
    moves,
    prepareJoin: () => subnets.prepareJoin(),
    tunnel,
    apiPin: later.apiPin,
    stop,
    log,
  }));
  const { networks, attachments, network: { discovery: nameServer }, ports } = options;
  const { membership } = cluster;
  const { survey, prober } = stack.add(
    openConnectivity({
      config,
      nodeId,
      network,
      membership,
      subnets,
      networks,
      attachments,
      nameServer,
      ports,
      log,
    }),
  );
  const { copyFiles } = options.storage;
  const check = stack.add(openCheck({
    scopeDisks: options.storage.scopeDisks,
    ports,
    trial,
    settings,
    survey,
    prober,
    domainNetwork: options.domainNetwork,
    config,
    copyFiles,
    nodeId,
    cluster,
    network,
    enrolled,
    records,
    requestRecords,
    imageRecords,
    apps: desired.apps,
    appStates: apps.states,
    appHomes: apps.homes,
    inventory: apps.inventory,
    certificates: options.network.certificates,
    schedules: desired.schedules,
    pools: desired.pools,
    engine,
    images,
    manager,
    registers,
    restic,
    backups,
    offsite,
    placement,
    revocation,
    subnets,
    tunnel,
    log,
  }));
  const { snapshots, list } = check;
  stack.add(openNodeLost({
    check,
    config,
    nodeId,
    cluster,
    network,
    enrolled,
    requestRecords,
    inventory: apps.inventory,
    manager,
    volumes,
    copyFiles,
    registers,
    backups,
    offsite,
    placement,
    revocation,
    minimums,
  }));
  const { grants } = stack.add(openGrants({
    nodeId,
    nodeName: config.nodeName,
    dataDir: config.dataDir,
    allowlist: new Allowlist(config),
    manager,
    core: cluster.core,
    recordSync: cluster.recordSync,
    store: apps.store,
    locks: apps.locks,
    network,
    nodes: () => snapshots.take().nodes.values(),
  }));
  stack.add(openPurge({
    config: config.cluster,
    nodeId,
    core: cluster.core,
    recordSync: cluster.recordSync,
    apps,
    registers,
    backupRecords,
    repositories: backups.repositories,
    folders: placement.folders,
    schedules: desired.schedules,
    pools: desired.pools,
    secrets: new SecretRecords(records),
    deleteOffsite: deleteApplication,
    owners: new NameOwners(records),
    records,
    offsite,
    imageRecords,
    images,
    engine,
    network,
    grants,
  }));
  const { storage, scheduling } = options;
  stack.add(
    openRemoval({
      config,
      nodeId,
      cluster,
      manager,
      images,
      storage,
      scheduling,
      desired,
      snapshots,
      revocation,
      usage: options.usage,
      stop,
      log,
    }),
  );
  stack.add(
    openAlerts({
      config,
      settings: node.settings,
      nodeId,
      cluster,
      records,
      list,
      log,
    }),
  );
  stack.add(
    openHistory(node, {
      cluster,
      apps: desired.apps,
      watcher: apps.watcher,
      wasProxyAdopted: proxy.wasAdopted === true,
    }),
  );
  const { createLogin } = later;
  const { reportState } = apps;
  stack.add(
    openMonitoring({ nodeId, cluster, network, manager, engine, proxy, reportState, createLogin, log }),
  );
  return { offsite, tenantBackups };
}
