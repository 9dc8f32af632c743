/**
 * Scheduling decides what should run (apps/ for applications, cron/ for scheduled jobs), on which node it
 * starts (placement/), and how it moves to another node (moves/). It also forwards calls to a workload's node
 * (forwarding/), reads logs (logs/), and serves Docker's API to containers (docker_socket/).
 *
 * Every start goes through the placer: a spawn, a replica, a job, a move, and the replacement of a failed
 * node's workload.
 */

import type { ContainerEngine } from "../../runtime/engine.ts";
import type { ClusterSubsystem, Member } from "../cluster/mod.ts";
import type { PortAccessRecorder } from "../network/ports/access/recorder.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import type { Ingress } from "../network/ingress/mod.ts";
import type { PrivateNetworks } from "../network/discovery/private_networks.ts";
import type { Audit } from "../rpc/audit_entry.ts";
import type { RequiredImages } from "../storage/images/image_garbage.ts";
import type { Images } from "../storage/images/images.ts";
import { pinIfPrivileged, requireTrustedImage } from "../storage/images/privileged_images.ts";
import type { StorageSubsystem } from "../storage/mod.ts";
import type { NodeIdentity } from "../trust/beacon/identity.ts";
import type { TrustSubsystem } from "../trust/mod.ts";
import type { NodeContext } from "../subsystem.ts";
import type { WorkloadsSubsystem } from "../workloads/mod.ts";
import { AppStore } from "../apps/app_store.ts";
import { checkBorrowing } from "../apps/inventory/borrowed_volumes.ts";
import { type Apps, openApps } from "../apps/mod.ts";
import type { RunVotes } from "./cron/electors.ts";
import { openRunVotes, openSchedules } from "./cron/mod.ts";
import { ScheduleRecords } from "./cron/schedule_records.ts";
import { openDockerSocket } from "../api/docker_socket/mod.ts";
import { type Forwarding, openForwarding } from "../calls/mod.ts";
import { requiredImages, secretUsers } from "../apps/in_use.ts";
import { logTag } from "../operations/logs/log_tag.ts";
import { openLogs } from "../operations/logs/mod.ts";
import { FailedStarts } from "./moves/failed_starts.ts";
import { takeOverUnused } from "./moves/idle_takeovers.ts";
import { type Moves, openFailback, openMoves, openTransfers, type Transfers } from "./moves/mod.ts";
import type { Failback } from "./moves/failback.ts";
import { PlannedShutdowns } from "./moves/planned_shutdowns.ts";
import { sendUnused } from "./moves/unused_volumes.ts";
import { openPlacement, type Placement, type PlacementOptions } from "./placement/mod.ts";
import { requireCompleteVolumes } from "../apps/managed_directories/app_directories.ts";
import { requestedVolumes } from "../spec/mounts.ts";

/**
 * The stored applications and schedules. Lower subsystems read them too, so they are opened before those
 * subsystems.
 */
export interface DesiredState {
  apps: AppStore;
  schedules: ScheduleRecords;
  /** This node's votes on which node starts each scheduled run. */
  runVotes: RunVotes;
  /** Returns the images that the cluster's workloads, schedules and applications need. */
  requiredImages(core: ClusterCore): Promise<RequiredImages>;
  /** Returns the names of the workloads, services and schedules that use each secret. */
  secretUsers(core: ClusterCore): Map<string, string[]>;
}

export async function openDesiredState(
  { log }: NodeContext,
  { dir, records }: Member,
): Promise<DesiredState> {
  const apps = new AppStore(records, log);
  const schedules = new ScheduleRecords(records);
  return {
    apps,
    schedules,
    runVotes: await openRunVotes(dir),
    requiredImages: (core) => requiredImages({ core, schedules, apps }),
    secretUsers: (core) => secretUsers({ core, schedules, apps }),
  };
}

