import { isWithin } from "../lib/paths.ts";
import { JsonFile } from "../lib/json_file.ts";
import { type HostMount, managedMounts, mountsAt, readMountTable } from "./mount_table.ts";

/**
 * Maps host paths to the mount point of the file system that has their files. An entry also applies to the
 * paths below its own, unless these have an entry too.
 */
type MountPoints = Record<string, string>;

/**
 * Remembers on which file systems the host paths of workloads are. This detects an unmounted disk even while
 * no workload is running. A workload would otherwise start on the directory beneath the mount point, which is
 * empty or has old files.
 */
export class SourceDisks {
  readonly #file: JsonFile<MountPoints>;

  constructor(dataDir: string) {
    const decode = (stored: MountPoints) => Object.fromEntries(Object.entries(stored));
    this.#file = new JsonFile(`${dataDir}/source-disks.json`, { onDamage: "throw", decode });
  }

  /**
   * Durably stores that each path belongs on its current file system, even if its former one is not mounted.
   * Only root may decide that. The paths must contain no symbolic links.
   */
  record(paths: readonly string[], table: HostMount[] = readMountTable()): Promise<void> {
    return this.#update((mountPoints) => {
      for (const path of paths) mountPoints[path] = mountPointOf(path, table);
    });
  }

  /**
   * Durably stores the current file system of paths that a workload mounts. Never replaces a file system that
   * is not mounted.
   */
  async observe(paths: readonly string[], table: HostMount[] = readMountTable()): Promise<void> {
    for (const path of paths) {
      const mountPoint = mountPointOf(await Deno.realPath(path).catch(() => path), table); // a missing path has no link
      if (mountPoint === "/") continue;
      await this.#update((mountPoints) => {
        const key = keyOf(path, mountPoints);
        const known = mountPoints[key] ?? "/";
        if (known === mountPoint || !isMounted(known, table)) return;
        // Prefer one entry for the whole file system, so that the file does not grow with each new path.
        const widest = isWithin(path, mountPoint) ? mountPoint : path;
        mountPoints[isWithin(key, widest) ? key : widest] = mountPoint;
      });
    }
  }

  /** Returns the mount point of a path's file system if nothing is mounted there now, and otherwise undefined. */
  async unmountedAt(path: string, table?: HostMount[]): Promise<string | undefined> {
    const mountPoints = await this.#read();
    const mountPoint = mountPoints[keyOf(path, mountPoints)] ?? "/";
    if (mountPoint === "/") return undefined;
    table ??= readMountTable();
    return isMounted(mountPoint, table) || isManaged(path, table) ? undefined : mountPoint;
  }

  /**
   * Stops waiting for the unmounted file systems of `path` and of all paths below it. Returns their mount
   * points.
   */
  async forget(path: string, table: HostMount[] = readMountTable()): Promise<string[]> {
    const forgotten = new Set<string>();
    await this.#update((mountPoints) => {
      for (const each of [path, ...Object.keys(mountPoints).filter((key) => isWithin(key, path))]) {
        const mountPoint = mountPoints[keyOf(each, mountPoints)] ?? "/";
        if (isMounted(mountPoint, table)) continue;
        forgotten.add(mountPoint);
        mountPoints[each] = mountPointOf(each, table);
      }
    });
    return [...forgotten];
  }

  /** Applies `change`, and stores the result if it differs. Takes the lock only in that case. */
  async #update(change: (mountPoints: MountPoints) => void): Promise<void> {
    const changed = async () => {
      const mountPoints = await this.#read();
      const before = JSON.stringify(mountPoints);
      change(mountPoints);
      return JSON.stringify(mountPoints) === before ? undefined : mountPoints;
    };
    if (await changed() === undefined) return;
    using lock = await Deno.open(`${this.#file.path}.lock`, { create: true, write: true, mode: 0o600 });
    await lock.lock(true);
    const mountPoints = await changed();
    if (mountPoints !== undefined) await this.#file.write(mountPoints);
  }

  async #read(): Promise<MountPoints> {
    return await this.#file.read() ?? {};
  }
}

/** Returns the key of the entry that applies to a path, or "/" if there is none. */
function keyOf(path: string, mountPoints: MountPoints): string {
  return Object.keys(mountPoints).filter((key) => isWithin(path, key))
    .reduce((a, b) => b.length > a.length ? b : a, "/");
}

/** Returns the mount point of a path's file system, or "/" in a managed directory, which the agent mounts itself. */
function mountPointOf(path: string, table: HostMount[]): string {
  return isManaged(path, table) ? "/" : mountsAt(path, table)[0]?.path ?? "/";
}

function isManaged(path: string, table: HostMount[]): boolean {
  return managedMounts(table).some((managed) => isWithin(path, managed.path));
}

function isMounted(mountPoint: string, table: readonly HostMount[]): boolean {
  return mountPoint === "/" || table.some(({ path }) => path === mountPoint);
}
