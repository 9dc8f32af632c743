import { create } from "@bufbuild/protobuf";
import { MountSchema, type WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { allDone } from "../../../runtime/lib/async.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { Takeovers } from "../../storage/mirrors/takeovers.ts";
import { copiesOf, isInSyncOn } from "../../storage/volumes/core/mirroring.ts";
import type { Home } from "../../storage/volumes/home_node_records.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";

/** Statuses of replicas that are not running and do not fail over. */
const IDLE: readonly WorkloadState["status"][] = ["stopped", "completed", "failed"];

export interface IdleTakeoverOptions {
  nodeId: string;
  core: Pick<ClusterCore, "replicas" | "unreachable">;
  volumeRecords: Pick<VolumeRecords, "homes" | "registers">;
  takeovers: Pick<Takeovers, "failOver">;
}

/**
 * Fails over mirrored volumes that no service's failover would move. This applies if an application's new
 * home node is waiting for the volumes, and their primary node is unreachable. Throws the errors of
 * `Takeovers.failOver`.
 */
export async function takeIdleVolumes(options: IdleTakeoverOptions, signal: AbortSignal): Promise<void> {
  const due = options.volumeRecords.homes.nodes().flatMap((home) =>
    home.groups.filter(({ volumes, arrivedAtMs }) =>
      arrivedAtMs === 0 && successorOf(volumes, { ...options, home }) === options.nodeId
    )
  );
  await allDone(due.map(({ volumes }) => takeOverUnused(volumes, { ...options, signal })));
}

/**
 * Makes this node the primary of mirrored volumes that no workload uses, either all of them or none. Throws
 * the errors of `Takeovers.failOver`.
 */
export function takeOverUnused(
  volumes: readonly string[],
  { takeovers, signal }: Pick<IdleTakeoverOptions, "takeovers"> & { signal: AbortSignal },
): Promise<void> {
  const mounts = volumes.map((source) => create(MountSchema, { type: "volume", source }));
  return takeovers.failOver({ mounts }, signal);
}

/**
 * Chooses the node that should take over volumes which no workload uses, and whose primary is unreachable.
 * Prefers the application's home node, where it normally runs. Otherwise chooses a node with a mirror, from
 * which the home node can then fetch the volumes. Returns the node's id, or undefined if no takeover is
 * needed now.
 */
function successorOf(
  volumes: readonly string[],
  { home, core, volumeRecords }: IdleTakeoverOptions & { home: Home },
): string | undefined {
  const isLive = (id: string) => core.unreachable([id]).length === 0;
  const isBusy = (id: string) =>
    core.replicas(home.application).some(({ nodeId, workload }) =>
      nodeId === id && !IDLE.includes(workload.status)
    );
  const registers = volumeRecords.registers().filter(({ name, holder }) =>
    holder !== "" && volumes.includes(name)
  );
  if (registers.length === 0 || !isLive(home.nodeId)) return undefined;
  if (registers.some(({ holder }) => isLive(holder) || isBusy(holder))) return undefined;
  return [home.nodeId, ...copiesOf(registers[0]).map(({ nodeId }) => nodeId)]
    .find((id) => isLive(id) && registers.every((each) => isInSyncOn(each, id)));
}
