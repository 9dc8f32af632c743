import { readIfExists, writeAtomically } from "../lib/files.ts";
import { type HostMount, mountedCovers, mountsAt, readMountTable } from "./mount_table.ts";
import { isWithin } from "./names.ts";

/**
 * Remembers on which mounted file system root's deployments have found each host path. A service that is not running has no mount that
 * could tell whether its disk was unmounted, and would start on the directory beneath the mount point.
 */
export class SourceDisks {
  readonly #file: string;

  constructor(dataDir: string) {
    this.#file = `${dataDir}/source-disks.json`;
  }

  /** Stores the present mount points of paths without symbolic links, durably. */
  async record(paths: readonly string[], table: HostMount[] = readMountTable()): Promise<void> {
    if (paths.length === 0) return;
    using lock = await Deno.open(`${this.#file}.lock`, { create: true, write: true, mode: 0o600 });
    await lock.lock(true);
    const mountPoints = await this.#read();
    const before = JSON.stringify(mountPoints);
    const managed = mountedCovers(table);
    for (const path of paths) {
      const mountPoint = mountsAt(path, table)[0]?.path ?? "/";
      // The agent itself mounts and unmounts managed directories.
      if (mountPoint === "/" || managed.some((each) => isWithin(path, each.path))) delete mountPoints[path];
      else mountPoints[path] = mountPoint;
    }
    const text = JSON.stringify(mountPoints);
    if (text !== before) await writeAtomically(this.#file, text);
  }

  /** Returns the stored mount point of a path if nothing is mounted there now; undefined otherwise. */
  async unmountedAt(path: string): Promise<string | undefined> {
    const mountPoint: string | undefined = (await this.#read())[path];
    if (mountPoint === undefined) return undefined;
    return readMountTable().some((mount) => mount.path === mountPoint) ? undefined : mountPoint;
  }

  /** Returns the mount points by path. */
  async #read(): Promise<Record<string, string>> {
    return JSON.parse(await readIfExists(this.#file) ?? "{}");
  }
}
