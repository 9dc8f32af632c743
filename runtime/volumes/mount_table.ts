import { isSystemPath, isWithin } from "./names.ts";

/** A line of /proc/self/mountinfo; see proc_pid_mountinfo(5). */
export interface HostMount {
  id: string;
  parentId: string;
  /** Device of the file system, `MAJOR:MINOR`, and the directory in it that is mounted. */
  device: string;
  root: string;
  /** The mount point. */
  path: string;
  /** Type of the file system. */
  type: string;
  /** What is mounted, such as a device. */
  source: string;
  /** The first is `ro` or `rw`. */
  options: string[];
  /** Those of the file system. */
  superOptions: string[];
  isUnbindable: boolean;
}

/** Returns the mounts of this process. */
export function readMountTable(): HostMount[] {
  return parseMountTable(Deno.readTextFileSync("/proc/self/mountinfo"));
}

/** Returns the mounts in the text of a process's `mountinfo`. */
export function parseMountTable(text: string): HostMount[] {
  const unescape = (path: string) =>
    path.replace(/\\(\d{3})/g, (_, octal) => String.fromCharCode(parseInt(octal, 8)));
  return text.split("\n").filter((line) => line !== "").map((line) => {
    const [[id, parentId, device, root, path, options, ...tags], [type, source, superOptions = ""]] = line
      .split(" - ").map((
        half,
      ) => half.split(" "));
    const paths = { root: unescape(root), path: unescape(path) };
    return {
      id,
      parentId,
      device,
      ...paths,
      type,
      source,
      options: options.split(","),
      superOptions: superOptions.split(","),
      isUnbindable: tags.includes("unbindable"),
    };
  });
}

/** Returns the mount that contains a path, followed by those below the path. Goes by the text of the paths alone. */
export function mountsAt(path: string, all: readonly HostMount[] = readMountTable()): HostMount[] {
  const table = all.toSorted((a, b) => a.path.length - b.path.length);
  const above = table.filter((mount) => isWithin(path, mount.path));
  return [...above.slice(-1), ...table.filter((mount) => mount.path !== path && isWithin(mount.path, path))];
}

/** Reports whether a mount is the one that lies beneath a covered folder; see runtime/covers/layers.ts. Any user can choose that type. */
export function isFailingMount({ type, superOptions }: HostMount): boolean {
  return type.startsWith("fuse.cover_") && superOptions.includes("user_id=0");
}

/** Reports whether the path of a mount leads elsewhere, because something was mounted on it or on a folder around it. */
export function isHidden(mount: HostMount, table: readonly HostMount[]): boolean {
  const below = new Set([mount]);
  for (const { parentId } of below) below.add(table.find(({ id }) => id === parentId) ?? mount);
  const chain = [...below];
  // A mount on "/" does not change the root of a process.
  return table.some((other) => {
    const at = chain.findIndex(({ id }) => id === other.parentId);
    return at >= 0 && !below.has(other) && other.path !== "/" &&
      isWithin(chain[Math.max(at - 1, 0)].path, other.path);
  });
}

/** Returns a mount, followed by all mounts below it. */
export function mountTree(table: readonly HostMount[], rootId: string): HostMount[] {
  const tree = table.filter(({ id }) => id === rootId);
  for (const parent of tree) tree.push(...table.filter(({ parentId }) => parentId === parent.id));
  return tree;
}

/** Returns the id of the mount that contains an open file. */
export function mountId(fd: number): string {
  return /^mnt_id:\s*(\d+)$/m.exec(Deno.readTextFileSync(`/proc/self/fdinfo/${fd}`))![1];
}

/** Reports whether setuid bits or device files have an effect on a mount. One that is unknown counts as such. */
export function honorsSetuidOrDevices(mount: HostMount | undefined): boolean {
  return !mount?.options.includes("nosuid") || !mount.options.includes("nodev");
}

/** A covered folder. */
export interface MountedCover {
  path: string;
  application: string;
  /** The mount on which every access fails. */
  failing: HostMount;
  /** The mount of the live files; absent while they are away. */
  live?: HostMount;
}

/** Returns the covered folders in a mount table, except those that a later mount hides. Touches none of them. */
export function mountedCovers(table = readMountTable()): MountedCover[] {
  return table.filter(isFailingMount).map((failing) => ({
    path: failing.path,
    application: failing.source.replace("hypercore:", ""),
    failing,
    live: table.find((each) => each.parentId === failing.id && mayBeLive(each)),
  })).filter(({ failing, live = failing }) => !isHidden(live, table));
}

/** Tells a live mount from a disk that was mounted on a failing mount. A volume's files are never the root of their file system. */
export function mayBeLive(mount: HostMount): boolean {
  return mount.root !== "/" && !honorsSetuidOrDevices(mount);
}

/** Reports whether a bind mount of the real path `source` needs the files of a cover. One of all of `/` only watches the machine. */
export function needsCover(source: string, { path }: Pick<MountedCover, "path">): boolean {
  return !isSystemPath(source) && (isWithin(source, path) || isWithin(path, source));
}
