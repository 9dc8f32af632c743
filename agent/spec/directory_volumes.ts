/**
 * Maps bind mounts to the volumes behind an application's managed directories. See
 * docs/explanations/storage.md.
 */

import { posix } from "node:path";
import { create } from "@bufbuild/protobuf";
import {
  type Mount,
  MountSchema,
  type VmSpawnRequest,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { FolderVolume, Service } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { isWithin } from "../../runtime/lib/paths.ts";
import { isOfManagedDirectory } from "../../runtime/volumes/generated_names.ts";
import { isSystemPath } from "../../runtime/volumes/names.ts";

/**
 * Maximum number of managed or excluded directories of an application. A deployment with more is rejected.
 */
export const MAX_DIRECTORIES = 1_024;

/** An application's managed directories. They are never nested. */
type ManagedDirectoryList = readonly Pick<FolderVolume, "path" | "volume">[];

/** Returns the innermost of the directories that contains a normalized path, or undefined if none does. */
export function nearest<T extends { path: string }>(path: string, directories: readonly T[]): T | undefined {
  return directories.filter((each) => isWithin(path, each.path)).sort((a, b) =>
    b.path.length - a.path.length
  )[0];
}

/**
 * Replaces a service's bind mounts of managed directories with mounts of their volumes; see {@linkcode
 * withManagedMounts}. Global services are left unchanged, because they use different directories on each
 * node.
 */
export function withDirectoryVolumes(service: Service, directories: ManagedDirectoryList): Service {
  const template = withManagedMounts(service.template, service.isGlobal ? [] : directories);
  return template === service.template ? service : { ...service, template };
}

/**
 * Replaces a request's bind mounts of managed directories with mounts of their volumes, so that the workload
 * sees the same files on any node. Idempotent.
 */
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
    // Managed directories inside a bind mount get their own volume mounts on top of it, unless the service
    // mounts something else there.
    const inner = directories.filter((each) => isWithin(each.path, path)).map((each) => {
      const target = posix.join(mount.target, posix.relative(path, each.path));
      return volumeMount({ ...mount, source: each.volume, target });
    });
    return [mount, ...inner.filter(({ target }) => nearest(target, targets)?.mount === mount)];
  });
  // Find the bind mounts that were replaced by volume mounts, and drop the copies of their files that the
  // request carries for other nodes. These copies are unnecessary, because the volume moves with the
  // workload.
  const managed = binds.filter((each) => !mounts.includes(each)).map(({ target }) => target);
  return { ...request, mounts, files: request.files.filter(({ target }) => !managed.includes(target)) };
}

/**
 * Returns a request in which mounts of managed directories look like bind mounts. Use it only for comparing
 * requests. This way, a managed directory does not change which replicas may run at the same time: replicas
 * that only read, or that write to different subdirectories, do not conflict.
 */
export function asBindMounts(request: VmSpawnRequest): VmSpawnRequest {
  const mounts = request.mounts.map((mount) =>
    mount.type === "volume" && isOfManagedDirectory(mount.source)
      ? { ...mount, type: "bind" as const, source: posix.join("/", mount.source, mount.subpath) }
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
