import type { HandlerContext, ServiceImpl } from "@connectrpc/connect";
import type { TransferService } from "../../../proto/gen/hypercore/v1/transfer_pb.ts";
import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import { isDirectory } from "../../../runtime/lib/files.ts";
import { Slots } from "../../../runtime/lib/locks.ts";
import { hasLargeHoles, volumeSize } from "../../../runtime/volumes/file_tools.ts";
import { requireRsync, sendFiles } from "../../../runtime/volumes/rsync.ts";
import type { SignedCalls } from "../../trust/beacon/signed_calls.ts";
import type { Command } from "../../trust/beacon/signed_command.ts";
import { callerOf, type PeerNetwork } from "../../cluster/peer/mod.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { StateFetcher } from "../../cluster/state/state_fetcher.ts";
import { listedName } from "../../spec/replica_name.ts";
import type { NodeVolumes } from "../../storage/volumes/node_volumes.ts";
import { isOfGroup, type ServiceGroups } from "../../spec/service_groups.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Successor } from "../../workloads/workload.ts";
import { BEING_SENT } from "../../storage/volumes/volume_copies.ts";
import type { VolumeReceiver } from "./volume_receiver.ts";
import { moveAction } from "./cluster_moves.ts";

/** Maximum number of volumes that this node sends to other nodes concurrently. Further ones get `resource_exhausted`. */
export const MAX_SENT_VOLUMES = 16;
/**
 * Maximum duration of the lease that keeps a workload stopped during a move (see `WorkloadManager.hold`), in milliseconds. The
 * workload restarts if the lease expires.
 */
const MAX_LEASE_MS = 60_000;

export interface TransferServiceOptions {
  core: Pick<ClusterCore, "root" | "unreachable">;
  states: Pick<StateFetcher, "refresh">;
  signedCalls: Pick<SignedCalls, "require">;
  manager: Pick<
    WorkloadManager,
    "get" | "find" | "volumes" | "volumesOf" | "usersOf" | "hold" | "renewHold" | "give"
  >;
  volumes: Pick<NodeVolumes, "handover" | "copies">;
  receiver: Pick<VolumeReceiver, "take">;
  apps: ServiceGroups;
  network: Pick<PeerNetwork, "streams">;
}

/** Returns the service from which other nodes fetch the volumes of workloads that move to them. */
export function transferService(options: TransferServiceOptions): ServiceImpl<typeof TransferService> {
  const { manager, volumes, network, signedCalls } = options;
  const slots = new Slots("volume transfers", MAX_SENT_VOLUMES);
  return {
    async describe({ id, companionIds }, { signal }) {
      const names = await movedVolumes(options, { id, companionIds });
      if (names.length === 0) return {};
      const other = names.flatMap((name) => manager.usersOf(name)).find((each) =>
        each.id !== id && !companionIds.includes(each.id)
      );
      if (other !== undefined) {
        throw groupChanged(
          id,
          `${listedName(other.spec) ?? other.id} shares its volumes and is ${other.phase}`,
        );
      }
      return { volumes: await describeVolumes(names, { manager, volumes, signal }) };
    },
    async *read({ id, companionIds, volume, sinceMs, isFinal, isCompressed }, { signal }) {
      using _slot = slots.take();
      const isUnused = id === "" && volumes.copies.reserved.get(volume) === BEING_SENT;
      const names = isUnused ? [volume] : await movedVolumes(options, { id, companionIds });
      if (!names.includes(volume)) throw refusal(volume, `workload "${id}" does not have it`);
      const [{ path }] = await pathsOf(manager, [volume]);
      if (path === undefined) throw refusal(volume, "it has become mirrored; try again");
      const startedAtMs = BigInt(Date.now());
      using expected = network.streams.expect(signal);
      const { ticket, certificate, opened } = expected;
      yield { startedAtMs, ticket, certificate };
      const stream = await opened;
      await sendFiles(path, stream, { sinceMs: Number(sinceMs), isFinal, isCompressed, signal });
      await stream.end();
    },
    async hold({ id, generation, leaseMs, companionIds, volumes: copied }, context) {
      const successor = successorOf(
        { call: "TransferService/Hold", id, generation },
        { signedCalls, context },
      );
      const incarnation = await liveIncarnation(options, successor.nodeId);
      const lease = { ...successor, incarnation, leaseMs: Math.min(leaseMs, MAX_LEASE_MS) };
      const names = await movedVolumes(options, { id, companionIds });
      if (new Set(names).symmetricDifference(new Set(copied)).size > 0) {
        throw groupChanged(id, "the volumes that move with it have changed");
      }
      // Keep programs on the host from writing to the volumes' managed directories while the workload is
      // being stopped for the move. Once it has stopped, the volumes are not mounted at those directories for
      // as long as the move holds the workload.
      using _sealed = await volumes.copies.managedDirectories?.sealPlain(names);
      return { generation: BigInt(await manager.hold(id, { ...lease, companionIds, volumes: names })) };
    },
    renew({ id, generation, leaseMs }, context) {
      const successor = { nodeId: callerOf(context).nodeId, generation: Number(generation) };
      manager.renewHold(id, { ...successor, leaseMs: Math.min(leaseMs, MAX_LEASE_MS) });
      return {};
    },
    async give({ id, generation }, context) {
      const successor = successorOf(
        { call: "TransferService/Give", id, generation },
        { signedCalls, context },
      );
      return { given: await manager.give(id, successor) };
    },
    async take(request, context) {
      await options.receiver.take(request.volumes, {
        from: callerOf(context).nodeId,
        signal: context.signal,
      });
      return {};
    },
    async accept({ names }, context) {
      return { names: await volumes.handover.accept(names, callerOf(context).nodeId) };
    },
  };
}

