/**
 * Checks the small files that were copied into seeded volumes. Most small files mounted without
 * `:ro` are settings that no service writes. Until a service writes such a file, each deploy replaces it.
 */

import { FilledFileService } from "../../../proto/gen/hypercore/v1/origin_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { inspectSeededFile } from "../../../runtime/volumes/seed.ts";
import { isOfManagedDirectory } from "../../../runtime/volumes/generated_names.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import { notFound } from "../../storage/volumes/volume_service.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { CALL_WAIT_MS } from "../../scheduling/placement/offers.ts";
import type { AppFolders, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { flagsFor, mountName } from "../../spec/home/mount_sources.ts";
import { placedMounts, type Proposal } from "./mount_rules.ts";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";

export interface SeededFilesOptions {
  nodeId: string;
  network: Pick<PeerNetwork, "client">;
  manager: Pick<WorkloadManager, "volumes">;
  volumeRecords: Pick<VolumeRecords, "holders">;
}

/** A small file, and the volume that was seeded with it. */
interface SeededFile {
  volume: string;
  path: string;
}

type Call = SeededFilesOptions & { signal?: AbortSignal };

/**
 * A change that drops a mount with data normally needs the user's confirmation. This function lifts that
 * protection for small files that were copied into volumes, if no service has modified them and the proposed
 * change no longer mounts them. Returns the updated record of the application's host directories.
 *
 * A file that cannot be read stays protected. If the rollout fails, `AppDirectories.of` protects the files
 * again.
 */
export async function withoutUnwrittenFiles(
  { services, folders }: Proposal,
  { present, ...call }: Call & { present: readonly Service[] },
): Promise<AppFolders> {
  const others = present.filter(({ name }) => !services.some((each) => each.name === name));
  const used = placedMounts([...services, ...others]).map(({ mount }) => mount.source);
  const mounts = await Promise.all(folders.mounts.map(async (guard) => {
    const { source: volume, subpath: path, noCopy } = guard.mount!;
    // A mount that no service uses any more may be dropped without the user's confirmation only if it mounts
    // a single small file. `noCopy` is set for directories and large files.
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

/**
 * Throws `precondition` if a file was edited in the project after a service has written to the deployed copy.
 * Returns a warning for each file that cannot be checked.
 */
export async function checkEditedFiles(
  { application, services, sources, action }: Proposal,
  call: Call,
): Promise<string[]> {
  const warnings = await Promise.all(sources.localMounts.map(async (local) => {
    const { mounts, files } = services.find(({ name }) => name === local.service)!.template;
    const mount = mounts.find(({ type, target }) => type === "volume" && target === local.target);
    const digest = files.find(({ target }) => target === local.target)?.record.split("/").at(-1);
    if (!mount || !digest || call.volumeRecords.holders(mount.source).length === 0) return [];
    try {
      const { isWritten, digests } = await inspectFile({ volume: mount.source, path: mount.subpath }, call);
      if (!isWritten || digests.some((each) => each.startsWith(digest))) return [];
    } catch (error) {
      // The deployed copy of the file cannot be read now, so only warn that the user's local edit may not be
      // applied. Continuing is safe, because the node never overwrites a file that a service has modified.
      return `an edit of ${local.path} applies only if no service has written that file: ${reasonOf(error)}`;
    }
    throw cannot(
      action,
      "precondition",
      `${local.path} has changed, and a service has written its copy; nothing is merged. ` +
        `Add ${flagsFor([local], "keep")} to keep using that copy, or fetch it with ` +
        `"${commandLine`hypercore cp ${application}/${
          mountName(local)
        } FILE`}"; with :ro, each deploy replaces the file`,
    );
  }));
  return [...new Set(warnings.flat())];
}

/**
 * Asks the node that stores a seeded file whether a service has modified it. Throws if that node cannot tell.
 */
async function inspectFile(
  file: SeededFile,
  { nodeId, network, manager, volumeRecords, signal }: Call,
): Promise<{ isWritten: boolean; digests: string[] }> {
  const [primary] = volumeRecords.holders(file.volume);
  if (primary === undefined || primary.nodeId === nodeId) return await inspectOwnFile(file, manager);
  return await network.client(FilledFileService, primary.nodeId).inspect(file, {
    signal,
    timeoutMs: CALL_WAIT_MS,
  });
}

/**
 * Inspects a file that a deployment copied into a volume of this node, and returns its digests and whether a
 * service has written to it. Implements `FilledFileService.Inspect`. Throws `not-found` unless this node has
 * mounted the volume, and `denied` for a managed directory.
 */
export async function inspectOwnFile(
  { volume, path }: SeededFile,
  manager: SeededFilesOptions["manager"],
): Promise<{ isWritten: boolean; digests: string[] }> {
  // Refuse to inspect files in a managed directory. Otherwise a client with any API token could name such a
  // file in a deployment, and use the answer to test guesses about its content.
  if (isOfManagedDirectory(volume)) {
    throw cannot(`compare "${path}"`, "denied", "it is in a managed directory");
  }
  const root = (await manager.volumes((name) => name === volume)).at(0)?.path;
  if (root === undefined) throw notFound(volume);
  return await inspectSeededFile(root, path);
}
