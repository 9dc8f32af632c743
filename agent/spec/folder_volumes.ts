/** The volumes that take the place of an application's folders of a node. See docs/explanations/compose.md. */

import { posix } from "node:path";
import { create } from "@bufbuild/protobuf";
import { type Mount, MountSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { FolderVolume, Service } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { isSystemPath, isWithin } from "../../runtime/volumes/names.ts";

/** Maximum number of an application's paths that are in volumes or left out. With more, the deployment is refused. */
export const MAX_FOLDERS = 1_024;

/** See the message `FolderVolume`. */
export type Placed = Pick<FolderVolume, "path" | "volume" | "subpath">;

/** Returns the innermost of these folders that contains a normalized path; undefined if none does. */
export function nearest<T extends { path: string }>(path: string, folders: readonly T[]): T | undefined {
  return folders.filter((each) => isWithin(path, each.path)).sort((a, b) => b.path.length - a.path.length)[0];
}

/**
 * Returns a service that mounts volumes in place of these folders, and sees the same files at the same paths. A second call changes
 * nothing.
 */
export function withFolderVolumes(service: Service, folders: readonly Placed[]): Service {
  const given = service.template!.mounts;
  if (folders.length === 0 || given.every(({ type }) => type !== "bind")) return service;
  const mounts = given.flatMap((mount) => {
    const path = posix.resolve("/", mount.source);
    if (mount.type !== "bind" || isSystemPath(path)) return mount;
    // What lies in the folder, but is elsewhere now, is mounted over it, unless the service mounts something else there.
    const inner = folders.filter((each) =>
      each.path !== path && isWithin(each.path, path) && !service.isGlobal
    )
      .map((each) => ({ each, target: posix.join(mount.target, posix.relative(path, each.path)) }))
      .filter(({ each, target }) =>
        nearest(target, given.map(atTarget))?.mount === mount && isApart(each, folders)
      )
      .map(({ each, target }) =>
        placed(create(MountSchema, { ...bindOf(mount), source: each.path, target }), each)
      );
    return [placed({ ...mount }, nearest(path, folders)), ...inner];
  });
  return { ...service, template: { ...service.template!, mounts } };
}

/** Reports whether a folder's files are elsewhere than in the place that the folder around it has for them. */
function isApart({ path, volume, subpath }: Placed, folders: readonly Placed[]): boolean {
  const outer = nearest(posix.dirname(path), folders);
  if (volume !== (outer?.volume ?? "")) return true;
  return volume !== "" && subpath !== subpathOf(path, outer!);
}

function placed(mount: Mount, folder: Placed | undefined): Mount {
  if (!folder?.volume) return mount;
  const { source, target, readOnly } = mount;
  const subpath = subpathOf(posix.resolve("/", source), folder);
  return create(MountSchema, {
    type: "volume",
    source: folder.volume,
    target,
    readOnly,
    subpath,
    noCopy: true,
  });
}

function subpathOf(path: string, folder: Placed): string {
  return posix.join("/", folder.subpath, posix.relative(folder.path, path)).slice(1);
}

function bindOf({ readOnly, createSource }: Mount) {
  return { type: "bind", readOnly, createSource };
}

function atTarget(mount: Mount) {
  return { path: mount.target, mount };
}
