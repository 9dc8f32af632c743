/** The volumes of an application's covered folders. See docs/explanations/files.md. */

import { posix } from "node:path";
import { create } from "@bufbuild/protobuf";
import {
  type Mount,
  MountSchema,
  type VmSpawnRequest,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { FolderVolume, Service } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { isOfManagedDirectory } from "../../runtime/volumes/generated_names.ts";
import { isSystemPath, isWithin } from "../../runtime/volumes/names.ts";

/** Maximum number of an application's folders that are covered or excluded. With more, the deployment is refused. */
export const MAX_DIRECTORIES = 1_024;

/** An application's covered folders. None lies within another. */
type ManagedDirectoryList = readonly Pick<FolderVolume, "path" | "volume">[];

/** Returns the innermost of these folders that contains a normalized path; undefined if none does. */
export function nearest<T extends { path: string }>(path: string, directories: readonly T[]): T | undefined {
  return directories.filter((each) => isWithin(path, each.path)).sort((a, b) =>
    b.path.length - a.path.length
  )[0];
}

/** Applies {@linkcode withManagedMounts} to a service. A global one has other folders on each node. */
export function withDirectoryVolumes(service: Service, directories: ManagedDirectoryList): Service {
  const template = withManagedMounts(service.template!, service.isGlobal ? [] : directories);
  return template === service.template ? service : { ...service, template };
}

/** Returns a request that sees the same files through the volumes of these folders, on any node. A second call changes nothing. */
export function withManagedMounts(
  request: VmSpawnRequest,
  directories: ManagedDirectoryList,
): VmSpawnRequest {
  const binds = request.mounts.filter(({ type }) => type === "bind");
  if (directories.length === 0 || binds.length === 0) return request;
  const targets = request.mounts.map((mount) => ({ path: mount.target, mount }));
  const mounts = request.mounts.flatMap((mount) => {
    const path = posix.resolve("/", mount.source);
    if (mount.type !== "bind" || isSystemPath(path)) return mount;
    const outer = nearest(path, directories);
    if (outer !== undefined) {
      return volumeMount({ ...mount, source: outer.volume, subpath: posix.relative(outer.path, path) });
    }
    // Covered folders within a real path are mounted over it, unless the service mounts something else there.
    const inner = directories.filter((each) => isWithin(each.path, path)).map((each) => {
      const target = posix.join(mount.target, posix.relative(path, each.path));
      return volumeMount({ ...mount, source: each.volume, target });
    });
    return [mount, ...inner.filter(({ target }) => nearest(target, targets)?.mount === mount)];
  });
  // The volume goes along to other nodes, so these need no copy there.
  const managed = binds.filter((each) => !mounts.includes(each)).map(({ target }) => target);
  return { ...request, mounts, files: request.files.filter(({ target }) => !managed.includes(target)) };
}

/**
 * Returns a request whose paths in covered folders look like real paths, only to compare it with others. So covering does not change which
 * replicas may run at once: one that only reads there, or writes elsewhere there, is in nobody's way.
 */
export function asBindMounts(request: VmSpawnRequest): VmSpawnRequest {
  const mounts = request.mounts.map((mount) =>
    mount.type === "volume" && isOfManagedDirectory(mount.source)
      ? { ...mount, type: "bind", source: posix.join("/", mount.source, mount.subpath) }
      : mount
  );
  return { ...request, mounts };
}

function volumeMount({ source, subpath, target, readOnly }: Mount): Mount {
  return create(MountSchema, {
    type: "volume",
    source,
    subpath,
    target,
    readOnly,
    noCopy: true,
    awaitsSubpath: true,
  });
}
