import { dirname } from "node:path";
import type { SnapshotMount } from "../oci/rootfs.ts";

/** Matches the options of an overlay mount whose values are directories, separated by colons. */
const DIRECTORIES = /^(lowerdir|upperdir|workdir)=(.+)$/;

/** An ID-mapped bind mount of the directory `source` at `target`. */
export interface IdMappedMount {
  source: string;
  target: string;
  isReadOnly: boolean;
  /** Whether to include the mounts below the directory. */
  isRecursive?: boolean;
  /** Mount propagation; `rprivate` by default. */
  propagation?: Propagation;
  /**
   * Whether to mount the directory even if its file system cannot translate owners. The files then appear to
   * belong to `nobody`.
   */
  isMappingOptional?: boolean;
}

/**
 * Mount propagation: whether mounts and unmounts below a mount also appear in its bind mounts. See
 * mount_namespaces(7).
 */
export type Propagation = "rprivate" | "rslave" | "rshared";

/** Returns the propagation type that a mount's options specify, or `rprivate`. */
export function propagationOf(options: readonly string[] = []): Propagation {
  return options.find((each) => each === "rslave" || each === "rshared") ?? "rprivate";
}

/**
 * Plans ID-mapped bind mounts of a snapshot's layers, with mount points in `dir`. Returns these bind mounts,
 * and a copy of the snapshot's mount that uses them instead of the original directories.
 *
 * All layers of the image share one bind mount of their common parent directory, which may also contain
 * layers of other containers. This bind mount is read-only, so that a recursive removal of `dir` cannot
 * delete any layers.
 */
export function planLayerMounts<M extends SnapshotMount>(
  mount: M,
  dir: string,
): { layers: IdMappedMount[]; mount: M } {
  const writable = { target: `${dir}/writable`, isReadOnly: false };
  if (mount.type !== "overlay") {
    return {
      layers: [{ source: mount.source, ...writable }],
      mount: { ...mount, source: writable.target },
    };
  }
  const directories = new Map<string, string[]>(mount.options.flatMap((option) => {
    const [, name, paths] = DIRECTORIES.exec(option) ?? [];
    return name === undefined ? [] : [[name, paths.split(":")]];
  }));
  const of = (...names: string[]) => commonDirectory(names.flatMap((name) => directories.get(name) ?? []));
  const image = { source: of("lowerdir"), target: `${dir}/image`, isReadOnly: true };
  const own = { source: of("upperdir", "workdir"), ...writable };
  const options = mount.options.map((option) => {
    const [name] = option.split("=", 1);
    const { source, target } = name === "lowerdir" ? image : own;
    const moved = directories.get(name)?.map((path) => target + path.slice(source.length));
    return moved === undefined ? option : `${name}=${moved.join(":")}`;
  });
  return { layers: [image, own], mount: { ...mount, options } };
}

/**
 * Plans ID-mapped bind mounts of the directories that a container mounts, such as volumes, with mount points
 * in `dir`. Returns these bind mounts, and a copy of the container's mounts that uses them as sources.
 *
 * The affected mounts are recognized by the option `rbind`, and can also be single files.
 */
export function planDirectoryMounts<M extends { source: string; options?: readonly string[] }>(
  mounts: readonly M[],
  dir: string,
): { directories: IdMappedMount[]; mounts: M[] } {
  const directories: IdMappedMount[] = [];
  const moved = mounts.map((mount) => {
    if (!mount.options?.includes("rbind")) return mount;
    const target = `${dir}/mount-${directories.length}`;
    directories.push({
      source: mount.source,
      target,
      isReadOnly: mount.options.includes("ro"),
      isRecursive: true,
      propagation: propagationOf(mount.options),
    });
    return { ...mount, source: target };
  });
  return { directories, mounts: moved };
}

/** Returns the longest common prefix of the paths, in whole path components. */
function commonDirectory(paths: readonly string[]): string {
  let common = paths[0];
  while (!paths.every((path) => `${path}/`.startsWith(`${common}/`))) common = dirname(common);
  return common;
}
