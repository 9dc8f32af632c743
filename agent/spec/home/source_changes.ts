import type { Mount, VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { SourceChange } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { sourceKey } from "./mount_sources.ts";

/** A change of a mount's source, or of the copy that other nodes get instead. */
export interface SourceEdit extends Pick<SourceChange, "service" | "mount" | "path" | "copy"> {
  /** Whether the copy is dropped, so that the service must run on the node that has the source. */
  pins?: boolean;
}

/**
 * Applies a service's mount source changes to one of its requests. Returns the same object if no mount is
 * affected.
 */
export function withSources(request: VmSpawnRequest, changes: readonly SourceEdit[]): VmSpawnRequest {
  const due = changes.filter((change) => request.mounts.some((mount) => isChangedBy(mount, change)));
  if (due.length === 0) return request;
  const isPinned = ({ target }: { target: string }) =>
    due.some(({ mount, pins }) => pins && mount!.target === target);
  return {
    ...request,
    mounts: request.mounts.map((mount) => withSource(mount, due)),
    files: request.files.filter((file) => !isPinned(file))
      .map((file) => due.find(({ copy }) => copy?.target === file.target)?.copy ?? file),
  };
}

/** Applies a service's mount source changes to one of its mounts. */
export function withSource(mount: Mount, changes: readonly SourceEdit[]): Mount {
  const { path, pins } = changes.find((change) => isChangedBy(mount, change)) ?? {};
  if (path === undefined) return mount;
  if (mount.type !== "bind") return { ...mount, subpath: path };
  return { ...mount, source: path, ...pins && mount.home !== "" && { pinned: true } };
}

/**
 * Whether a requested change of a mount's source applies to `mount`. The target, the old source and the
 * read-only flag must all match. Without the last condition, a writable mount of an earlier revision could
 * get a source that root has allowed only for reading.
 */
function isChangedBy(mount: Mount, { mount: old }: SourceEdit): boolean {
  return mount.target === old!.target && mount.readOnly === old!.readOnly &&
    sourceKey(mount) === sourceKey(old!);
}
