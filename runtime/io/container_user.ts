import type { Mount } from "../../proto/gen/containerd/types/types_pb.ts";
import type { ContainerdClient } from "../containerd/client.ts";
import { RuntimeError } from "../lib/errors.ts";
import type { LayerAccess } from "../oci/layered_fs.ts";
import { needsUserFiles, readUserFiles } from "../oci/rootfs.ts";
import { resolveUser } from "../oci/user.ts";
import type { ContainerUser } from "./process_spec.ts";

/**
 * Resolves `user[:group]` to numeric ids with the container's current /etc/passwd and /etc/group. Throws RuntimeError: `invalid`
 * for an unknown name, `not-found` if the container does not exist.
 */
export async function resolveContainerUser(
  client: ContainerdClient,
  containerId: string,
  options: {
    user: string;
    layerFiles: LayerAccess;
    /** Returns the mounts of the container's root file system, if they can differ from those of its snapshot. */
    rootOf?: (snapshot: Mount[]) => Mount[];
    signal?: AbortSignal;
  },
): Promise<ContainerUser> {
  const { user, layerFiles, rootOf, signal } = options;
  const { container } = await client.containers.get({ id: containerId }, { signal });
  if (!container) {
    throw new RuntimeError("not-found", `Cannot find user "${user}": no container "${containerId}"`);
  }
  const { mounts } = await client.snapshots.mounts({
    snapshotter: container.snapshotter,
    key: container.snapshotKey,
  }, { signal });
  const files = await readUserFiles(rootOf?.(mounts) ?? mounts, {
    isNeeded: needsUserFiles(user),
    layerFiles,
  });
  const { uid, gid, additionalGids } = resolveUser(user, files);
  return { uid, gid, groups: additionalGids };
}
