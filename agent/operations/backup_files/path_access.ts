/** Decides which paths of a managed directory's backups a client may read. See docs/trust.md. */

import { posix } from "node:path";
import type { ServiceMount } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { isWithin } from "../../../runtime/lib/paths.ts";
import { ownerByName } from "../../../runtime/volumes/names.ts";
import type { Principal } from "../../rpc/principal.ts";
import { checkMountRole } from "../../apps/validation/token_mounts.ts";
import { nearest } from "../../spec/directory_volumes.ts";
import { checkVolumeRole } from "../../storage/volumes/managed_directory_access.ts";
import type { StoredDirectories } from "../../apps/store/directories.ts";

/**
 * Throws `denied` if a client that is not an administrator tries to read files from the backup of a managed
 * directory, unless the client could also reach these files through a service that mounts them.
 * `isRecursive` says whether the client gets everything below the path too.
 */
export function checkPath(
  { volume, path, isRecursive }: { volume: string; path: string; isRecursive: boolean },
  { apps: store, client }: {
    apps: { directories: Pick<StoredDirectories, "get" | "all"> };
    client?: Principal;
  },
): void {
  const folders = store.directories.get(ownerByName(volume));
  const hides = ({ mount, hiddenPaths }: ServiceMount): boolean =>
    hiddenPaths.map((each) => posix.join("/", mount!.subpath, each))
      .some((hidden) => isWithin(path, hidden) || (isRecursive && isWithin(hidden, path)));
  const mounts = folders.rootMounts.filter((each) => each.mount!.source === volume && !hides(each))
    .map(({ mount }) => mount!);
  const mount = nearest(path, mounts.map((each) => ({ ...each, path: posix.resolve("/", each.subpath) })));
  if (mount === undefined) checkVolumeRole(volume, { verb: "read that path of", client });
  else checkMountRole({ mounts: [mount] }, { store, folders, client });
}
