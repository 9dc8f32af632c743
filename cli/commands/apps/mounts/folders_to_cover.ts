/** Chooses the directories that `--copies` and `--backup` convert to managed directories. Does no I/O. */

import { posix } from "node:path";
import { overlaps } from "../../../../agent/spec/folders.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { belongsToNode } from "../../../../agent/spec/system_paths.ts";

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
   * Whether the same command also migrates the path's owner, which then restarts on the managed directory.
   * Any other owner would keep using the old directory.
   */
  readonly isMovingIn?: boolean;
}

/** The inputs of {@linkcode foldersToCover}, other than the mounts. */
export interface CoverFacts {
  readonly projectFolder: string;
  /**
   * Whether the files in the project directory belong to the project. False for a home or system directory.
   */
  readonly isProject: boolean;
  /** Names of the services that request mirrors or backups. */
  readonly protectedServices: readonly string[];
  /** The existing managed directories. */
  readonly covered: readonly string[];
  readonly excluded: readonly string[];
  /** The directories given with `--include-folder`. */
  readonly included: readonly string[];
  readonly foreign: readonly ForeignPath[];
  /**
   * The reason, by path, why this machine cannot convert a candidate directory to a managed directory. The
   * candidates come from {@linkcode foldersAround} and `included`.
   */
  readonly obstacles: ReadonlyMap<string, string>;
}

/** The result of {@linkcode foldersToCover}. */
export interface CoverChoice {
  /** The directories to convert. They are not nested, and do not overlap an existing managed directory. */
  readonly folders: readonly string[];
  /** The reason, by path, why a path that should be mirrored or backed up stays a plain bind mount. */
  readonly obstacles: ReadonlyMap<string, string>;
}

/**
 * Chooses the directories to convert to managed directories. For each path of a service with mirrors or
 * backups, picks the outermost directory that is possible, ideally the project directory. A path outside the
 * project is converted itself, and only if it is written or included with `--include-folder`.
 */
export function foldersToCover(mounted: readonly MountedPath[], facts: CoverFacts): CoverChoice {
  const chosen = new Set<string>();
  const obstacles = new Map<string, string>();
  for (const { path, isReadOnly, services } of mounted) {
    if (belongsToNode(path) || facts.covered.some((folder) => isWithin(path, folder))) continue;
    if (!services.some((name) => facts.protectedServices.includes(name))) continue;
    const isOwn = !isReadOnly || (facts.isProject && isWithin(path, facts.projectFolder));
    const candidates = [
      ...facts.included.filter((folder) => isWithin(path, folder)),
      ...isOwn ? foldersAround(path, facts.projectFolder) : [],
    ].sort();
    const reasons = candidates.map((folder) => obstacleOf(folder, facts));
    const folder = candidates[reasons.indexOf(undefined)];
    if (folder !== undefined) chosen.add(folder);
    else {obstacles.set(
        path,
        reasons.at(-1) ?? "it is mounted read-only, and is outside the project directory",
      );}
  }
  const all = [...chosen];
  const folders = all.filter((each) => !all.some((outer) => outer !== each && isWithin(each, outer)));
  return { folders, obstacles };
}

/**
 * Returns the chain of directories from the project directory down to `path`. For a path outside the project,
 * returns only the path.
 */
export function foldersAround(path: string, projectFolder: string): string[] {
  if (path === projectFolder || !isWithin(path, projectFolder)) return [path];
  return [...foldersAround(posix.dirname(path), projectFolder), path];
}

/** Returns why a directory cannot become a managed directory, or undefined if it can. */
export function obstacleOf(
  folder: string,
  facts: CoverFacts,
): string | undefined {
  const { projectFolder } = facts;
  const excluded = facts.excluded.find((path) => overlaps(path, folder));
  if (excluded !== undefined) {
    return isWithin(folder, excluded) ? "it is excluded" : `it contains the excluded path ${excluded}`;
  }
  if (folder !== projectFolder && isWithin(projectFolder, folder)) return "it contains the project directory";
  const covered = facts.covered.find((path) => isWithin(path, folder));
  if (covered !== undefined) return `${covered} is already a managed directory`;
  const foreign = facts.foreign.find(({ path, isMovingIn }) =>
    isWithin(path, folder) && (!isMovingIn || folder === projectFolder)
  );
  if (foreign !== undefined) {
    return `${foreign.owner} uses ${foreign.path === folder ? "it too" : foreign.path}`;
  }
  return facts.obstacles.get(folder);
}
