/** What a deployment, rollback or job adds to the record of an application's origins. Without I/O. */

import { posix } from "node:path";
import { clone, create } from "@bufbuild/protobuf";
import {
  type AppFolders,
  AppFoldersSchema,
  type Service,
} from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  GuardedMountSchema,
  type Location,
  LocationSchema,
  type MountSources,
  type VolumeOrigin,
} from "../../../../proto/gen/hypercore/v1/origin_pb.ts";
import { isVolumeName } from "../../../../runtime/volumes/names.ts";
import { MAX_FOLDERS } from "../../../spec/folder_volumes.ts";
import { entryFor, isFolderVolume, mountName } from "../../../spec/mount_sources.ts";
import { isWithin } from "../../../spec/mounts.ts";
import { isInPart, isPartFolder } from "../../../spec/volume_parts.ts";
import { refusal } from "../check_application.ts";
import { placedMounts, type Proposal } from "./mount_rules.ts";
import { guardsWith, nameOf, withImpliedOrigins } from "./present_data.ts";
import { partsWith } from "./layout.ts";

/** Maximum number of an origin's locations, and of a mount's aliases. The first and the newest stay. */
const MAX_NAMES = 8;
/** Maximum length of a path, characters. */
const MAX_PATH = 4_096;

/** Returns a client's sources with what the agent knows of their locations. Throws `invalid` if they are malformed. */
export function acceptedSources(
  sources: MountSources,
  { application, action, scope, nodeName }: Pick<Proposal, "application" | "action" | "scope"> & {
    nodeName: string;
  },
): MountSources {
  const { localMounts, copies, declared, choices, isOnNode } = sources;
  const require = (isValid: boolean, reason: string) => {
    if (!isValid) throw refusal(action, "invalid", reason);
  };
  const accepted = (location: Location | undefined): Location => {
    const { path = "", projectPath, host, node, fileId } = location ?? {};
    require(
      posix.resolve("/", path) === path &&
        [path, projectPath, host, node, fileId].every((text) => text!.length <= MAX_PATH),
      `the location "${path.slice(0, 256)}" needs a normalized path`,
    );
    return { ...location!, node: node || (isOnNode ? nodeName : ""), isScoped: scope !== undefined };
  };
  require(
    [localMounts, copies, declared, choices].every(({ length }) => length <= MAX_FOLDERS),
    `it has more than ${MAX_FOLDERS} folders`,
  );
  require(declared.every(({ mount }) => mount !== undefined), "a declared volume needs a mount");
  require(choices.every(({ replaced }) => replaced.length <= MAX_PATH), "a replaced source is too long");
  for (const { volume, subpath, kind, locations } of copies) {
    const isOwn = kind === "docker" ||
      (["project", "node"].includes(kind) && isFolderVolume(volume, application));
    require(
      isVolumeName(volume) && (subpath === "" || isPartFolder(subpath)) && isOwn && locations.length === 1,
      `the copy "${volume.slice(0, 128)}" needs one origin, and a volume of the application`,
    );
  }
  return {
    ...sources,
    localMounts: localMounts.map((each) => ({ ...each, location: accepted(each.location) })),
    copies: copies.map((each) => ({ ...each, locations: each.locations.map(accepted) })),
  };
}

/**
 * Returns the record after a proposal that has passed the guard. The mounts of the `present` services keep their entries, because the
 * rollout may fail; `AppFolders.of` follows its outcome.
 */
export function nextRecord(
  { application, services, sources, folders, scope }: Proposal,
  present: readonly Service[],
): AppFolders {
  const mounts = placedMounts(services);
  const next = clone(AppFoldersSchema, folders);
  const isMounted = (volume: string) => mounts.some(({ mount }) => mount.source === volume);
  const isCopied = (volume: string) => sources.copies.some((each) => each.volume === volume);
  next.origins = [
    ...next.origins.filter(({ volume, isIncomplete }) =>
      !isCopied(volume) && !(isIncomplete && isMounted(volume))
    ),
    ...sources.copies.filter(({ kind }) => kind !== "project").map((each) => ({
      ...each,
      isIncomplete: false,
    })),
  ];
  next.origins = withImpliedOrigins(next, { application, services });
  // Outer paths first, so that those within them add nothing.
  for (
    const { mount, ...place } of mounts.toSorted((a, b) => a.mount.subpath.length - b.mount.subpath.length)
  ) {
    const origin = next.origins.find((each) => isInPart(mount, each));
    const replaced = entryFor(place, sources.choices)?.replaced ?? "";
    const path = /^bind:(\/.*)/.exec(replaced)?.[1];
    const guard = next.mounts.find((each) => nameOf(each) === mountName(place));
    if (replaced !== "" && !guard?.aliases.includes(replaced)) {
      const aliases = withNewest(guard?.aliases ?? [], replaced);
      const { service } = place;
      if (guard) guard.aliases = aliases;
      else if (origin) {
        next.mounts.push(create(GuardedMountSchema, { service, mount, volume: origin.volume, aliases }));
      }
    }
    if (origin === undefined) continue;
    const location = entryFor(place, sources.localMounts)?.location ??
      (path &&
        create(LocationSchema, { path, node: origin.locations.at(0)?.node, isScoped: scope !== undefined }));
    if (location) addLocation(origin, location);
  }
  const running = new Set(placedMounts(present).map(mountName));
  next.mounts = [
    ...next.mounts.filter((each) => running.has(nameOf(each))),
    ...guardsWith(services, { ...next, mounts: [...next.mounts, ...sources.declared] })
      .filter((each) => !running.has(nameOf(each))),
  ];
  next.parts = partsWith(next, { application, services, sources });
  if (sources.copyId !== "") next.copyId = "";
  return next;
}

function addLocation(origin: VolumeOrigin, location: Location): void {
  const isKnown = origin.locations.some(({ path, host, node, isScoped }) =>
    host === location.host && isWithin(location.path, path) && (node !== "" || location.node === "") &&
    (!isScoped || location.isScoped)
  );
  if (!isKnown) origin.locations = withNewest(origin.locations, location);
}

function withNewest<T>(items: readonly T[], item: T): T[] {
  return [...items.length < MAX_NAMES ? items : items.toSpliced(1, 1), item];
}
