import type { ServiceImpl } from "@connectrpc/connect";
import {
  BackupService,
  CreateBackupRequestSchema,
  RemoveBackupsRequestSchema,
  RestoreBackupRequestSchema,
} from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import { type BackupRecords, findBackedUp } from "./backup_records.ts";
import type { ClusterView } from "../../cluster/state/cluster_view.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import { askNodes, type KnownNode } from "../../rpc/ask_nodes.ts";
import { forwarded, principalOf } from "../../rpc/principal.ts";
import { checkNewVolumeName, checkVolumeRole } from "../volumes/managed_directory_access.ts";
import type { Registers } from "../volumes/registers.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";
import type { Backups } from "./backups.ts";
import type { Restorer } from "./restorer.ts";
import type { VolumeRepositories } from "./volume_repositories.ts";
import { type FieldRules, rules } from "../../rpc/scope.ts";
import { ownNewName, ownVolumeOrId } from "../volumes/volume_scope.ts";

export interface LocalBackupsOptions {
  nodeName: string;
  backups: Pick<Backups, "backUp">;
  restorer: Pick<Restorer, "restore">;
  repositories: Pick<VolumeRepositories, "removeAll">;
  backupRecords: Pick<BackupRecords, "hasKey">;
  registers: Pick<Registers, "records" | "publish">;
}

/** Returns the backup service for calls from other nodes. It handles only this node's volumes. */
export function localBackups(
  { nodeName, backups, restorer, repositories, backupRecords, registers }: LocalBackupsOptions,
): ServiceImpl<typeof BackupService> {
  return {
    async create({ volume }, { signal }) {
      const { atMs, nodes, warnings } = await backups.backUp(volume, signal);
      return { atMs: BigInt(atMs), nodes, warnings };
    },
    async restore({ volume, atMs, newName }, { signal }) {
      const options = { atMs: Number(atMs) || undefined, newName: newName || undefined, signal };
      const restored = await restorer.restore(volume, options);
      return { volume: restored.name, node: nodeName, atMs: BigInt(restored.atMs) };
    },
    async removeAll({ volume }) {
      const action = "delete the backups of";
      const found = findBackedUp(volume, { volumeRecords: registers.records, backupRecords, action });
      await repositories.removeAll(found);
      await registers.publish(found.id);
      return {};
    },
  };
}

export interface ClusterBackupsOptions {
  local: ServiceImpl<typeof BackupService>;
  volumeRecords: Pick<VolumeRecords, "get" | "holders">;
  nodeId: string;
  view: Pick<ClusterView, "nodeId">;
  core: { nodes(): readonly KnownNode[] };
  recordSync: Pick<RecordSync, "catchUpAll">;
  network: Pick<PeerNetwork, "client">;
}

/** Returns the backup service for clients. It forwards each call to the volume's node. */
export function clusterBackups(
  { local, nodeId: selfId, volumeRecords, view, core, recordSync, network }: ClusterBackupsOptions,
): ServiceImpl<typeof BackupService> {
  const nameOf = (nameOrId: string) => volumeRecords.get(nameOrId)?.name ?? nameOrId;
  return {
    async create(request, context) {
      const { volume, node } = request;
      if (node === "" && volumeRecords.holders(volume).length === 0) {
        // Gossip may not have brought the record of a new volume yet.
        await askNodes(core, {
          isWanted: ({ isSelf }) => !isSelf,
          ask: ({ id }) => recordSync.catchUpAll(id),
          signal: context.signal,
        });
      }
      const primaries = volumeRecords.holders(volume);
      if (primaries.length > 1 && node === "") {
        const names = primaries.map(({ nodeName }) => nodeName).join(" and ");
        throw refusal(
          "precondition",
          volume,
          `${names} each have a volume with this name; choose with --node`,
        );
      }
      const nodeId = node === "" ? primaries.at(0)?.nodeId : view.nodeId(node);
      if (nodeId === undefined) throw refusal("not-found", volume, "no node has it");
      if (nodeId === selfId) return await local.create(request, context);
      return await network.client(BackupService, nodeId).create(request, forwarded(context));
    },
    async restore(request, context) {
      const client = principalOf(context);
      checkVolumeRole(nameOf(request.volume), { verb: "restore", client });
      checkNewVolumeName(request.newName, client);
      const nodeId = request.node === "" ? selfId : view.nodeId(request.node);
      if (nodeId === selfId) return await local.restore(request, context);
      return await network.client(BackupService, nodeId).restore(request, forwarded(context));
    },
    removeAll(request, context) {
      checkVolumeRole(nameOf(request.volume), {
        verb: "delete the backups of",
        client: principalOf(context),
      });
      return local.removeAll(request, context);
    },
  };
}

/** Returns the rules that keep a token with a scope to the backups of its own volumes. */
export function backupFields(volumeRecords: Pick<VolumeRecords, "get">): FieldRules {
  const volume = ownVolumeOrId(volumeRecords);
  return [
    rules(CreateBackupRequestSchema, { volume, node: "free" }),
    rules(RestoreBackupRequestSchema, { volume, newName: ownNewName, atMs: "free", node: "free" }),
    rules(RemoveBackupsRequestSchema, { volume }),
  ];
}

function refusal(code: "not-found" | "precondition", volume: string, reason: string): RuntimeError {
  return cannot(`back up volume "${volume.slice(0, 128)}"`, code, reason);
}
