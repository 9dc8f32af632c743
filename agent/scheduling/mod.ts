/**
 * Scheduling decides on which node a workload starts (placement/), how it moves to another node (moves/),
 * when a scheduled job runs (cron/), which pools of sandboxes exist (pools/), and which node may run a single
 * worker (workers/).
 *
 * Every start goes through the placer: a spawn, a replica, a job, a move, and the replacement of a failed
 * node's workload. Only the members of pools do not, because each node starts its own.
 */

import type { Replica, VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ClusterSubsystem } from "../cluster/mod.ts";
import type { Images } from "../storage/images/images.ts";
import { pinIfPrivileged, requireTrustedImage } from "../storage/images/privileged_images.ts";
import type { StorageSubsystem } from "../storage/mod.ts";
import type { SetReplica } from "../storage/volumes/stateful_sets.ts";
import type { VolumeRecords } from "../storage/volumes/volume_records.ts";
import type { TrustSubsystem } from "../trust/mod.ts";
import type { NodeContext } from "../subsystem.ts";
import type { WorkloadsSubsystem } from "../workloads/mod.ts";
import { openSchedules, type SchedulesOptions } from "./cron/mod.ts";
import type { ScheduleRecords } from "./cron/schedule_records.ts";
import { FailedStarts, type FailedStartsOptions } from "./moves/failed_starts.ts";
import {
  type Moves,
  type MovesOptions,
  openFailback,
  openMoves,
  openTransfers,
  type Transfers,
  type TransfersOptions,
} from "./moves/mod.ts";
import type { Failback, FailbackOptions } from "./moves/failback.ts";
import { PlannedShutdowns } from "./moves/planned_shutdowns.ts";
import { sendUnused } from "./moves/unused_volumes.ts";
import { openPlacement, type Placement, type PlacementOptions } from "./placement/mod.ts";
import type { PoolRecords } from "./pools/pool_records.ts";
import { openPoolService } from "./pools/pool_service.ts";
import { openWorkers, type WorkersOptions } from "./workers/mod.ts";
import { cannot } from "../../runtime/lib/errors.ts";
import { checkPinnedImage } from "../spec/host/host_privileges.ts";

/** What scheduling reads from the stored applications. */
type StoredApps =
  & PlacementOptions["apps"]
  & TransfersOptions["apps"]
  & MovesOptions["apps"]
  & WorkersOptions["apps"]
  & FailbackOptions["apps"]
  & FailedStartsOptions["apps"]
  & { otherMembers(replica: Replica, volumes: VolumeRecords): SetReplica[] };

export interface SchedulingOptions extends
  Pick<
    PlacementOptions,
    "identity" | "images" | "discovery" | "entry" | "portAccess" | "storeEdits" | "checkMounts" | "stateTags"
  > {
  desired: { apps: StoredApps; schedules: ScheduleRecords; pools: PoolRecords };
  cluster: ClusterSubsystem;
  workloads: WorkloadsSubsystem;
  trust: TrustSubsystem;
  storage: StorageSubsystem;
  workerFence?: WorkersOptions["fence"];
}

export interface SchedulingSubsystem {
  transfers: Transfers;
  placement: Placement;
  moves: Moves;
  workers?: ReturnType<typeof openWorkers>;
  failback: Pick<Failback, "noteShutdown">;
}

/** Opens placement and moves. {@linkcode openCron} opens the scheduled jobs. */
export function openScheduling(
  { config, settings, stack, log }: NodeContext,
  options: SchedulingOptions,
): SchedulingSubsystem {
  const { identity, images, cluster, desired: { apps, schedules, pools } } = options;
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
    pools,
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
    checkMounts: options.checkMounts,
    stateTags: options.stateTags,
    takeovers,
    log,
  }));
  stack.add(openPoolService({ pools, core, placement, images, imageRecords, workloadSecrets }));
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
  const note = (text: string, subject: string, privateReason?: string) => {
    log.info("moves", { note: text, reason: privateReason });
    const event = { case: "note", value: text } as const;
    cluster.events.emit(config.nodeName, event, { subject, privateReason, isShared: true });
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
  const workers = options.workerFence && stack.add(openWorkers({
    nodeId: identity.nodeId,
    config: config.cluster,
    dataDir: config.dataDir,
    settings,
    core,
    network,
    records,
    requestRecords: cluster.requestRecords,
    enrolled: cluster.members.enrolled,
    apps,
    manager,
    fence: options.workerFence,
    log,
  }));
  return { workers, transfers, placement, moves, failback };
}

export interface CronOptions extends Pick<SchedulesOptions, "runService" | "stop" | "scheduleClock"> {
  desired: Pick<SchedulesOptions, "schedules" | "runVotes">;
  images: Images;
  cluster: ClusterSubsystem;
  workloads: WorkloadsSubsystem;
  storage: StorageSubsystem;
  scheduling: SchedulingSubsystem;
  /** Returns the digest that serves if a request names an application's build, and throws if none does. */
  releasedDigest(request: VmSpawnRequest): string | undefined;
  /** Throws if a run may not mount the volumes of others. Returns those to which it may write. */
  checkBorrowing(
    run: VmSpawnRequest,
    asked: { allowsSharedWrites: boolean; signal: AbortSignal },
  ): Promise<string[]>;
}

/** Opens the scheduled jobs. They open after the workload calls, with which they stop their runs. */
export function openCron({ config, nodeId, stack, log }: NodeContext, options: CronOptions): void {
  const { images, cluster, desired: { schedules, runVotes }, storage: { imageRecords } } = options;
  const { placer, uniqueness } = options.scheduling.placement;
  stack.add(openSchedules({
    config,
    nodeId,
    schedules,
    runVotes,
    cluster,
    network: cluster.network,
    spawn(request, call) {
      const imageDigest = request.imageDigest || (options.releasedDigest(request) ?? "");
      // A run with host privileges must not get a digest that its creator has not chosen.
      checkPinnedImage(request);
      return placer.spawn({ ...request, imageDigest }, { ...call, isScheduled: true });
    },
    runService: options.runService,
    async pinIfPrivileged(request, signal) {
      await requireTrustedImage(request, { images, imageRecords });
      const pinned = await pinIfPrivileged(request, { images, imageRecords, signal });
      if (pinned === request || [undefined, pinned.imageDigest].includes(options.releasedDigest(request))) {
        return pinned;
      }
      const reason = `the latest build of "${request.imageRef}" is not released; deploy it, or name a digest`;
      throw cannot("create the schedule", "precondition", reason);
    },
    async checkSharing({ request, spec }, asked) {
      await uniqueness.check({ ...spec, mounts: [] });
      return await options.checkBorrowing(request, asked);
    },
    stop: options.stop,
    lockName: (name, id, signal) => uniqueness.lock({ kind: "name", value: name }, id, signal),
    workloadSecrets: options.workloads.workloadSecrets,
    scheduleClock: options.scheduleClock,
    log,
  }));
}
