/**
 * Computes what a deployment, rollback or job adds to the record of where an application's data came from.
 * Performs no I/O.
 */

import { create } from "@bufbuild/protobuf";
import type { AppFolders, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  type GuardedMount,
  type MountSources,
  type VolumeOrigin,
  VolumeOriginSchema,
} from "../../../proto/gen/hypercore/v1/origin_pb.ts";
import { isVolumeName } from "../../../runtime/volumes/names.ts";
import { MAX_DIRECTORIES } from "../../spec/directory_volumes.ts";
import { entryFor, isDirectoryVolume, isSeededVolume, mountName } from "../../spec/home/mount_sources.ts";
import { placedMounts, type Proposal } from "./mount_rules.ts";
import { guardsWith, nameOf } from "../core/present_data.ts";
import { projectVolumeName } from "../../../runtime/volumes/generated_names.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { isOneOf } from "../../../runtime/lib/one_of.ts";

/** Maximum number of alternative sources that are remembered for a mount. The newest are kept. */
const MAX_ALIASES = 8;
/** Maximum length of a path, in characters. */
const MAX_PATH = 4_096;

/** Throws `invalid` if the mount sources that a client has sent are malformed. */
export function checkSources(
  { localMounts, copies, declared, choices }: MountSources,
  { application, action }: Pick<Proposal, "application" | "action">,
): void {
  const require = (isValid: boolean, reason: string) => {
    if (!isValid) throw cannot(action, "invalid", reason);
  };
  require(
    [localMounts, copies, declared, choices].every(({ length }) => length <= MAX_DIRECTORIES),
    `it has more than ${MAX_DIRECTORIES} directories`,
  );
  require(declared.every(({ mount }) => mount !== undefined), "a declared volume needs a mount");
  const texts = [
    ...choices.map(({ replaced }) => replaced),
    ...localMounts.map(({ path }) => path),
    ...copies.flatMap(({ path, digest }) => [path, digest]),
  ];
  require(texts.every(({ length }) => length <= MAX_PATH), "the source of a mount is too long");
  for (const { volume, kind } of copies) {
    const isOwn = kind === "docker" ||
      (isOneOf(kind, ["project", "node"]) && isDirectoryVolume(volume, application));
    require(
      isVolumeName(volume) && isOwn,
      `the copy "${volume.slice(0, 128)}" needs a volume of the application`,
    );
  }
}

/**
 * Returns what the application's record of host directories will contain after a deployment, rollback or job
 * that has passed the checks. The mounts of the currently deployed (`present`) services stay in the record,
 * because the rollout may fail. `AppDirectories.of` updates them once the outcome is known.
 */
export function nextRecord(proposal: Proposal, present: readonly Service[]): AppFolders {
  const { application, services, sources, folders } = proposal;
  const origins = nextOrigins(proposal);
  const guards = folders.mounts.map((guard) => withChoice(guard, sources));
  const running = new Set(placedMounts(present).map(mountName));
  const mounts = [
    ...guards.filter((each) => running.has(nameOf(each))),
    ...guardsWith(services, { ...folders, application, origins, mounts: [...guards, ...sources.declared] })
      .filter((each) => !running.has(nameOf(each))),
  ];
  return { ...folders, origins, mounts, copyId: sources.copyId === "" ? folders.copyId : "" };
}

/**
 * Returns the record of where each volume's initial data came from, as it will be after a deployment,
 * rollback or job. Volumes that this change has filled are marked as complete. A volume that replaces a
 * project path gets that path recorded, even if the volume started empty.
 */
function nextOrigins({ application, services, sources, folders }: Proposal): VolumeOrigin[] {
  const mounts = placedMounts(services);
  const isMounted = (volume: string) => mounts.some(({ mount }) => mount.source === volume);
  const origins = new Map([
    ...folders.origins.filter(({ volume, isIncomplete }) => !(isIncomplete && isMounted(volume))),
    ...sources.copies.map((each) => ({ ...each, isIncomplete: false })),
  ].map((each) => [each.volume, each]));
  for (const local of sources.localMounts) {
    const { source: volume = "", subpath } = entryFor(local, mounts)?.mount ?? {};
    const isWhole = subpath === "" || volume === projectVolumeName(application, local.path);
    if (!isWhole || !isSeededVolume(volume, { ...folders, application })) continue;
    const origin = origins.get(volume) ?? create(VolumeOriginSchema, { volume, kind: "project" });
    origins.set(volume, { ...origin, path: local.path });
  }
  return [...origins.values()];
}

/**
 * Applies the user's decision on whether a mount keeps its current source or switches to a new one. `keep`
 * remembers the rejected source in `aliases`, so that the user is not asked about it again. `switch` clears
 * that list.
 */
function withChoice(guard: GuardedMount, { choices }: MountSources): GuardedMount {
  const choice = entryFor({ service: guard.service, target: guard.mount!.target }, choices);
  if (choice === undefined) return guard;
  const aliases = choice.keeps ? [...new Set([...guard.aliases, choice.replaced])].filter(Boolean) : [];
  return { ...guard, aliases: aliases.slice(-MAX_ALIASES) };
}
