/** Decides which folders and files of this machine get their data back. Only the Compose files name them, never a record of the cluster. */

import { existsSync } from "node:fs";
import { basename, dirname, join, relative } from "node:path";
import type { Destination, Place } from "../../../../agent/node/root_access.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { isSamePart, partOf, pathInPart } from "../../../../agent/spec/volume_parts.ts";
import { enteredFolder } from "../../../compose/in_place.ts";
import { statOf } from "../../../compose/local_files.ts";
import { FILE_NAMES, OVERRIDE_NAMES } from "../../../compose/model/default_files.ts";
import { realPath } from "../../../compose/reaches.ts";
import { ownSharedVolumes } from "../mounts/shared_volumes.ts";
import type { Bind } from "../mounts/binds.ts";
import { belongsToNode } from "../../../../agent/spec/system_paths.ts";
import type { Leaving } from "./leaving.ts";

/** `binds` are the mounts of nodes' paths in the Compose files. Throws an Error with a reason. */
export async function folderDestinations(binds: readonly Bind[], leaving: Leaving): Promise<Destination[]> {
  const { project, known: { folders }, root } = leaving;
  const placed = (await root.places()).filter(({ isPlaced, volume }) =>
    isPlaced && !ownSharedVolumes(leaving).includes(volume)
  ).map(destinationOf);
  const lacking = folders?.sent.find(({ path }) =>
    binds.some((each) => each.path === path) && !enteredFolder(path, placed) && !existsSync(path)
  );
  if (lacking !== undefined) {
    throw new Error(`this machine lacks ${lacking.path}; "hypercore cp" fetches it from its service`);
  }
  const mounted = mountedParts(binds, leaving).filter(({ path }) => !enteredFolder(path, project.inPlace))
    // A token can write to the volume of a path that the Compose files only let the application read.
    .filter(({ path, isReadOnly }) => !isReadOnly || !existsSync(path));
  const found: Destination[] = [];
  for (const each of mounted.toSorted((a, b) => a.path.length - b.path.length)) {
    const around = enteredFolder(each.path, found);
    if (around !== undefined && isSamePart(around, each)) continue;
    const path = await root.realPath(each.path);
    if (path === undefined || (around !== undefined && path !== `${around.path}/${around.rest}`)) {
      throw new Error(
        `a workload can change where ${each.path} leads; replace the symbolic link in that path by a folder`,
      );
    }
    found.push({ ...each, path });
  }
  const apart = [
    ...[...found, ...project.inPlace].map(({ path }) => path),
    ...(folders?.volumes ?? []).flatMap(({ path, volume }) => volume === "" ? realPath(path) : []),
    ...instructionPaths(leaving),
  ];
  const sparedIn = (outer: string) =>
    apart.filter((path) => path !== outer && isWithin(path, outer)).map((path) => relative(outer, path));
  return [...placed, ...found.map((each) => ({ ...each, spared: sparedIn(each.path) }))];
}

/** Returns the paths whose content Docker or Git would run as root, also the missing ones. Of a link, both ends count. */
function instructionPaths({ project: { folder, readPaths } }: Leaving): string[] {
  const defaults = [...FILE_NAMES, ...OVERRIDE_NAMES, ".env", ".git"].map((name) => join(folder, name));
  return [...readPaths.filter((path) => !statOf(path)?.isDirectory), ...defaults]
    .flatMap((path) => [realPath(path), join(realPath(dirname(path)), basename(path))]);
}

function destinationOf({ path, movedTo = path, volume, subpath }: Place): Destination {
  return { path: movedTo, volume, subpath };
}

/** Returns the paths in the Compose files that are kept in existing volumes. */
function mountedParts(binds: readonly Bind[], { project: { application, localMounts }, volumes }: Leaving) {
  const ofNode = binds.filter(({ path }) => !belongsToNode(path))
    .map(({ service, mount, path }) => ({ service: service.name, target: mount.target, path }));
  return [...localMounts, ...ofNode].flatMap(({ service, target, path }) => {
    const mount = application.services.find(({ name }) => name === service)!.template!.mounts.find((each) =>
      each.target === target
    );
    if (mount === undefined || !volumes.some(({ name }) => name === mount.source)) return [];
    return { path, ...partOf(mount), inner: pathInPart(mount), isReadOnly: mount.readOnly };
  });
}
