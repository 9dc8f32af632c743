import type { Mount, VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { SourceChange } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { sourceKey } from "./mount_sources.ts";

/**
 * Applies a service's mount source changes to one of its requests. Returns the same object if no mount is
 * affected.
 */
export function withSources(request: VmSpawnRequest, changes: readonly SourceChange[]): VmSpawnRequest {
  const due = changes.filter((change) => request.mounts.some((mount) => isChangedBy(mount, change)));
  if (due.length === 0) return request;
  return {
    ...request,
    mounts: request.mounts.map((mount) => withSource(mount, due)),
    files: request.files.map((file) => due.find(({ copy }) => copy?.target === file.target)?.copy ?? file),
  };
}

/** Applies a service's mount source changes to one of its mounts. */
export function withSource(mount: Mount, changes: readonly SourceChange[]): Mount {
  const path = changes.find((change) => isChangedBy(mount, change))?.path;
  if (path === undefined) return mount;
  return mount.type === "bind" ? { ...mount, source: path } : { ...mount, subpath: path };
}

/**
 * Whether a requested change of a mount's source applies to `mount`. The target, the old source and the
 * read-only flag must all match. Without the last condition, a writable mount of an earlier revision could
 * get a source that root has allowed only for reading.
 */
function isChangedBy(mount: Mount, { mount: old }: SourceChange): boolean {
  return mount.target === old!.target && mount.readOnly === old!.readOnly &&
    sourceKey(mount) === sourceKey(old!);
}
