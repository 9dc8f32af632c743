import { create } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import {
  ListVolumesResponseSchema,
  type Volume,
  type VolumeBackup,
  VolumeBackupSchema,
  VolumeSchema,
  VolumeService,
} from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { volumeSize } from "../../runtime/volumes/file_tools.ts";
import { isAnonymous, isOfSlot } from "../../runtime/volumes/names.ts";
import { listBackups, type ListedBackup, type RepositoryNodes } from "../backups/repository_nodes.ts";
import type { BackupRecords } from "../backups/backup_records.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import { NO_TIMEOUT } from "../peer/client.ts";
import { onBehalfOf } from "../peer/on_behalf.ts";
import type { NodeVolumes } from "./node_volumes.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import type { VolumeRecords } from "./volume_records.ts";
import { askNodes } from "../rpc/ask_nodes.ts";
import { clientName } from "../rpc/principal.ts";
import {
  clusterArchives,
  type ClusterArchivesParts,
  localArchives,
  type LocalArchivesParts,
} from "./volume_archives.ts";

type Volumes = ServiceImpl<typeof VolumeService>;

/** Dependencies of {@linkcode localVolumes}. */
export interface LocalVolumesParts extends LocalArchivesParts {
  nodeId: string;
  manager: Pick<WorkloadManager, "volumes" | "removeVolume">;
  volumes: LocalArchivesParts["volumes"] & Pick<NodeVolumes, "giveUp" | "restores">;
  volumeRecords: Pick<VolumeRecords, "get" | "holders" | "registers">;
}

/** Returns the volume service for calls from other nodes. It covers only this node's volumes. */
export function localVolumes(parts: LocalVolumesParts): Volumes {
  const { nodeId, nodeName, manager, volumeRecords } = parts;
  return {
    ...localArchives(parts),
    async list({ name, sizes }, { signal }) {
      const wanted = (await manager.volumes()).filter((volume) => name === "" || volume.name === name);
      const volumes: Volume[] = [];
      for (const { createdAtMs, path, usedBy, ...volume } of wanted) {
        volumes.push(create(VolumeSchema, {
          ...volume,
          node: nodeName,
          nodeId,
          restoredAtMs: BigInt(volumeRecords.get(volume.id)?.restoredAtMs ?? 0),
          anonymous: isAnonymous(volume.name) || isOfSlot(volume.name),
          createdAtMs: BigInt(createdAtMs),
          usedBy,
          path,
          ...(path === undefined && { problem: "its data is missing" }),
          ...(sizes && path !== undefined && { sizeBytes: BigInt(await volumeSize(path, signal)) }),
        }));
      }
      return create(ListVolumesResponseSchema, { volumes });
    },
    async remove({ name, lost }) {
      const volume = (await manager.volumes()).find((each) => each.name === name);
      if (volume === undefined) throw notFound(name);
      if (volume.path === undefined && !lost) {
        throw refusal("remove", name, "its data is missing on its node; --lost gives it up");
      }
      if (volume.path === undefined && volume.usedBy === undefined) {
        await parts.volumes.giveUp(volume);
      } else await manager.removeVolume(name);
      return {};
    },
    async acknowledge({ name }) {
      const registers = volumeRecords.registers(name).filter(({ holder }) => holder !== "");
      if (registers.length === 0) throw notFound(name);
      for (const register of registers) await parts.volumes.restores.acknowledge(register);
      return {};
    },
  };
}

/** Dependencies of {@linkcode clusterVolumes}. */
export interface ClusterVolumesParts extends LocalVolumesParts, Omit<ClusterArchivesParts, "local" | "find"> {
  core: Pick<ClusterCore, "nodes">;
  backupRecords: BackupRecords;
  repositoryNodes: Pick<RepositoryNodes, "catalogs">;
}