/** Describes volumes of this node for the node that will receive them. Throws if one cannot be sent. */
export async function describeVolumes(
  names: readonly string[],
  { manager, volumes, signal }: Pick<TransferServiceOptions, "manager" | "volumes"> & { signal: AbortSignal },
) {
  const found = await pathsOf(manager, names);
  const canCompress = found.some(({ path }) => path !== undefined) && (await requireRsync()).canCompress;
  return await Promise.all(found.map(async ({ path, ...volume }) => {
    const described = { ...volume, ...await volumes.handover.describe(volume.name, signal) };
    if (path === undefined) return { ...described, sizeBytes: 0n, isMirrored: true };
    const sizeBytes = await volumeSize(path, signal);
    // Offer compression only for volumes whose sparse files have large holes. For other volumes, an
    // uncompressed transfer saves CPU time, and the number of transferred bytes then shows the progress
    // accurately.
    const offersCompression = canCompress && await hasLargeHoles(path, { sizeBytes, signal });
    return { ...described, sizeBytes: BigInt(sizeBytes), isMirrored: false, offersCompression };
  }));
}

/**
 * Identifies the instance that replaces the local one after a move: returns the calling node's id and the
 * generation of the new instance there. Throws `denied` unless the caller has signed the command.
 */
function successorOf(
  { generation, ...command }: { call: Command["call"]; id: string; generation: bigint },
  { signedCalls, context }: Pick<TransferServiceOptions, "signedCalls"> & { context: HandlerContext },
): Successor {
  signedCalls.require({ ...command, generation: Number(generation) }, context);
  return { nodeId: callerOf(context).nodeId, generation: Number(generation) };
}

/**
 * Asks a node for the incarnation of its agent. Returns undefined if the node does not respond or does not
 * count as live.
 */
async function liveIncarnation(
  { core, states }: TransferServiceOptions,
  nodeId: string,
): Promise<bigint | undefined> {
  const isLive = await states.refresh(nodeId) && core.unreachable([nodeId]).length === 0;
  return isLive ? core.root(nodeId)?.incarnation : undefined;
}

/**
 * Returns the names of the volumes that leave this node with a workload. Includes the volumes of services
 * that must move with the workload but are not running.
 */
async function movedVolumes(
  { manager, apps }: TransferServiceOptions,
  { id, companionIds }: { id: string; companionIds: readonly string[] },
): Promise<string[]> {
  // List the moving workload and the workloads that move with it. Skip any of the latter that no longer exist
  // on this node, because the calling node may not know yet that they have stopped.
  const members = [manager.get(id), ...companionIds.flatMap((each) => manager.find(each) ?? [])];
  const mounted = await Promise.all(members.map((each) => manager.volumesOf(each)));
  const { replica } = members[0].spec;
  const group = replica && apps.groupOf(replica);
  const others = group === undefined ? [] : await manager.volumes((name) => isOfGroup(name, group));
  return [...new Set([...mounted.flat(), ...others.map(({ name }) => name)])];
}

function groupChanged(id: string, reason: string): RuntimeError {
  return cannot(moveAction(id), "precondition", `${reason}; try again`);
}

/**
 * Looks up volumes of this node by name. A mirrored volume gets no `path`, because its files are not copied.
 */
async function pathsOf(manager: Pick<WorkloadManager, "volumes">, names: readonly string[]) {
  const all = await manager.volumes((name) => names.includes(name));
  return await Promise.all(names.map(async (name) => {
    const { path, workload = "", target = "", isMirrored } = all.find((volume) => volume.name === name) ?? {};
    if (isMirrored) return { name, path: undefined, workload, target };
    if (path === undefined || !await isDirectory(path)) throw refusal(name, "its data is missing");
    return { name, path, workload, target };
  }));
}

function refusal(name: string, reason: string): RuntimeError {
  return cannot(`send volume "${name.slice(0, 128)}"`, "precondition", reason);
}
