/** Decides which host files and directories a container can mount. Nothing in this file modifies them. */

import { posix } from "node:path";
import { allowCommand, type AllowedPath, notAllowed, pathEntry } from "../access/allowlist.ts";
import type { BindMount } from "../contract/container_options.ts";
import { cannot, reasonOf, type RuntimeError } from "../lib/errors.ts";
import { ignoreMissing, isEmptyDirectory } from "../lib/files.ts";
import { isWithin } from "../lib/paths.ts";
import { isKernelPath, isPublicPath, isSystemPath, MAX_MOUNTS, PUBLIC_PATHS } from "./names.ts";
import {
  honorsSetuidOrDevices,
  isFailingMount,
  managedMounts,
  mountsAt,
  needsManagedMount,
} from "./mount_table.ts";
import { filesUnavailableError } from "./foreign_managed_mounts.ts";

/** Number of symbolic links in a path after which the kernel reports a loop. */
const LINKS_OF_LOOP = 40;
/** Matches symbolic links that the operating system creates, such as /lib, /var/run and /etc/localtime. */
const SYSTEM_LINK = /^\/([^/]+|var\/[^/]+|(etc|usr|proc|sys|dev)\/.+)$/;

/** Matches the types of file systems that do not support ID-mapped mounts. */
const UNMAPPABLE = /^(nfs4?|cifs|smb3|9p|fuse(blk)?(\..+)?|ramfs)$/;

type Source = Pick<BindMount, "source" | "isReadOnly" | "createsSource">;

/** The reason why a seccomp filter cannot prevent a container from creating setuid files. */
export type FilterBlocker = "SYS_ADMIN" | "its seccomp profile" | "its runtime";

/** The properties of a container that decide whether it can use a host path. */
export interface Containment {
  obstacle?: FilterBlocker;
  hasUserNamespace?: boolean;
  isVm?: boolean;
}

/**
 * Returns the bind mounts with the symbolic links in their sources resolved, provided that all of them could
 * be mounted now. Omits a mount of a file that all containers may read, such as /etc/localtime, if this node
 * lacks the file.
 *
 * Throws `precondition` if paths are not allowed; the error has a single command that allows them all. The
 * paths can still change until they are opened at the container's start.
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

/** Returns the entries that must be added to the node's allowlist of host paths to permit these mounts. */
export async function missingEntries(
  mounts: readonly Source[],
  allowed: readonly AllowedPath[],
): Promise<string[]> {
  return [...new Set((await locate(mounts, allowed)).refused.map(pathEntry))];
}

/**
 * Resolves the source of each mount, and determines the access that it needs. `refused` lists the mounts that
 * the allowlist does not permit.
 */
async function locate<M extends Source>(mounts: readonly M[], allowed: readonly AllowedPath[]) {
  const found = [];
  for (const mount of mounts) {
    const { path, isMissing } = await follow(mount.source, allowed);
    if (isMissing && isPublicPath(mount.source)) continue;
    const isCreated = isMissing && mount.createsSource && !isKernelPath(path);
    const access = mount.isReadOnly && !isCreated ? "ro" as const : "rw" as const;
    found.push({ mount, path, access, isAbsent: isMissing && !isCreated });
  }
  const refused = found.filter((each) => allowedDirectory(each, allowed) === undefined);
  return { found, refused };
}

/**
 * Throws `precondition` if a container with these properties cannot use one of the mounts, which must be
 * results of {@linkcode resolveSources}.
 */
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

/** Returns those of the given host paths that can be mounted and are not empty directories. */
export async function findSources(
  paths: readonly string[],
  allowed: readonly AllowedPath[],
): Promise<string[]> {
  const found = [];
  for (const path of paths.slice(0, MAX_MOUNTS)) {
    const [mount] = await resolveSources([{ source: path, isReadOnly: true }], allowed).catch(() => []); // skip a path that cannot be mounted; the reason is reported later, when the workload is started
    if (mount !== undefined && !await isEmptyDirectory(mount.source)) found.push(path);
  }
  return found;
}

/**
 * Returns the outermost allowlist path that grants the requested access to a normalized path. Compares the
 * paths as text only. This is safe only if no symbolic link is followed in either path, because a workload
 * can replace any directory below an allowed directory, even one that is itself allowed.
 */
