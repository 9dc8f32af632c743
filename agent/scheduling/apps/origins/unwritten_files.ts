/** Most files that are mounted without `:ro` are settings that no service writes. Their volumes have nothing to guard. */

import { posix } from "node:path";
import type { Mount } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppFolders, Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { FolderService } from "../../../../proto/gen/hypercore/v1/folder_pb.ts";
import { AbortScope } from "../../../../runtime/lib/async.ts";
import type { MountPlace } from "../../../spec/mount_sources.ts";
import {
  isInPart,
  mountsPart,
  partName,
  partOf,
  pathInPart,
  type VolumePart,
} from "../../../spec/volume_parts.ts";
import { isWritten, markName } from "../../../storage/volumes/core/folder_files.ts";
import type { FoldersOptions } from "../../../storage/volumes/folder_service.ts";
import { listOwnFiles } from "../../../storage/volumes/folder_updates.ts";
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
  const isUsed = (part: VolumePart) =>
    [...services, ...others].some(({ template }) => mountsPart(template!, part));
  const unwritten = new Set<string>();
  using deadline = new AbortScope([signal], { timeoutMs: CALL_WAIT_MS });
  for (const { volume, mount } of folders.mounts) {
    const part = partOf(mount!);
    // Folders and large files are mounted with `noCopy`.
    if (isUsed(part) || part.volume !== volume || pathInPart(mount!) === "" || mount!.noCopy) continue;
    if (
      await stateOf(mount!, { ...options, signal: deadline.signal }).catch(() => "unknown") === "unwritten"
    ) {
      unwritten.add(partName(part));
    }
  }
  const stays = (part: VolumePart) => !unwritten.has(partName(part));
  const mounts = folders.mounts.filter(({ mount }) => stays(partOf(mount!)));
  return { ...folders, origins: folders.origins.filter(stays), mounts };
}

/**
 * Returns the single files whose originals are stale, each with the user's path and a mount. Of a large file and of a node's, nothing
 * records what was deployed, so these count if a service can write them, without `isCertain`.
 */
export async function writtenFiles(
  { parts, mounts }: AppFolders,
  { signal, ...options }: UnwrittenFilesOptions & { signal: AbortSignal },
): Promise<(MountPlace & { path: string; isCertain: boolean })[]> {
  using deadline = new AbortScope([signal], { timeoutMs: CALL_WAIT_MS });
  const found = [];
  for (const { path, ...part } of parts.filter(({ path }) => path !== "")) {
    const guards = mounts.filter(({ mount }) => isInPart(mount!, part));
    const writer = guards.find(({ mount }) => !mount!.readOnly);
    if (writer === undefined || guards.some(({ mount }) => pathInPart(mount!) !== posix.basename(path))) {
      continue;
    }
    const mount = writer.mount!;
    const isCertain = !mount.noCopy;
    const state = isCertain
      ? await stateOf(mount, { ...options, signal: deadline.signal }).catch(() => "unknown")
      : "written";
    if (state === "written") found.push({ path, service: writer.service, target: mount.target, isCertain });
  }
  return found;
}

async function stateOf(
  mount: Mount,
  { core, network, manager, volumeRecords, signal }: UnwrittenFilesOptions & { signal: AbortSignal },
): Promise<"written" | "unwritten" | "unknown"> {
  const [holder] = volumeRecords.holders(mount.source);
  const node = core.nodes().find(({ id, life }) => id === holder?.nodeId && life === "live");
  if (node === undefined) return "unknown";
  const name = pathInPart(mount);
  const request = { ...partOf(mount), paths: [name, markName(name)] };
  const files = node.isSelf
    ? await listOwnFiles(request, { manager, signal })
    : (await Array.fromAsync(network.client(FolderService, node.id).listFiles(request, { signal })))
      .flatMap(({ files }) => files);
  const [file, mark] = request.paths.map((path) => files.find((each) => each.path === path));
  if (file === undefined || mark === undefined) return "unknown";
  return isWritten(file, mark.content) ? "written" : "unwritten";
}
