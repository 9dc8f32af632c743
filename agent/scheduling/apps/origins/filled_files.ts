/** Most small files that are mounted without `:ro` are settings that no service writes. Until one does, they are replaced whole. */

import { FilledFileService } from "../../../../proto/gen/hypercore/v1/origin_pb.ts";
import { inspectSeededFile } from "../../../../runtime/volumes/fill.ts";
import { isOfCoveredFolder } from "../../../../runtime/volumes/generated_names.ts";
import type { PeerNetwork } from "../../../cluster/peer/network.ts";
import type { VolumeRecords } from "../../../storage/volumes/volume_records.ts";
import { notFound } from "../../../storage/volumes/volume_service.ts";
import type { WorkloadManager } from "../../../workloads/manager.ts";
import { CALL_WAIT_MS } from "../../placement/offers.ts";
import type { AppFolders, Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { flagsFor, mountName } from "../../../spec/home/mount_sources.ts";
import { placedMounts, type Proposal } from "./mount_rules.ts";
import { refusal } from "../check_application.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";

export interface FilledFilesOptions {
  nodeId: string;
  network: Pick<PeerNetwork, "client">;
  manager: Pick<WorkloadManager, "volumes">;
  volumeRecords: Pick<VolumeRecords, "holders">;
}

/** A small file, and the volume that was filled with it. */
interface FilledFile {
  volume: string;
  path: string;
}

type Call = FilledFilesOptions & { signal?: AbortSignal };

/**
 * Returns the record without the guards of the files that a proposal stops mounting, and that are still as they were deployed. One that
 * cannot be read stays guarded. If the rollout fails, `AppFolders.of` guards them again.
 */
export async function withoutUnwrittenFiles(
  { services, folders }: Proposal,
  { present, ...call }: Call & { present: readonly Service[] },
): Promise<AppFolders> {
  const others = present.filter(({ name }) => !services.some((each) => each.name === name));
  const used = placedMounts([...services, ...others]).map(({ mount }) => mount.source);
  const mounts = await Promise.all(folders.mounts.map(async (guard) => {
    const { source: volume, subpath: path, noCopy } = guard.mount!;
    // Folders and large files are mounted with `noCopy`.
    const isSmallFile = volume === guard.volume && path !== "" && !noCopy &&
      !folders.origins.some((each) => each.volume === volume && each.kind === "docker");
    if (!isSmallFile || used.includes(volume)) return guard;
    return await inspectFile({ volume, path }, call).then(
      ({ isWritten }) => isWritten ? guard : [],
      () => guard,
    );
  }));
  return { ...folders, mounts: mounts.flat() };
}

/** Throws `precondition` if the project has another version of a file that a service has written. Returns warnings. */
export async function checkEditedFiles(
  { application, services, sources, action }: Proposal,
  call: Call,
): Promise<string[]> {
  const warnings = await Promise.all(sources.localMounts.map(async (local) => {
    const { mounts, files } = services.find(({ name }) => name === local.service)!.template!;
    const mount = mounts.find(({ type, target }) => type === "volume" && target === local.target);
    const digest = files.find(({ target }) => target === local.target)?.record.split("/").at(-1);
    if (!mount || !digest || call.volumeRecords.holders(mount.source).length === 0) return [];
    try {
      const { isWritten, digests } = await inspectFile({ volume: mount.source, path: mount.subpath }, call);
      if (!isWritten || digests.some((each) => each.startsWith(digest))) return [];
    } catch (error) {
      // The node protects the file, so a volume that cannot be read now need not hold up the other services.
      return `an edit of ${local.path} applies only if no service has written that file: ${reasonOf(error)}`;
    }
    throw refusal(
      action,
      "precondition",
      `${local.path} has changed, and a service has written its copy; nothing is merged. ` +
        `Add ${flagsFor([local], "keep")} to keep using that copy, or fetch it with ` +
        `"hypercore cp ${application}/${mountName(local)} FILE"; with :ro, each deploy replaces the file`,
    );
  }));
  return [...new Set(warnings.flat())];
}

/** Asks the node of a file whether a service has written it. Throws if that node cannot tell. */
async function inspectFile(
  file: FilledFile,
  { nodeId, network, manager, volumeRecords, signal }: Call,
): Promise<{ isWritten: boolean; digests: string[] }> {
  const [holder] = volumeRecords.holders(file.volume);
  if (holder === undefined || holder.nodeId === nodeId) return await inspectOwnFile(file, manager);
  return await network.client(FilledFileService, holder.nodeId).inspect(file, {
    signal,
    timeoutMs: CALL_WAIT_MS,
  });
}

/** See `FilledFileService.Inspect`. Throws `not-found` unless this node has mounted the volume, and `denied` for a covered folder. */
export async function inspectOwnFile(
  { volume, path }: FilledFile,
  manager: FilledFilesOptions["manager"],
): Promise<{ isWritten: boolean; digests: string[] }> {
  // Any token can name such a file in a deployment, and test its guesses by the answer.
  if (isOfCoveredFolder(volume)) throw refusal(`compare "${path}"`, "denied", "it is in a managed directory");
  const root = (await manager.volumes()).find(({ name }) => name === volume)?.path;
  if (root === undefined) throw notFound(volume);
  return await inspectSeededFile(root, path);
}