/** Returns the volume service for clients. It covers the volumes of all nodes. */
export function clusterVolumes(parts: ClusterVolumesParts): Volumes {
  const { core, network, volumeRecords } = parts;
  const local = localVolumes(parts);
  /** Returns the backups of all volumes that have or had a name, or of all volumes, by volume id. */
  const backupsByName = async (name: string, signal: AbortSignal) => {
    if (name === "") return await listBackups(parts, { signal });
    const ids = isAnonymous(name) ? [name] : volumeRecords.registers(name).map(({ id }) => id);
    const found = await Promise.all(ids.map((volume) => listBackups(parts, { volume, signal })));
    return new Map(found.flatMap((backups) => [...backups]));
  };
  const list: Volumes["list"] = async (request, context) => {
    const response = create(ListVolumesResponseSchema);
    const answered = new Set<string>();
    response.missing = await askNodes(core, {
      async ask({ id, isSelf }) {
        const { volumes } = isSelf
          ? await local.list(request, context)
          : await network.client(VolumeService, id).list(request, {
            signal: context.signal,
            timeoutMs: request.sizes ? NO_TIMEOUT : undefined,
          });
        response.volumes.push(...volumes as Volume[]);
        answered.add(id);
      },
      signal: context.signal,
    });
    for (const holder of volumeRecords.holders(request.name || undefined)) {
      if (answered.has(holder.nodeId)) continue;
      // During a move, another node can hold the volume already.
      if (response.volumes.some(({ id }) => id === holder.id)) continue;
      const { id, name, nodeId, nodeName: node } = holder;
      const times = { createdAtMs: BigInt(holder.createdAtMs), restoredAtMs: BigInt(holder.restoredAtMs) };
      const problem = "its node is unreachable";
      response.volumes.push(create(VolumeSchema, { id, name, node, nodeId, ...times, problem }));
    }
    const backups = await backupsByName(request.name, context.signal);
    for (const volume of response.volumes) volume.backups = messagesOf(backups.get(volume.id));
    for (const [id, left] of backups) {
      if (response.volumes.some((volume) => volume.id === id)) continue;
      const name = volumeRecords.get(id)?.name ?? id;
      response.volumes.push(
        create(VolumeSchema, { id, name, backups: messagesOf(left), problem: "only backups exist" }),
      );
    }
    response.volumes.sort((a, b) => a.name < b.name || (a.name === b.name && a.node < b.node) ? -1 : 1);
    return response;
  };
  /** Returns the node of the volume with this name, see {@linkcode ClusterArchivesParts.find}. */
  const find = async (...[action, request, context]: Parameters<ClusterArchivesParts["find"]>) => {
    const { name } = request;
    const found = (await list({ $typeName: "hypercore.v1.ListVolumesRequest", name, sizes: false }, context))
      .volumes as Volume[];
    const volumes = found.filter(({ node, nodeId }) =>
      node !== "" && ["", node, nodeId].includes(request.node)
    );
    if (volumes.length === 0) throw notFound(name);
    if (volumes.length > 1) {
      const nodes = volumes.map(({ node }) => node).join(" and ");
      throw refusal(action, name, `${nodes} have one each; choose with --node`);
    }
    const [{ id, node, nodeId }] = volumes;
    return {
      id,
      node,
      nodeId,
      live: core.nodes().find((each) => each.id === nodeId && each.life === "live"),
    };
  };
  return {
    ...clusterArchives({ ...parts, local, find }),
    list,
    acknowledge: local.acknowledge,
    async remove(request, context) {
      const { node, live } = await find("remove", request, context);
      if (live?.isSelf) return await local.remove(request, context);
      if (live !== undefined) {
        const headers = onBehalfOf(clientName(context));
        return await network.client(VolumeService, live.id).remove(request, {
          signal: context.signal,
          timeoutMs: NO_TIMEOUT, // to delete millions of files takes minutes
          headers,
        });
      }
      const reason =
        `node "${node}" is unreachable; if it does not return, run "hypercore node lost ${node}"`;
      throw refusal("remove", request.name, reason);
    },
  };
}

function messagesOf(backups: readonly ListedBackup[] = []): VolumeBackup[] {
  return backups.map((backup) => create(VolumeBackupSchema, backup));
}

function notFound(name: string): RuntimeError {
  return new RuntimeError(
    "not-found",
    `Cannot find volume "${name.slice(0, 128)}": no reachable node has it`,
  );
}

function refusal(action: string, name: string, reason: string): RuntimeError {
  return new RuntimeError("precondition", `Cannot ${action} volume "${name}": ${reason}`);
}