export interface SchedulingOptions {
  identity: NodeIdentity;
  engine: ContainerEngine;
  images: Images;
  /** Returns the current time for schedules, in milliseconds since the epoch. */
  scheduleClock: () => number;
  audit: Audit;
  desired: DesiredState;
  cluster: ClusterSubsystem;
  workloads: WorkloadsSubsystem;
  trust: TrustSubsystem;
  storage: StorageSubsystem;
  discovery: PrivateNetworks;
  entry: Ingress;
  portAccess: PortAccessRecorder;
  /** Returns the tags that the API adds to this node's published state. */
  apiTags: () => Record<string, string>;
}

export interface SchedulingSubsystem {
  desired: DesiredState;
  transfers: Transfers;
  placement: Placement;
  moves: Moves;
  failback: Pick<Failback, "noteShutdown">;
  forwarding: Forwarding;
  apps: Apps;
}

/**
 * Opens the features of the scheduling subsystem. The application controller does not act until
 * `apps.watcher.start` is called.
 */
export function openScheduling(node: NodeContext, options: SchedulingOptions): SchedulingSubsystem {
  const { config, config: { nodeName }, nodeId, stack, registry, log } = node;
  const { identity, engine, images, scheduleClock, audit, desired, cluster } = options;
  const { apps: appStore, schedules: scheduleRecords, runVotes } = desired;
  const { network, records, members: { enrolled } } = cluster;
  const { manager, workloadSecrets } = options.workloads;
  const { attestations, clusterProofs } = options.trust;
  const { volumes, registers, backups, imageRecords } = options.storage;
  const { transfers, placement, placement: { placer }, moves, failback } = openPlacementAndMoves(node, {
    ...options,
    storeEdits: (application) => apps.storedCopies.update(application),
  });
  const forwarding = stack.add(openForwarding({
    nodeName,
    cluster,
    network,
    enrolled,
    manager,
    engine,
    placement,
    scheduleRecords,
    scheduleClock,
    attestations,
    proofs: clusterProofs.queries,
    reportState: (state) => apps.reportState(state),
    audit,
    registry,
    log,
  }));
  const { calls, logs: search, localWorkloads: local } = forwarding;
  const logs = {
    nodeId,
    core: cluster.core,
    changes: cluster.changes,
    enrolled,
    network,
    engine,
    manager,
    apps: appStore,
    schedules: scheduleRecords,
    search,
    local,
    log,
  };
  stack.add(openLogs(logs));
  stack.add(openDockerSocket({
    node: { id: nodeId, name: nodeName, version: node.version },
    core: cluster.core,
    changes: cluster.changes,
    labels: cluster.labels,
    apps: appStore,
    discovery: options.discovery,
    engine,
    manager,
    logs,
    stats: forwarding.stats,
  }));
  stack.add(openSchedules({
    config,
    nodeId,
    schedules: scheduleRecords,
    runVotes,
    cluster,
    network,
    spawn: (request, options) => placer.spawn(request, { ...options, isScheduled: true }),
    async pinIfPrivileged(request, signal) {
      await requireTrustedImage(request, { images, imageRecords });
      return await pinIfPrivileged(request, { images, imageRecords, signal });
    },
    async checkSharing({ request, spec }, asked) {
      await placement.uniqueness.check({ ...spec, mounts: [] });
      const sources = { store: appStore, core: cluster.core, volumeRecords: registers.records };
      return await checkBorrowing(request, { ...sources, ...asked, nodeId, manager, network });
    },
    stop: (id) => calls.stop(id),
    lockName: (name, id, signal) => placement.uniqueness.lock({ kind: "name", value: name }, id, signal),
    workloadSecrets,
    scheduleClock,
    log,
  }));
  const apps: Apps = stack.add(openApps({
    config,
    settings: node.settings,
    identity,
    store: appStore,
    portAccess: options.portAccess,
    schedules: scheduleRecords,
    sendUnused: (names, target) => sendUnused(names, { ...target, manager, volumes, network }),
    takeOverUnused: (names, signal) =>
      takeOverUnused(names, { takeovers: options.storage.takeovers, signal }),
    cluster,
    network,
    enrolled,
    manager,
    images,
    imageRecords,
    workloadSecrets,
    volumes,
    registers,
    records,
    backups,
    placement,
    moves: moves.operations,
    calls,
    log,
  }));
  stack.add(apps.storedCopies);
  return { desired, transfers, placement, moves, failback, forwarding, apps };
}

