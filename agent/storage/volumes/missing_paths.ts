import type { ContainerMount } from "../../../runtime/engine.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { isEmptyDirectory } from "../../../runtime/lib/files.ts";
import type { VolumeStore } from "../../../runtime/volumes/mod.ts";
import { isPublicPath } from "../../../runtime/volumes/names.ts";
import type { SourceDisks } from "../../../runtime/volumes/source_disks.ts";

/**
 * Throws `unavailable` while a mount lacks a path that only its user may create. A disk may be mounted late, or a folder be set aside for
 * a moment, and a database must not start afresh then. The empty directory beneath an unmounted disk counts as missing too.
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
      // The absence of all data has an error of its own.
      if (await isMissing(`${root}/${mount.subpath}`) && !await isMissing(root)) {
        throw absence(`./${mount.subpath}`);
      }
    }
  }
}

/** A directory with files is accepted, because the owner may have moved them off the disk. */
async function requireDisk(path: string, disks: SourceDisks): Promise<void> {
  const mountPoint = await disks.unmountedAt(path);
  if (mountPoint === undefined || !await isEmptyDirectory(path)) return;
  throw new RuntimeError(
    "unavailable",
    `Cannot mount "${path.slice(0, 256)}": its file system is not mounted at ${mountPoint.slice(0, 256)}; ` +
      'mount it, or run "hypercore up" to use the empty directory',
  );
}

/** Whoever mounts the path reports other errors, and refuses symbolic links. */
function isMissing(path: string): Promise<boolean> {
  return Deno.lstat(path).then(() => false, (error) => error instanceof Deno.errors.NotFound);
}

function absence(path: string): RuntimeError {
  return new RuntimeError(
    "unavailable",
    `Cannot mount "${path.slice(0, 256)}": it does not exist on the node; put it back, or create it`,
  );
}