export function allowedDirectory(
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

/**
 * Returns whether a container must be kept from creating setuid files through a mount. That is the case if
 * the mount is writable and its path is not on the allowlist with `:suid`.
 */
export function needsSetuidGuard(
  { source: path, isReadOnly }: Source,
  { allowed, obstacle }: { allowed: readonly AllowedPath[]; obstacle: FilterBlocker | undefined },
): boolean {
  // Treat a read-only mount as writable if the container has the capability SYS_ADMIN, because some runtimes
  // would let the container remount it as writable.
  return (!isReadOnly || obstacle === "SYS_ADMIN") &&
    allowedDirectory({ path, access: "suid" }, allowed) === undefined;
}

/**
 * Throws the error of {@linkcode setuidRefusal} if a container could create effective setuid files on the
 * host through one of these mounts. `obstacle` says why a seccomp filter cannot prevent that.
 */
function checkSetuid(
  mounts: readonly Source[],
  options: { allowed: readonly AllowedPath[]; obstacle: FilterBlocker },
): void {
  const paths = mounts.filter((mount) =>
    needsSetuidGuard(mount, options) && honorsSetuid(mount, options.allowed)
  )
    .map(({ source }) => source);
  if (paths.length > 0) throw setuidRefusal(paths, options.obstacle);
}

/**
 * Returns whether setuid bits or device files take effect in a resolved mount's source, or in the allowed
 * directory that contains it.
 */
export function honorsSetuid({ source: path, isReadOnly }: Source, allowed: readonly AllowedPath[]): boolean {
  const directory = allowedDirectory({ path, access: isReadOnly ? "ro" : "rw" }, allowed) ?? path;
  return [mountsAt(directory)[0], ...mountsAt(path)].some(honorsSetuidOrDevices);
}

/**
 * Returns whether a bind mount must be ID-mapped. That is needed if the container can create files in it.
 * Without the mapping, those files would be owned by the host ids of the container's user namespace.
 */
export function needsOwners({ source, isReadOnly }: Source): boolean {
  // Paths in /run and /dev/shm are not ID-mapped, because they are on a tmpfs, which supports that only since
  // Linux 6.3.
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

/** Returns the error for host paths in which a container could create setuid files that work on the host. */
export function setuidRefusal(paths: readonly string[], blocker: FilterBlocker): RuntimeError {
  const command = allowCommand(...paths.map((path) => pathEntry({ path, access: "suid" })));
  return mountRefusal(
    paths[0],
    `with ${blocker} the workload could leave setuid files there; ${
      blocker === "SYS_ADMIN" ? "" : "make it readonly, or "
    }` +
      `mount the allowed directory on the node with nosuid,nodev, or accept that there: ${command}`,
  );
}

/** Returns the error for a source that cannot be mounted. */
export function mountRefusal(source: string, reason: string, cause?: unknown): RuntimeError {
  return cannot(`mount "${source.slice(0, 256)}"`, "precondition", reason, { cause, tag: "host-access" });
}

/**
 * Resolves the symbolic links in paths, so that the paths can be compared. A path that cannot be resolved is
 * returned unchanged.
 */
export async function realPaths(paths: readonly string[]): Promise<string[]> {
  const found = [];
  for (const path of paths) {
    found.push((await follow(path, [], { isForComparison: true }).catch(() => ({ path }))).path);
  }
  return found;
}

/**
 * Throws `unavailable` if one of these paths is, contains or is inside a managed directory whose files are
 * currently not on this node.
 */
export async function requireLiveFiles(paths: readonly string[]): Promise<void> {
  const away = managedMounts().filter(({ live }) => live === undefined);
  const sources = away.length > 0 ? await realPaths(paths) : [];
  const managed = away.find((each) => sources.some((source) => needsManagedMount(source, each)));
  if (managed !== undefined) throw filesUnavailableError(managed);
}

/**
 * Resolves the symbolic links in a host path, whose last components may be missing. Throws `precondition` for
 * a link inside a directory that workloads may mount, because a workload could have created it.
 */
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
 * Returns whether a symbolic link can be trusted although workloads may mount the allowed path `path`. System
 * links are trusted even below a writable / or /etc, because anyone who can write there controls the node
 * anyway.
 */
function mayFollow(link: string, { path, access }: AllowedPath): boolean {
  if (!isWithin(link, path) || (path === "/" && access === "ro")) return true;
  return SYSTEM_LINK.test(link) && (access === "ro" || posix.dirname(path) === "/");
}