function openPlacementAndMoves(
  { config, settings, stack, log }: NodeContext,
  options: SchedulingOptions & Pick<PlacementOptions, "storeEdits">,
) {
  const { identity, images, cluster, desired: { apps, schedules } } = options;
  const { core, network, records, durable, locks, members: { keyring } } = cluster;
  const { manager, workloadSecrets } = options.workloads;
  const { signedCalls, policies, beacons: { beacon } } = options.trust;
  const { volumes, restic, backups, takeovers, imageRecords } = options.storage;
  const volumeRecords = options.storage.registers.records;
  const transfers = stack.add(openTransfers({
    core,
    states: cluster.states,
    network,
    identity,
    manager,
    images,
    volumes,
    restic,
    custody: backups.custody,
    takeovers,
    apps,
    volumeRecords,
    signedCalls,
  }));
  const placement = stack.add(openPlacement({
    config,
    settings,
    identity,
    cluster,
    durable,
    locks,
    network,
    keyring,
    enrolled: cluster.members.enrolled,
    signedCalls,
    records,
    imageRecords,
    volumeRecords,
    schedules,
    apps,
    manager,
    images,
    workloadSecrets,
    beacon,
    policies,
    receiver: transfers.receiver,
    storeEdits: options.storeEdits,
    discovery: options.discovery,
    entry: options.entry,
    portAccess: options.portAccess,
    checkMounts: (request) =>
      requireCompleteVolumes(requestedVolumes(request), { store: apps, volumeRecords }),
    stateTags: () => ({
      ...options.apiTags(),
      ...options.storage.writeLosses.tags,
      ...logTag(options.engine.listLogs(), {
        isStopped: (id) => core.isStopped(id),
        // Check `apps.names` before calling `apps.adopted`, which is much slower. This callback runs for
        // every retained log whenever the node's state changes.
        isAdopted: (workload) => apps.names.has(workload.name) && apps.adopted(workload) !== undefined,
      }),
    }),
    takeovers,
    log,
  }));
  const moves = stack.add(openMoves({
    identity,
    cluster,
    network,
    manager,
    placement,
    apps,
    volumeRecords,
    volumes,
    groups: options.storage.groups,
    schedules,
    otherMembers: (replica) => apps.otherMembers(replica, volumeRecords),
    log,
    takeovers,
  }));
  const note = (text: string) => {
    log.info("moves", { note: text });
    cluster.events.emit(config.nodeName, { case: "note", value: text }, { isShared: true });
  };
  const failback = stack.add(openFailback({
    nodeId: identity.nodeId,
    afterMs: config.failbackMs,
    shutdowns: new PlannedShutdowns({ dataDir: config.dataDir, log }),
    core,
    network,
    locks,
    recordSync: cluster.recordSync,
    manager,
    volumes,
    volumeRecords,
    apps,
    local: placement.local,
    mover: moves.mover,
    takeovers,
    note,
    log,
  }));
  stack.add(
    new FailedStarts({
      nodeId: identity.nodeId,
      core,
      manager,
      groups: options.storage.groups,
      registers: options.storage.registers,
      eligibility: placement.eligibility,
      mover: moves.mover,
      sendUnused: (names, target) => sendUnused(names, { ...target, manager, volumes, network }),
      placer: placement.placer,
      pendingMoves: placement.local.pendingMoves,
      apps,
      note,
      log,
    }),
  );
  return { transfers, placement, moves, failback };
}
