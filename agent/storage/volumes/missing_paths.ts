import type { ContainerMount } from "../../../runtime/engine.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { isEmptyDirectory } from "../../../runtime/lib/files.ts";
import type { VolumeStore } from "../../../runtime/volumes/mod.ts";
import { isPublicPath } from "../../../runtime/volumes/names.ts";
import type { SourceDisks } from "../../../runtime/volumes/source_disks.ts";

/**
 * Throws `unavailable` if a mount's source is missing and only the user may create it. A disk may be mounted
 * late, or a directory may be renamed briefly, and a database must not start with empty data then. The empty
 * mount point of an unmounted disk counts as missing too.
 */
export async function requirePaths(
  mounts: readonly ContainerMount[],
  { store, sourceDisks }: { store: Pick<VolumeStore, "dataPath">; sourceDisks: SourceDisks },
): Promise<void> {
  for (const mount of mounts) {
    if (mount.type === "bind" && !mount.createsSource && !isPublicPath(mount.source)) {
      await requireDisk(mount.source, sourceDisks);
      if (await isMissing(mount.source)) throw absence(mount.source);
    } else if (mount.type === "volume" && mount.awaitsSubpath && mount.subpath) {
      const root = store.dataPath(mount.name);
      // Report the missing subdirectory only if the volume exists. A missing volume is reported elsewhere,
      // with a different error.
      if (await isMissing(`${root}/${mount.subpath}`) && !await isMissing(root)) {
        throw absence(`./${mount.subpath}`);
      }
    }
  }
}

/**
 * Throws `unavailable` if a path is an empty directory on a disk that is not mounted. A directory with files
 * is accepted, because the owner may have moved them off the disk.
 */
async function requireDisk(path: string, disks: SourceDisks): Promise<void> {
  const mountPoint = await disks.unmountedAt(path);
  if (mountPoint === undefined || !await isEmptyDirectory(path)) return;
  throw new RuntimeError(
    "unavailable",
    `Cannot mount "${path.slice(0, 256)}": its file system is not mounted at ${mountPoint.slice(0, 256)}; ` +
      'mount it, or run "hypercore up" to use the empty directory',
  );
}

/**
 * Returns whether a path does not exist. Other errors and symbolic links are left to the code that mounts the
 * path.
 */
function isMissing(path: string): Promise<boolean> {
  return Deno.lstat(path).then(() => false, (error) => error instanceof Deno.errors.NotFound);
}

function absence(path: string): RuntimeError {
  return new RuntimeError(
    "unavailable",
    `Cannot mount "${path.slice(0, 256)}": it does not exist on the node; put it back, or create it`,
  );
}
