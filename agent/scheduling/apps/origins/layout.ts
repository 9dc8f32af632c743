/** Remembers which path is where in an application's volumes; see `AppFolders.parts`. The client chooses that. Without I/O. */

import { create } from "@bufbuild/protobuf";
import type { AppFolders, Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  type ConvertedPath,
  ConvertedPathSchema,
  type MountSources,
} from "../../../../proto/gen/hypercore/v1/origin_pb.ts";
import { entryFor, isFolderVolume } from "../../../spec/mount_sources.ts";
import { requestedVolumes } from "../../../spec/mounts.ts";
import { groupsOf } from "../../../spec/service_groups.ts";
import {
  isInPart,
  isSamePart,
  isSharedVolume,
  partAround,
  partName,
  partOf,
  pathInPart,
  type VolumePart,
} from "../../../spec/volume_parts.ts";
import { locationText, placedMounts } from "./mount_rules.ts";

/** Returns the stored parts, and after them the new ones that services mount. Each has the latest name that the user has given its path. */
export function partsWith(
  { parts, volumes, origins }: Pick<AppFolders, "parts" | "volumes" | "origins">,
  { application, services, sources }: {
    application: string;
    services: readonly Service[];
    sources?: MountSources;
  },
): ConvertedPath[] {
  const mounts = placedMounts(services);
  const all = [...parts, ...volumes.map(partAround), ...mounts.map(({ mount }) => partOf(mount))]
    .filter(({ volume, subpath }) =>
      isFolderVolume(volume, application) && (subpath !== "" || !isSharedVolume(volume))
    );
  // Only single files are mounted without `noCopy`.
  const whole = mounts.filter(({ mount }) => pathInPart(mount) === "" || !mount.noCopy);
  const outerFirst = volumes;
  const pathOf = (part: VolumePart) => {
    const isOwn = (each: { volume: string }) => isSamePart(partAround(each), part);
    const ofNode = outerFirst.find(isOwn)?.path;
    const stored = parts.find(isOwn)?.path;
    if (ofNode !== undefined) return ofNode;
    const [mounted] = whole.filter(({ mount }) => isInPart(mount, part))
      .flatMap((each) => entryFor(each, sources?.localMounts ?? [])?.location ?? []);
    if (mounted?.projectPath) return locationText(mounted);
    // A path of a node counts only while `volumes` has it.
    if (stored?.startsWith(".")) return stored;
    const copied = [...sources?.copies ?? [], ...origins].find(isOwn)?.locations.at(0);
    return copied?.projectPath ? locationText(copied) : "";
  };
  return Array.from(
    new Map(all.map((part) => [partName(part), part])).values(),
    ({ volume, subpath }) =>
      create(ConvertedPathSchema, { volume, subpath, path: pathOf({ volume, subpath }) }),
  );
}

/** Returns a warning for each group that would split now if its paths did not share a volume. */
export function splitWarnings(services: readonly Service[], present: readonly Service[]): string[] {
  const others = present.filter(({ name }) => !services.some((each) => each.name === name));
  const before = tiedByLayout(present);
  return tiedByLayout([...services, ...others]).filter((text) => !before.includes(text));
}

function tiedByLayout(services: readonly Service[]): string[] {
  const tiesOf = ({ name, template }: Service) => [
    `service ${name}`,
    ...template!.mounts.filter(({ type }) => type === "volume").map((mount) => partName(partOf(mount))),
  ];
  return groupsOf(services, ({ template }) => requestedVolumes(template!)).flatMap(({ members }) => {
    const names = groupsOf(members, tiesOf).map(({ members: [{ name }] }) => name).sort();
    if (names.length < 2) return [];
    return `${
      names.join(" and ")
    } share no path, but stay on one node because their paths are in one volume; to part them, ` +
      'run "hypercore down", copy the paths of one with "hypercore volume export PATH | hypercore volume import NAME", and mount those volumes';
  });
}
