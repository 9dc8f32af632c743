/**
 * Finds the files that Docker's containers have written outside their mounts. A migration leaves these files
 * behind, as a recreation of the container by Compose would.
 */

import { posix } from "node:path";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../../runtime/lib/locks.ts";
import { compareTexts } from "../../../../runtime/lib/text.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import type { DockerContainer, DockerEngine, FileChange } from "../../apps/docker_engine/engine.ts";
import { nameOf } from "../../apps/docker_engine/project.ts";

/** Maximum number of paths that the plan names for one container. */
export const MAX_PATHS = 10;
/** Maximum number of containers that Docker compares with their images at a time. */
const MAX_PARALLEL = 4;

/** Paths that hold no data: temporary files, caches, and what Docker itself puts into a container. */
const SCRATCH_PATHS = [
  "/tmp",
  "/var/tmp",
  "/run",
  "/var/run",
  "/var/lock",
  "/var/cache",
  "/dev",
  "/proc",
  "/sys",
  "/.dockerenv",
  "/sbin/docker-init",
  "/usr/sbin/docker-init",
  "/etc/hosts",
  "/etc/hostname",
  "/etc/resolv.conf",
  "/etc/mtab",
];
const SCRATCH_NAMES = /\/(__pycache__|\.cache)(\/|$)|\.(pid|sock)$/;

/** What one container has written outside its mounts. */
export interface UnmountedFiles {
  container: string;
  /** At most {@linkcode MAX_PATHS} paths. A new directory stands for its content, and ends with a slash. */
  paths: string[];
  /** Number of further paths. */
  omitted: number;
  /** Why Docker could not list the files. */
  problem?: string;
}

/** Returns an entry for each container that has such files, or whose files Docker cannot list. */
export async function findUnmountedFiles(
  containers: readonly DockerContainer[],
  engine: Pick<DockerEngine, "changedFiles">,
): Promise<UnmountedFiles[]> {
  const turns = new Semaphore(MAX_PARALLEL);
  const all = await Promise.all(containers.map(async (each): Promise<UnmountedFiles> => {
    const container = nameOf(each);
    try {
      const paths = writtenPaths(await turns.run(() => engine.changedFiles(each.Id)), each);
      return { container, paths: paths.slice(0, MAX_PATHS), omitted: Math.max(0, paths.length - MAX_PATHS) };
    } catch (error) {
      return { container, paths: [], omitted: 0, problem: reasonOf(error) };
    }
  }));
  return all.filter(({ paths, problem }) => paths.length > 0 || problem !== undefined);
}

/** Returns the lines of the migration's plan about these files. */
export function unmountedFilesLines(all: readonly UnmountedFiles[]): string[] {
  return all.flatMap(({ container, paths, omitted, problem }) => {
    if (problem !== undefined) {
      return `! leaves behind any files that ${container} wrote outside its volumes; Docker could not list them (${problem})`;
    }
    return [
      `! leaves behind the files that ${container} wrote outside its volumes; "docker cp" fetches them:`,
      ...paths.map((path) => `    ${path}`),
      ...omitted > 0 ? [`    and ${omitted} more, see: ${commandLine`docker diff ${container}`}`] : [],
    ];
  });
}

/** Reduces a container's changes to the paths that may hold data. New paths come before changed ones. */
function writtenPaths(changes: readonly FileChange[], { Mounts, HostConfig }: DockerContainer): string[] {
  const mounted = [...Mounts.map(({ Destination }) => Destination), ...Object.keys(HostConfig.Tmpfs ?? {})];
  const ignored = [...SCRATCH_PATHS, ...mounted.map((path) => posix.resolve("/", path))];
  // Docker also lists each directory above a change, and above a mount point that it has created.
  const parents = new Set(changes.map(({ path }) => posix.dirname(path)));
  const added = new Set(changes.filter(({ kind }) => kind === "added").map(({ path }) => path));
  const isData = (path: string) =>
    !SCRATCH_NAMES.test(path) && !ignored.some((each) => isWithin(path, each) || isWithin(each, path));
  const outermost = (path: string): string => {
    const parent = posix.dirname(path);
    return parent !== path && added.has(parent) && isData(parent) ? outermost(parent) : path;
  };
  const written = changes.filter(({ kind, path }) =>
    kind !== "deleted" && !parents.has(path) && isData(path)
  );
  return Array.from(new Set(written.map(({ path }) => outermost(path))))
    .sort((a, b) => Number(added.has(b)) - Number(added.has(a)) || compareTexts(a, b))
    .map((path) => parents.has(path) ? `${path}/` : path);
}
