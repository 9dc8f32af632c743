import { resolve } from "node:path";
import { nearest, type Placed } from "../../../../agent/spec/folder_volumes.ts";
import { overlaps } from "../../../../agent/spec/folders.ts";
import { UsageError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment } from "../deployment.ts";
import type { Bind } from "./binds.ts";

/** The paths that stay on their node despite copies and backups. */
export interface Exclusions {
  /** Those of `--exclude-folder`, also of earlier deployments. */
  remembered: string[];
  /** With those of the Compose files. */
  all: string[];
}

/** Applies the flags to the paths that were left out `before`. Throws {@linkcode UsageError} for a path to which they cannot apply. */
export function exclusionsOf(
  { project, known, options, io }: Deployment,
  { binds, before, volumes }: {
    binds: readonly Bind[];
    before: readonly string[];
    volumes: readonly Placed[];
  },
): Exclusions {
  const [added, removed] = [options.excludeFolder, options.includeFolder].map((paths = []) =>
    paths.map((path) => resolve(io.cwd(), path))
  );
  const refuse = (flag: string, path: string, reason: string) =>
    new UsageError(`${flag}: "${printable(path)}" ${reason}`);
  for (const path of added) {
    if (binds.some((bind) => overlaps(bind.path, path))) continue;
    throw refuse(
      "--exclude-folder",
      path,
      "is no folder of a node that a service mounts, and neither in nor around one",
    );
  }
  for (const path of removed.filter((each) => !before.includes(each))) {
    if (nearest(path, volumes)?.volume) continue;
    throw refuse("--include-folder", path, "was not left out with --exclude-folder");
  }
  const declared = project.excludedFolders;
  for (const path of [...added, ...declared]) {
    const volume = nearest(path, volumes)?.volume;
    if (!volume) continue;
    throw refuse(
      added.includes(path) ? "--exclude-folder" : "x-hypercore.excluded_folders",
      path,
      `is in the volume ${volume}, which has newer data; to go back, run ${
        known.home ? '"hypercore up --no-in-place" and ' : ""
      }"hypercore down", unpack "hypercore volume export ${volume}" into the folder, ` +
        `and only then delete the volume and its data with "hypercore volume remove ${volume}"`,
    );
  }
  const remembered = [...new Set([...before, ...added])].filter((path) => !removed.includes(path));
  // Several nodes write to these, as to a network file system.
  const shared = binds.filter(({ mount }) => mount.pinned === false).map(({ path }) => path);
  return { remembered, all: [...new Set([...remembered, ...declared, ...shared])] };
}
