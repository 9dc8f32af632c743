import { readIfExists, writeAtomically } from "../lib/files.ts";
import { type HostMount, managedMounts, mountsAt, readMountTable } from "./mount_table.ts";
import { isWithin } from "./names.ts";

/**
 * Remembers the mount point of the file system on which each host path was when root deployed it. This
 * detects an unmounted disk even while the service is not running. The service would otherwise start on the
 * directory beneath the mount point.
 */
export class SourceDisks {
  readonly #file: string;

  constructor(dataDir: string) {
    this.#file = `${dataDir}/source-disks.json`;
  }

  /** Durably stores the current mount point of each path. The paths must contain no symbolic links. */
  async record(paths: readonly string[], table: HostMount[] = readMountTable()): Promise<void> {
    if (paths.length === 0) return;
    using lock = await Deno.open(`${this.#file}.lock`, { create: true, write: true, mode: 0o600 });
    await lock.lock(true);
    const mountPoints = await this.#read();
    const before = JSON.stringify(mountPoints);
    const managed = managedMounts(table);
    for (const path of paths) {
      const mountPoint = mountsAt(path, table)[0]?.path ?? "/";
      // Record the mount point of each path's disk, to detect later that the disk is not mounted. Skip paths
      // on the root file system, which is always mounted, and paths in managed directories, which the agent
      // itself mounts and unmounts.
      if (mountPoint === "/" || managed.some((each) => isWithin(path, each.path))) delete mountPoints[path];
      else mountPoints[path] = mountPoint;
    }
    const text = JSON.stringify(mountPoints);
    if (text !== before) await writeAtomically(this.#file, text);
  }

  /**
   * Detects that the disk of a host path is not mounted. Returns the mount point that was recorded for the
   * path if nothing is mounted there now, and otherwise undefined.
   */
  async unmountedAt(path: string): Promise<string | undefined> {
    const mountPoint: string | undefined = (await this.#read())[path];
    if (mountPoint === undefined) return undefined;
    return readMountTable().some((mount) => mount.path === mountPoint) ? undefined : mountPoint;
  }

  /** Reads the file that maps each host path to the mount point of the file system on which the path was. */
  async #read(): Promise<Record<string, string>> {
    return JSON.parse(await readIfExists(this.#file) ?? "{}");
  }
}
