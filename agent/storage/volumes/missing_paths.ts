import type { ContainerMount } from "../../../runtime/engine.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import type { VolumeStore } from "../../../runtime/volumes/mod.ts";
import { isPublicPath } from "../../../runtime/volumes/names.ts";

/**
 * Throws `unavailable` while a mount lacks a path that only its user may create. A disk may be mounted late, or a folder be set aside for
 * a moment, and a database must not start afresh then.
 */
export async function requirePaths(
  mounts: readonly ContainerMount[],
  store: Pick<VolumeStore, "dataPath">,
): Promise<void> {
  for (const mount of mounts) {
    if (mount.type === "bind" && !mount.createsSource && !isPublicPath(mount.source)) {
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
