import type { ServiceImpl } from "@connectrpc/connect";
import { isOneOf } from "../../../runtime/lib/one_of.ts";
import type { AppRollout } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { HomeService } from "../../../proto/gen/hypercore/v1/home_pb.ts";
import { callerOf } from "../../cluster/peer/mod.ts";
import type { Locks } from "../../cluster/state/locks.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import type { NodeVolumes } from "../../storage/volumes/node_volumes.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Workload } from "../../workloads/workload.ts";
import { type IdleTakeoverOptions, takeOverUnused } from "./idle_takeovers.ts";
import type { Mover } from "./mover.ts";
import { type SendOptions, sendUnused } from "./unused_volumes.ts";

/** Kinds of background operations on a volume (resync and comparison) that a failback does not wait for. */
const BACKGROUND_WORK = ["catch-up", "comparison"];

export interface HomeServiceOptions
  extends Pick<SendOptions, "network">, Pick<IdleTakeoverOptions, "takeovers"> {
  nodeId: string;
  manager: WorkloadManager;
  volumes: NodeVolumes;
  volumeRecords: Pick<VolumeRecords, "homes" | "holders">;
  mover: Pick<Mover, "move">;
  locks: Pick<Locks, "take">;
  apps: {
    record(application: string): { revision: string; isRemoving: boolean } | undefined;
    rollout(application: string): { value: AppRollout } | undefined;
  };
  /** Emits a message to `hypercore events`. */
  note(text: string, subject: string): void;
}

/**
 * Returns the RPC service with which an application's usual node (its home node) asks this node to send back
 * the application's volumes; see failback.ts.
 */
export function homeService(options: HomeServiceOptions): ServiceImpl<typeof HomeService> {
  const { nodeId, manager, mover, volumeRecords, note } = options;
  return {
    async sendHome({ volume }, context) {
      const { signal } = context;
      const to = callerOf(context).nodeId;
      const { home, group } = volumeRecords.homes.groupWith([volume]) ?? {};
      const names = volumeRecords.holders().filter((each) => each.nodeId === nodeId)
        .map(({ name }) => name).filter((name) => group?.volumes.includes(name));
      if (home?.nodeId !== to || names.length === 0) return { awaited: "both nodes have the same records" };
      const awaited = await changeOf(home.application, options) ?? workOn(names, options);
      if (awaited !== undefined) return { awaited };
      note(`volume "${volume}" moves to node "${home.node}", the home node of "${home.application}"`, volume);
      // Remove the containers of stopped replicas, because they would keep the volumes from moving. Such a
      // replica stays stopped, and gets a new container when it is started.
      for (const { id } of usersOf(names, options).filter(isStoppedReplica)) await manager.stop(id);
      const [user] = usersOf(names, options);
      if (user === undefined) await sendUnused(names, { ...options, to, signal });
      else await Array.fromAsync(mover.move(user.id, { to, signal, needsHealthySet: !group!.isCovered }));
      return {};
    },
    async sendUnused({ volumes, to }, { signal }) {
      await sendUnused(volumes, { ...options, to, signal });
      return {};
    },
    async takeOverUnused({ volumes }, { signal }) {
      await takeOverUnused(volumes, { ...options, signal });
      return {};
    },
  };
}

/**
 * If a deploy, restore or rollout of the application is in progress, returns a text that says what must
 * happen before the application can move back to its usual node, such as "its rollout has finished".
 * Otherwise returns undefined.
 */
export async function changeOf(
  application: string,
  { apps, locks }: Pick<HomeServiceOptions, "apps" | "locks">,
): Promise<string | undefined> {
  // Take the application's locks only to test whether they are free, and release them at once. Holding them
  // during a long move would block all deployments.
  for (const key of [`app/${application}`, `app-copy/${application}`]) {
    const lock = await locks.take(key, "its failback to its home node");
    if (lock.kind === "held") return "its deploy or restore has finished";
    await lock.release(lock.changedOn);
  }
  const record = apps.record(application);
  const rollout = apps.rollout(application)?.value;
  if (record === undefined) return undefined;
  const isChanging = record.isRemoving || rollout?.revision !== record.revision ||
    rollout.phase === "rolling";
  return isChanging ? "its rollout has finished" : undefined;
}

/**
 * If this node is busy with these volumes or their workloads, returns a text that says what must finish
 * before they can move. Otherwise returns undefined.
 */
export function workOn(
  names: readonly string[],
  options: Pick<HomeServiceOptions, "manager" | "volumes" | "apps">,
): string | undefined {
  const { volumes: { operations, copies }, apps } = options;
  const users = usersOf(names, options);
  const work = operations.list().find(({ volume, kind }) =>
    names.includes(volume) && !BACKGROUND_WORK.includes(kind)
  );
  if (work !== undefined) return `its ${work.kind} has finished`;
  if (names.some((name) => copies.reserved.has(name))) return "its restore or conversion has finished";
  if (users.some(({ spec }) => spec.job)) return "its job has finished";
  // Wait until the application's rollout record says that each stopped replica is meant to be stopped. The
  // move removes the replica's container, and without that record, the application's controller would start
  // the replica again.
  const isNoted = ({ id, spec }: Workload) =>
    apps.rollout(spec.replica!.application)?.value.suspendedIds.includes(id);
  const isSettled = users.filter(isStoppedReplica).every(isNoted) &&
    users.every(({ phase, hold, record }) =>
      !isOneOf(phase, ["starting", "stopping"]) && !hold && !record.takenFrom
    );
  return isSettled ? undefined : "its services have started or stopped";
}

function usersOf(names: readonly string[], { manager }: Pick<HomeServiceOptions, "manager">): Workload[] {
  return [...new Set(names.flatMap((name) => manager.usersOf(name)))];
}

function isStoppedReplica({ phase, spec }: Workload): boolean {
  return phase === "stopped" && spec.replica !== undefined;
}
