import { posix } from "node:path";
import type { ContainerMount } from "../../../runtime/engine.ts";
import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import { isMissing } from "../../../runtime/lib/files.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { isWithin } from "../../../runtime/lib/paths.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { VolumeStore } from "../../../runtime/volumes/mod.ts";
import { readWriteBlocks } from "../../../runtime/volumes/mount_table.ts";
import { isPublicPath, isSystemPath } from "../../../runtime/volumes/names.ts";
import type { SourceDisks } from "../../../runtime/volumes/source_disks.ts";

interface DiskOptions {
  sourceDisks: SourceDisks;
  nodeName: string;
  log: Log;
}

/**
 * Throws `unavailable` if the disk of a mount's source is not mounted, or if the source is missing and only
 * the user may create it. A disk may be mounted late, or a directory may be renamed briefly, and a database
 * must not start with empty or old data then.
 */
export async function requirePaths(
  mounts: readonly ContainerMount[],
  options: DiskOptions & { store: Pick<VolumeStore, "dataPath"> },
): Promise<void> {
  const { store } = options;
  for (const path of hostPathsOf(mounts)) await requireDisk(path, options);
  await observeDisks(mounts, options);
  requireWritable(mounts);
  for (const mount of mounts) {
    if (mount.type === "bind" && !mount.createsSource && !isPublicPath(mount.source)) {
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

/** Remembers on which disks the sources of these mounts are, so that later starts wait for them. Never throws. */
export async function observeDisks(
  mounts: readonly ContainerMount[],
  { sourceDisks, log }: Omit<DiskOptions, "nodeName">,
): Promise<void> {
  const paths = hostPathsOf(mounts);
  if (paths.length === 0) return;
  await sourceDisks.observe(paths).catch(
    onFailure(log).warn("cannot record on which disks the mounted paths are"),
  );
}

async function requireDisk(path: string, { sourceDisks, nodeName }: DiskOptions): Promise<void> {
  const mountPoint = await sourceDisks.unmountedAt(path);
  if (mountPoint === undefined) return;
  const shown = path.slice(0, 256);
  const reason = `its file system is not mounted at ${mountPoint.slice(0, 256)}; mount it, or ` +
    `if you have moved the files off it, run this as root on ${nodeName}: ` +
    commandLine`hypercore node forget-disk ${shown}`;
  throw cannot(`mount "${shown}"`, "unavailable", reason);
}

/** Throws `unavailable` if a writable mount's source has a write block, which the workload would keep. */
function requireWritable(mounts: readonly ContainerMount[]): void {
  const paths = hostPathsOf(mounts.filter(({ isReadOnly }) => !isReadOnly));
  const blocks = paths.length === 0 ? [] : readWriteBlocks();
  const blocked = paths.find((path) => blocks.some((block) => isWithin(path, block.path)));
  if (blocked === undefined) return;
  const reason = 'it is being converted to a managed directory; wait for "hypercore up" to end';
  throw cannot(`mount "${blocked.slice(0, 256)}"`, "unavailable", reason);
}

/** Returns the distinct sources of the bind mounts that may hold a workload's data. */
function hostPathsOf(mounts: readonly ContainerMount[]): string[] {
  const sources = mounts.flatMap((mount) => mount.type === "bind" ? posix.resolve("/", mount.source) : []);
  return [...new Set(sources)].filter((path) => !isSystemPath(path));
}

function absence(path: string): RuntimeError {
  const reason = "it does not exist on the node; put it back, or create it";
  return cannot(`mount "${path.slice(0, 256)}"`, "unavailable", reason);
}
