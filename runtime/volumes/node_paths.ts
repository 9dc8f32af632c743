/** Which files and folders of the node a container can mount. Nothing here changes them. */

import { posix } from "node:path";
import { allowCommand, type AllowedPath, notAllowed, pathEntry } from "../allowlist.ts";
import type { BindMount } from "../container_options.ts";
import { reasonOf, RuntimeError } from "../lib/errors.ts";
import { ignoreMissing, isEmptyDirectory } from "../lib/files.ts";
import { isKernelPath, isPublicPath, isSystemPath, isWithin, MAX_MOUNTS, PUBLIC_PATHS } from "./names.ts";
import { honorsSetuidOrDevices, isFailingMount, mountedCovers, mountsAt, needsCover } from "./mount_table.ts";
import { awayError } from "./foreign_covers.ts";

/** Number of symbolic links in a path after which the kernel reports a loop. */
const LINKS_OF_LOOP = 40;
/** Links that the operating system makes, such as /lib, /var/run and /etc/localtime. */
const SYSTEM_LINK = /^\/([^/]+|var\/[^/]+|(etc|usr|proc|sys|dev)\/.+)$/;

/** Types of file systems that have no ID-mapped mounts. */
const UNMAPPABLE = /^(nfs4?|cifs|smb3|9p|fuse(blk)?(\..+)?|ramfs)$/;

type Source = Pick<BindMount, "source" | "isReadOnly" | "createsSource">;

/** Why no filter of system calls can keep a container from creating setuid files. */
export type FilterObstacle = "SYS_ADMIN" | "its seccomp profile" | "its runtime";

/** The properties of a container that decide whether it can use a path of the node. */
export interface Containment {
  obstacle?: FilterObstacle;
  hasUserNamespace?: boolean;
  isVm?: boolean;
}

/**
 * Returns bind mounts with sources that have no symbolic links, if all could be mounted now. Leaves out public files that this node
 * lacks. Throws `precondition`, with one command for all that is not allowed. The paths can change until `FolderMounts` opens them.
 */
export async function resolveSources<M extends Source>(
  mounts: readonly M[],
  allowed: readonly AllowedPath[],
): Promise<M[]> {
  const { found, refused } = await locate(mounts, allowed);
  if (refused.length > 0) {
    throw mountRefusal(refused[0].mount.source, notAllowed(...new Set(refused.map(pathEntry))));
  }
  const absent = found.find(({ isAbsent }) => isAbsent);
  if (absent !== undefined) throw mountRefusal(absent.mount.source, "it does not exist on the node");
  return found.map(({ mount, path }) => ({ ...mount, source: path }));
}

/** Returns the entries that the allowlist lacks for these mounts. */
export async function missingEntries(
  mounts: readonly Source[],
  allowed: readonly AllowedPath[],
): Promise<string[]> {
  return [...new Set((await locate(mounts, allowed)).refused.map(pathEntry))];
}

/** Returns the real path of each mount and the access that it needs, and those of them that are not allowed. */
async function locate<M extends Source>(mounts: readonly M[], allowed: readonly AllowedPath[]) {
  const found = [];
  for (const mount of mounts) {
    const { path, isMissing } = await follow(mount.source, allowed);
    if (isMissing && isPublicPath(mount.source)) continue;
    const isCreated = isMissing && mount.createsSource && !isKernelPath(path);
    const access = mount.isReadOnly && !isCreated ? "ro" as const : "rw" as const;
    found.push({ mount, path, access, isAbsent: isMissing && !isCreated });
  }
  const refused = found.filter((each) => allowedFolder(each, allowed) === undefined);
  return { found, refused };
}

/** Throws `precondition` if a container with this containment cannot use one of these results of {@linkcode resolveSources}. */
export async function checkContainment(
  mounts: readonly Source[],
  { allowed, obstacle, hasUserNamespace, isVm }: Containment & { allowed: readonly AllowedPath[] },
): Promise<void> {
  if (obstacle !== undefined) checkSetuid(mounts, { allowed, obstacle });
  if (hasUserNamespace) checkOwners(mounts);
  for (const { source } of isVm ? mounts : []) {
    const info = await Deno.lstat(source).catch(ignoreMissing);
    if (info === undefined || info.isFile || info.isDirectory) continue;
    throw mountRefusal(source, "a microVM cannot use a socket, pipe or device of its node; use a container");
  }
}

/** Returns those of these paths that can be mounted, and are more than an empty folder. */
export async function findSources(
  paths: readonly string[],
  allowed: readonly AllowedPath[],
): Promise<string[]> {
  const found = [];
  for (const path of paths.slice(0, MAX_MOUNTS)) {
    const [mount] = await resolveSources([{ source: path, isReadOnly: true }], allowed).catch(() => []); // admission reports why
    if (mount !== undefined && !await isEmptyDirectory(mount.source)) found.push(path);
  }
  return found;
}

/**
 * Returns the outermost allowed path that gives an access to a normalized path, by its text alone. That is safe only if no symbolic
 * link is followed in either: a workload can replace any directory below an allowed folder, even another allowed one.
 */
export function allowedFolder(
  { path, access }: AllowedPath,
  allowed: readonly AllowedPath[],
): string | undefined {
  const rank = (each: AllowedPath["access"]) => ["ro", "rw", "suid"].indexOf(each);
  const open = PUBLIC_PATHS.map((path): AllowedPath => ({ path, access: "ro" }));
  const around = [...allowed, ...open].filter((each) =>
    rank(each.access) >= rank(access) && isWithin(path, each.path)
  );
  return around.every(({ isForeign }) => isForeign) ? undefined : around.map((each) => each.path).sort()[0];
}

