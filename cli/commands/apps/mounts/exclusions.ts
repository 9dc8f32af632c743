/** `--exclude-folder`, `--include-folder`, and the same choices in the Compose files. */

import { resolve } from "node:path";
import { commonDirectory } from "../../../../agent/spec/directories.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { realPath } from "../../../compose/external_access.ts";
import { UsageError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Mounting } from "../deployment/deployment.ts";
import { bindsOf } from "./binds.ts";

/**
 * Returns the paths that must not become managed directories. Throws {@linkcode UsageError} for a path that
 * nothing uses, or that is already managed.
 */
export function excludedDirectories(deployment: Mounting): string[] {
  const { project, known, options } = deployment;
  const binds = bindsOf(project.application.services);
  const used = [project.folder, ...resolved(binds.map(({ path }) => path), deployment)];
  const added = resolved(options.excludeFolder, deployment);
  const declared = resolved(project.excludedFolders, deployment);
  for (const path of [...added, ...declared]) {
    const setting = added.includes(path) ? "--exclude-folder" : "x-hypercore.excluded_folders";
    const refuse = (reason: string) => new UsageError(printable(`${setting}: "${path}" ${reason}`, Infinity));
    const directory = known.folders?.volumes.find((each) => isWithin(path, each.path));
    if (directory !== undefined) {
      throw refuse(
        `is inside the managed directory ${directory.path}; move it out of that directory, ` +
          'or first make that a plain directory again with "hypercore down --to-docker"',
      );
    }
    if (added.includes(path) && commonDirectory([path], used) === undefined) {
      throw refuse("overlaps neither the project nor a path that a service mounts");
    }
  }
  // Never convert the paths in `shared_folders` to volumes either. Several nodes write to them, as on a
  // network file system.
  const shared = binds.filter(({ mount }) => mount.pinned === false).map(({ path }) => path);
  return [...new Set([...rememberedExclusions(deployment), ...declared, ...resolved(shared, deployment)])];
}

/**
 * Returns the paths given with `--exclude-folder` in this or an earlier deployment, except for any that
 * `--include-folder` overrides.
 */
export function rememberedExclusions(deployment: Mounting): string[] {
  const { known, options } = deployment;
  const all = new Set([...known.folders?.excluded ?? [], ...resolved(options.excludeFolder, deployment)]);
  return [...all.difference(new Set(includedDirectories(deployment)))];
}

/**
 * Returns the paths given with `--include-folder`. The flag need not be stored for later deployments, because
 * a directory stays managed once it has been converted.
 */
export function includedDirectories(deployment: Mounting): string[] {
  return resolved(deployment.options.includeFolder, deployment);
}

function resolved(paths: readonly string[] | undefined, { isInPlace, io }: Mounting): string[] {
  const absolute = (paths ?? []).map((path) => resolve(io.cwd(), path));
  return isInPlace ? absolute.map(realPath) : absolute;
}
