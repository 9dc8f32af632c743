/** Decides which data `backup restore --from` copies from one application to another. */

import { posix } from "node:path";
import type { AppFolders, ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { isWithin } from "../../../runtime/lib/paths.ts";
import { isOfSlot } from "../../../runtime/volumes/generated_names.ts";
import { isNamedAfter } from "../../../runtime/volumes/names.ts";
import { isDirectoryVolume, nestedAnonymousTargets } from "../../spec/home/mount_sources.ts";
import { controlsProject } from "../../spec/home/project_home.ts";
import { variantsOf } from "../volumes/app_volumes.ts";

/** Where Compose mounts a service's secrets. */
const SECRETS = "/run/secrets";

/** A deployed application, as far as its mounts are concerned. */
export interface Mounting {
  name: string;
  releases: readonly ServiceRelease[];
  directories: Pick<AppFolders, "volumes" | "origins" | "home">;
  /** The files that its last deploy has read, relative to the project's directory. */
  projectFiles?: readonly string[];
  /** Names of the volumes that its services use. */
  volumes: readonly string[];
}

/** A volume, or a directory in one. The subpath of a whole volume is empty. */
interface Place {
  volume: string;
  subpath: string;
}

interface MountedPlace extends Place {
  label: string;
  /** Such a directory is never copied or replaced. */
  isProject?: boolean;
}

export interface CopiedMount {
  /** The service and its path, such as `db:/var/lib/mysql`. */
  label: string;
  source: Place;
  target: Place;
}

/**
 * Pairs the data that a service of the same name mounts at the same path in both applications. Only the source's
 * volumes in `backedUp` count. Outer directories come first. `left` names the target's mounts that get no data.
 */
export function copiedMounts(
  source: Mounting,
  { target, backedUp }: { target: Mounting; backedUp: readonly string[] },
): { copied: CopiedMount[]; left: string[] } {
  const [sources, targets] = [source, target].map(dataPlaces);
  const pairs = Array.from(targets).flatMap(([key, place]) => {
    const from = sources.get(key);
    if (from === undefined || from.isProject || place.isProject) return [];
    // A volume that both use is the source's live data, and one that is not the target's belongs to a third.
    const isOwn = isNamedAfter(target.name, place.volume) && target.volumes.includes(place.volume) &&
      !source.volumes.includes(place.volume) && !backedUp.includes(place.volume);
    return backedUp.includes(from.volume) && isOwn ? { label: place.label, source: from, target: place } : [];
  }).sort((a, b) => a.target.subpath.length - b.target.subpath.length);
  const copied = pairs.filter(({ source, target }, index) =>
    !pairs.slice(0, index).some((outer) =>
      contains(outer.target, target) && (contains(outer.source, source) || contains(target, outer.target))
    )
  );
  const left = [...targets.values()].filter((each) => !copied.some(({ target }) => contains(target, each)));
  return { copied, left: [...new Set(left.map(({ label }) => label))] };
}

/** Returns the mounts that have data, by a key that does not depend on the application's name. */
function dataPlaces(application: Mounting): Map<string, MountedPlace> {
  const { name, releases, volumes } = application;
  const places = new Map<string, MountedPlace>();
  for (const release of releases) {
    for (const [index, service] of variantsOf(release).entries()) {
      const code = nestedAnonymousTargets(service, name);
      for (const { type, source: volume, subpath, target, readOnly } of service.template.mounts) {
        if (type !== "volume" || code.includes(target) || isWithin(target, SECRETS)) continue;
        const isDirectory = isDirectoryVolume(volume, name);
        if (isDirectory && readOnly) continue;
        const isProject = isDirectory && hasProjectFiles({ volume, subpath }, application);
        const label = `${service.name}:${target}`;
        const node = service.isGlobal ? release.nodes[index].id : "";
        const normalized = posix.resolve("/", subpath).slice(1);
        places.set(`${label} ${node}`, { label, volume, subpath: normalized, isProject });
      }
    }
  }
  for (const volume of volumes.filter(isOfSlot)) {
    places.set(volume.slice(name.length), { label: volume, volume, subpath: "" });
  }
  return places;
}

/** Reports whether a directory has files that a deploy reads, such as the Compose file, `.env` or a build context. */
function hasProjectFiles({ volume, subpath }: Place, { directories, projectFiles = [] }: Mounting): boolean {
  const { volumes, origins, home } = directories;
  const managed = volumes.find((each) => each.volume === volume);
  if (managed === undefined) {
    const seeded = origins.find((each) => each.volume === volume && each.kind === "project");
    if (seeded === undefined) return false;
    const path = posix.join(seeded.path, subpath);
    return /^(\.\.?\/?)*$/.test(path) || projectFiles.some((file) => isWithin(file, path));
  }
  const path = posix.join(managed.path, subpath);
  return home !== undefined && (isWithin(home.folder, path) || controlsProject(path, home));
}

function contains(outer: Place, inner: Place): boolean {
  return outer.volume === inner.volume && isWithin(`/${inner.subpath}`, `/${outer.subpath}`);
}
