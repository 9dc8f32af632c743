import { isWithin } from "./names.ts";

/** A line of /proc/self/mountinfo; see proc_pid_mountinfo(5). */
export interface HostMount {
  id: string;
  parentId: string;
  /** The mount point. */
  path: string;
  /** Type of the file system. */
  type: string;
  options: string[];
}

/** Returns the mounts of this process. */
export function readMountTable(): HostMount[] {
  return Deno.readTextFileSync("/proc/self/mountinfo").trimEnd().split("\n").map((line) => {
    const [id, parentId, , , escaped, options] = line.split(" ");
    const path = escaped.replace(/\\(\d{3})/g, (_, octal) => String.fromCharCode(parseInt(octal, 8)));
    return { id, parentId, path, type: line.split(" - ")[1].split(" ")[0], options: options.split(",") };
  });
}

/** Returns the mount that contains a path, followed by those below the path. Goes by the text of the paths alone. */
export function mountsAt(path: string): HostMount[] {
  const table = readMountTable().sort((a, b) => a.path.length - b.path.length);
  const above = table.filter((mount) => isWithin(path, mount.path));
  return [...above.slice(-1), ...table.filter((mount) => mount.path !== path && isWithin(mount.path, path))];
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
