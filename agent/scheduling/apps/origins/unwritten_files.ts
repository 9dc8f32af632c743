/** Most files that are mounted without `:ro` are settings that no service writes. Their volumes have nothing to guard. */

import type { Mount } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppFolders, Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { FolderService } from "../../../../proto/gen/hypercore/v1/folder_pb.ts";
import { AbortScope } from "../../../../runtime/lib/async.ts";
import { requestedVolumes } from "../../../spec/mounts.ts";
import { isWritten, markName } from "../../../storage/volumes/core/folder_files.ts";
import { type FoldersOptions, listOwnFiles } from "../../../storage/volumes/folder_service.ts";
import { CALL_WAIT_MS } from "../../placement/offers.ts";
import type { Proposal } from "./mount_rules.ts";

export type UnwrittenFilesOptions = Pick<FoldersOptions, "core" | "network" | "manager" | "volumeRecords">;

/**
 * Returns the record without the single files that a proposal stops mounting, and that are still as they were deployed. One that cannot
 * be read stays guarded. If the rollout fails, `AppFolders.of` guards them again.
 */
export async function withoutUnwrittenFiles(
  { services, folders }: Proposal,
  { present, signal, ...options }: UnwrittenFilesOptions & {
    present: readonly Service[];
    signal?: AbortSignal;
  },
): Promise<AppFolders> {
  const others = present.filter(({ name }) => !services.some((each) => each.name === name));
  const used = [...services, ...others].flatMap(({ template }) => requestedVolumes(template!));
  const unwritten = new Set<string>();
  using deadline = new AbortScope([signal], { timeoutMs: CALL_WAIT_MS });
  for (const { volume, mount } of folders.mounts) {
    // Folders and large files are mounted with `noCopy`.
    if (used.includes(volume) || mount!.source !== volume || mount!.subpath === "" || mount!.noCopy) continue;
    if (await isUnwritten(mount!, { ...options, signal: deadline.signal }).catch(() => false)) {
      unwritten.add(volume);
    }
  }
  const stays = ({ volume }: { volume: string }) => !unwritten.has(volume);
  return { ...folders, origins: folders.origins.filter(stays), mounts: folders.mounts.filter(stays) };
}

async function isUnwritten(
  { source: volume, subpath }: Mount,
  { core, network, manager, volumeRecords, signal }: UnwrittenFilesOptions & { signal: AbortSignal },
): Promise<boolean> {
  const [holder] = volumeRecords.holders(volume);
  const node = core.nodes().find(({ id, life }) => id === holder?.nodeId && life === "live");
  if (node === undefined) return false;
  const request = { volume, paths: [subpath, markName(subpath)] };
  const files = node.isSelf
    ? await listOwnFiles(request, { manager, signal })
    : (await Array.fromAsync(network.client(FolderService, node.id).listFiles(request, { signal })))
      .flatMap(({ files }) => files);
  const [file, mark] = request.paths.map((path) => files.find((each) => each.path === path));
  return file !== undefined && mark !== undefined && !isWritten(file, mark.content);
}
