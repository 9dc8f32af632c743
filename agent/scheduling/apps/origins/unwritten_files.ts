/** Most files that are mounted without `:ro` are settings that no service writes. Their volumes have nothing to guard. */

import type { AppFolders, Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { AbortScope } from "../../../../runtime/lib/async.ts";
import { mountsPart, partName, partOf, pathInPart, type VolumePart } from "../../../spec/volume_parts.ts";
import { CALL_WAIT_MS } from "../../placement/offers.ts";
import type { Proposal } from "./mount_rules.ts";
import { type FilledFilesOptions, inspectFile } from "./filled_files.ts";

/**
 * Returns the record without the single files that a proposal stops mounting, and that are still as they were deployed. One that cannot
 * be read stays guarded. If the rollout fails, `AppFolders.of` guards them again.
 */
export async function withoutUnwrittenFiles(
  { services, folders }: Proposal,
  { present, signal, ...options }: FilledFilesOptions & {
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
      await inspectFile({ volume, path: mount!.subpath }, { ...options, signal: deadline.signal }).then(
        ({ isWritten }) => !isWritten,
        () => false,
      )
    ) {
      unwritten.add(partName(part));
    }
  }
  const stays = (part: VolumePart) => !unwritten.has(partName(part));
  const mounts = folders.mounts.filter(({ mount }) => stays(partOf(mount!)));
  return { ...folders, origins: folders.origins.filter(stays), mounts };
}
