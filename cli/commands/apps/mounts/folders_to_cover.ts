/** Chooses the folders that `--copies` and `--backup` turn into volumes at their own paths. Without I/O. */

import { posix } from "node:path";
import { overlaps } from "../../../../agent/spec/folders.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { belongsToNode } from "../../../../agent/spec/system_paths.ts";

/** A real path that services mount. All paths in this file are absolute, and have no symbolic links. */
export interface MountedPath {
  readonly path: string;
  /** Whether no service writes at, in or around it. */
  readonly isReadOnly: boolean;
  readonly services: readonly string[];
}

/** The folder of another project, or a path that another project or workload mounts. */
export interface ForeignPath {
  readonly path: string;
  /** Such as "Docker's project mail". */
  readonly owner: string;
  /** Whether the same command starts its owner anew, on the covered folder. Any other would be left with the original. */
  readonly isMovingIn?: boolean;
}

/** All that {@linkcode foldersToCover} depends on, besides the mounts. */
export interface CoverFacts {
  readonly projectFolder: string;
  /** False for a home directory or system folder, which does not own the files around its Compose file. */
  readonly isProject: boolean;
  /** Names of the services that ask for copies or backups. */
  readonly protectedServices: readonly string[];
  /** The folders that are covered already. */
  readonly covered: readonly string[];
  readonly excluded: readonly string[];
  /** The folders of `--include-folder`. */
  readonly included: readonly string[];
  readonly foreign: readonly ForeignPath[];
  /** Why the machine cannot cover a folder, for those of {@linkcode foldersAround} and `included` that it cannot. */
  readonly obstacles: ReadonlyMap<string, string>;
}

/** The result of {@linkcode foldersToCover}. */
export interface CoverChoice {
  /** None lies within another, or overlaps one that is covered already. */
  readonly folders: readonly string[];
  /** Why a path that should be protected stays real, by path. */
  readonly obstacles: ReadonlyMap<string, string>;
}

/**
 * Chooses for each path of a protected service the outermost possible folder: the project's own, or else the one nearest to that. Outside
 * the project it is the mounted folder, if that is written or included.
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

/** Returns a path, preceded by the folders around it from the project's down if it lies in that. */
export function foldersAround(path: string, projectFolder: string): string[] {
  if (path === projectFolder || !isWithin(path, projectFolder)) return [path];
  return [...foldersAround(posix.dirname(path), projectFolder), path];
}

/** Returns why a folder cannot be covered; undefined if it can. */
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