/** Reports whether a container could write setuid files through a mount, and the node has not accepted that. */
export function needsSetuidGuard(
  { source: path, isReadOnly }: Source,
  { allowed, obstacle }: { allowed: readonly AllowedPath[]; obstacle: FilterObstacle | undefined },
): boolean {
  // Not every runtime locks the options of a mount.
  return (!isReadOnly || obstacle === "SYS_ADMIN") &&
    allowedFolder({ path, access: "suid" }, allowed) === undefined;
}

/** Throws {@linkcode setuidRefusal} if a container with these resolved mounts would be refused at its start. */
function checkSetuid(
  mounts: readonly Source[],
  options: { allowed: readonly AllowedPath[]; obstacle: FilterObstacle },
): void {
  const paths = mounts.filter((mount) =>
    needsSetuidGuard(mount, options) && honorsSetuid(mount, options.allowed)
  )
    .map(({ source }) => source);
  if (paths.length > 0) throw setuidRefusal(paths, options.obstacle);
}

/** Reports whether setuid bits or devices have an effect in a resolved mount's source, or in the allowed folder around it. */
export function honorsSetuid({ source: path, isReadOnly }: Source, allowed: readonly AllowedPath[]): boolean {
  const folder = allowedFolder({ path, access: isReadOnly ? "ro" : "rw" }, allowed) ?? path;
  return [mountsAt(folder)[0], ...mountsAt(path)].some(honorsSetuidOrDevices);
}

/** Reports whether a container creates files through a mount, which must not get the host ids of its user namespace. */
export function needsOwners({ source, isReadOnly }: Source): boolean {
  // /run is a tmpfs, which cannot translate owners before Linux 6.3.
  return !isReadOnly && !isSystemPath(source) && !["/run", "/dev/shm"].some((each) => isWithin(source, each));
}

/** Throws `precondition` if a container with a user namespace would write to a file system that cannot translate owners. */
function checkOwners(mounts: readonly Source[]): void {
  for (const { source } of mounts.filter(needsOwners)) {
    const other = mountsAt(source).find((mount) => UNMAPPABLE.test(mount.type) && !isFailingMount(mount));
    if (other === undefined) continue;
    const remedy = "make it readonly, or use --userns host (in Compose, userns_mode: host)";
    throw mountRefusal(
      source,
      `${other.type} cannot translate the owners of files for a user namespace; ${remedy}`,
    );
  }
}

/** Returns the error for paths in which a container could leave setuid files that work on the node. */
export function setuidRefusal(paths: readonly string[], obstacle: FilterObstacle): RuntimeError {
  const command = allowCommand(...paths.map((path) => pathEntry({ path, access: "suid" })));
  return mountRefusal(
    paths[0],
    `with ${obstacle} the workload could leave setuid files there; ${
      obstacle === "SYS_ADMIN" ? "" : "make it readonly, or "
    }` +
      `mount the allowed directory on the node with nosuid,nodev, or accept that there: ${command}`,
  );
}

/** Returns the error for a source that cannot be mounted. */
export function mountRefusal(source: string, reason: string, cause?: unknown): RuntimeError {
  return new RuntimeError("precondition", `Cannot mount "${source.slice(0, 256)}": ${reason}`, { cause });
}

/** Returns paths without their symbolic links, to compare them. What cannot be resolved stays as it is. */
export async function realPaths(paths: readonly string[]): Promise<string[]> {
  const found = [];
  for (const path of paths) {
    found.push((await follow(path, [], { isForComparison: true }).catch(() => ({ path }))).path);
  }
  return found;
}

/** Throws `unavailable` if one of these paths is at, in or around a covered folder whose files are away. */
export async function requireLiveFiles(paths: readonly string[]): Promise<void> {
  const away = mountedCovers().filter(({ live }) => live === undefined);
  const sources = away.length > 0 ? await realPaths(paths) : [];
  const cover = away.find((each) => sources.some((source) => needsCover(source, each)));
  if (cover !== undefined) throw awayError(cover);
}

/** Resolves the symbolic links in a path, whose end may be missing. Throws `precondition` for a link in an allowed folder. */
export async function follow(
  source: string,
  allowed: readonly AllowedPath[],
  { isForComparison = false } = {},
): Promise<{ path: string; isMissing: boolean }> {
  const pending = posix.resolve("/", source).split("/");
  let path = "/";
  let links = 0;
  while (pending.length > 0) {
    const next = posix.join(path, pending.shift()!);
    const info = await Deno.lstat(next).catch((error) => {
      if (error instanceof Deno.errors.NotFound || isForComparison) return undefined;
      const isFile = error instanceof Deno.errors.NotADirectory;
      throw mountRefusal(source, isFile ? `"${path}" is not a directory` : reasonOf(error), error);
    });
    if (info === undefined) return { path: posix.join(next, ...pending), isMissing: true };
    if (!info.isSymlink) {
      path = next;
      continue;
    }
    if (++links > LINKS_OF_LOOP || !allowed.every((each) => mayFollow(next, each))) {
      throw mountRefusal(source, `"${next}" is a symbolic link; allow and mount its target`);
    }
    const target = await Deno.readLink(next);
    if (target.startsWith("/")) path = "/";
    pending.unshift(...target.split("/"));
  }
  return { path, isMissing: false };
}

/**
 * Reports whether a link can be trusted although workloads may mount this path. Whoever can write to all of / or /etc controls the
 * node anyway.
 */
function mayFollow(link: string, { path, access }: AllowedPath): boolean {
  if (!isWithin(link, path) || (path === "/" && access === "ro")) return true;
  return SYSTEM_LINK.test(link) && (access === "ro" || posix.dirname(path) === "/");
}
