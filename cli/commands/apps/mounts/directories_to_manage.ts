/** Chooses the directories that `--copies` and `--backup` convert to managed directories. Does no I/O. */

import { posix } from "node:path";
import { overlaps } from "../../../../agent/spec/directories.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { belongsToNode } from "../../../../agent/spec/host/system_paths.ts";

/** A host path that services bind-mount. All paths in this file are absolute and free of symbolic links. */
export interface MountedPath {
  readonly path: string;
  /** Whether no service writes to the path, to anything below it, or to a parent directory. */
  readonly isReadOnly: boolean;
  readonly services: readonly string[];
}

/** The directory of another project, or a path that another project or workload mounts. */
export interface ForeignPath {
  readonly path: string;
  /** Who uses the path, for messages. For example, "Docker's project mail". */
  readonly owner: string;
  /**
   * Whether the project that uses this path is migrated from Docker in the same command, and so is restarted
   * on the new managed directory. Any other user of the path would keep using the old directory.
   */
  readonly isMigrating?: boolean;
}

/** The inputs of {@linkcode directoriesToManage}, other than the mounts. */
export interface ManagedDirectoryFacts {
  readonly projectDirectory: string;
  /**
   * Whether the files in the project directory belong to the project. False for a home or system directory.
   */
  readonly isProject: boolean;
  /** Names of the services that request mirrors or backups. */
  readonly protectedServices: readonly string[];
  /** The existing managed directories. */
  readonly managed: readonly string[];
  readonly excluded: readonly string[];
  /** The directories given with `--include-folder`. */
  readonly included: readonly string[];
  readonly foreign: readonly ForeignPath[];
  /**
   * The reason, by path, why this machine cannot convert a candidate directory to a managed directory. The
   * candidates come from {@linkcode directoriesAround} and `included`.
   */
  readonly obstacles: ReadonlyMap<string, string>;
}

/**
 * Which host directories are to be converted to managed directories, and why others cannot be. Returned by
 * {@linkcode directoriesToManage}.
 */
export interface ManagedDirectoryChoice {
  /** The directories to convert. They are not nested, and do not overlap an existing managed directory. */
  readonly folders: readonly string[];
  /**
   * For each path that should be mirrored or backed up, but stays a plain bind mount: the reason why it
   * cannot be converted.
   */
  readonly obstacles: ReadonlyMap<string, string>;
}

/**
 * Chooses the host directories to convert to managed directories, which are backed by volumes. Considers the
 * bind mounts of services that have mirrors or backups.
 * - For a path in the project, picks the outermost enclosing directory that can be converted, ideally the
 *   project directory.
 * - For a path outside the project, picks the path itself, and only if it is mounted writable or named with
 *   `--include-folder`.
 */
export function directoriesToManage(
  mounted: readonly MountedPath[],
  facts: ManagedDirectoryFacts,
): ManagedDirectoryChoice {
  const chosen = new Set<string>();
  const obstacles = new Map<string, string>();
  for (const { path, isReadOnly, services } of mounted) {
    if (belongsToNode(path) || facts.managed.some((directory) => isWithin(path, directory))) continue;
    if (!services.some((name) => facts.protectedServices.includes(name))) continue;
    const isOwn = !isReadOnly || (facts.isProject && isWithin(path, facts.projectDirectory));
    const candidates = [
      ...facts.included.filter((directory) => isWithin(path, directory)),
      ...isOwn ? directoriesAround(path, facts.projectDirectory) : [],
    ].sort();
    const reasons = candidates.map((directory) => blockerOf(directory, facts));
    const directory = candidates[reasons.indexOf(undefined)];
    if (directory !== undefined) chosen.add(directory);
    else {
      obstacles.set(
        path,
        reasons.at(-1) ?? "it is mounted read-only, and is outside the project directory",
      );
    }
  }
  const all = [...chosen];
  const folders = all.filter((each) => !all.some((outer) => outer !== each && isWithin(each, outer)));
  return { folders, obstacles };
}

/**
 * Returns the chain of directories from the project directory down to `path`. For a path outside the project,
 * returns only the path.
 */
export function directoriesAround(path: string, projectDirectory: string): string[] {
  if (path === projectDirectory || !isWithin(path, projectDirectory)) return [path];
  return [...directoriesAround(posix.dirname(path), projectDirectory), path];
}

/** Returns why a directory cannot become a managed directory, or undefined if it can. */
export function blockerOf(
  directory: string,
  facts: ManagedDirectoryFacts,
): string | undefined {
  const { projectDirectory } = facts;
  const excluded = facts.excluded.find((path) => overlaps(path, directory));
  if (excluded !== undefined) {
    return isWithin(directory, excluded) ? "it is excluded" : `it contains the excluded path ${excluded}`;
  }
  if (directory !== projectDirectory && isWithin(projectDirectory, directory)) {
    return "it contains the project directory";
  }
  const managed = facts.managed.find((path) => isWithin(path, directory));
  if (managed !== undefined) return `${managed} is already a managed directory`;
  const foreign = facts.foreign.find(({ path, isMigrating }) =>
    isWithin(path, directory) && (!isMigrating || directory === projectDirectory)
  );
  if (foreign !== undefined) {
    return `${foreign.owner} uses ${foreign.path === directory ? "it too" : foreign.path}`;
  }
  return facts.obstacles.get(directory);
}
