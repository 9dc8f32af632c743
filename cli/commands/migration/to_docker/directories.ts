/**
 * Decides which local paths receive data in a migration back to Docker. The paths come only from root's
 * stored consent and the Compose files, never from a cluster record.
 */

import { existsSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import type { Destination } from "../../../../agent/node/root_access.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { statOf } from "../../../compose/local_files.ts";
import { realPath } from "../../../compose/external_access.ts";
import { ownSharedVolumes } from "../../apps/mounts/shared_volumes.ts";
import type { ReturningProject } from "./returning_project.ts";
import { isSeededVolume } from "../../../../agent/spec/home/mount_sources.ts";
import { checkoutCommand } from "../../../../agent/spec/advice.ts";

type Project = Pick<ReturningProject, "project" | "known" | "root">;

/**
 * Returns the application's managed directories as destinations for the data of their volumes. Throws if one
 * is not mounted on this node.
 */
export async function managedDirectories({ project, known, root }: Project): Promise<Destination[]> {
  const covers = (await root.managedDirectories()).filter(({ isTaken }) => isTaken);
  const { volumes = [], outdated = {} } = known.folders ?? {};
  for (const { path, volume } of volumes) {
    if (Object.hasOwn(outdated, volume) || covers.some((each) => each.volume === volume)) continue;
    throw new Error(
      `${path} is not mounted as a managed directory on this node; first run ${
        checkoutCommand(project.application.name, known.folders?.home)
      }`,
    );
  }
  return covers.filter(({ volume }) => !ownSharedVolumes({ known }).includes(volume))
    .map(({ path, movedTo = path, volume }) => ({ path: movedTo, volume }));
}

/**
 * Returns the project paths from which a deployment once seeded volumes, as destinations for the data of
 * these volumes. Throws if a path cannot be replaced as a whole.
 */
export async function seededPaths({ project, known, root }: Project): Promise<Destination[]> {
  const found: Destination[] = [];
  for (
    const { mount, ...local } of seededMounts({ project, known }).sort((a, b) =>
      a.path.length - b.path.length
    )
  ) {
    // Never overwrite an existing path that the Compose files mount read-only. The volume that was seeded
    // from it may contain files that a client with an API token has planted.
    if (local.isReadOnly && existsSync(local.path)) continue;
    const path = await root.realPath(local.path);
    if (path === undefined) {
      throw new Error(
        `a workload could redirect ${local.path}; replace the symbolic link in that path with a directory`,
      );
    }
    const around = found.find((each) => isWithin(path, each.path) || isWithin(local.path, each.path));
    if (around?.volume === mount.source) continue;
    const other = around?.path ?? instructionPaths(project).find((each) => isWithin(each, path));
    if (other !== undefined) {
      throw new Error(
        `${path} cannot be replaced as a whole, because it overlaps ${other}; run "hypercore down", take what you need from ` +
          `"${commandLine`hypercore volume export ${mount.source}`}", remove that volume, and repeat this command`,
      );
    }
    found.push({ path, volume: mount.source, inner: mount.subpath });
  }
  return found;
}

/** Returns the project's local mounts that were deployed as seeded volumes, each with its volume mount. */
export function seededMounts({ project, known: { folders } }: Omit<Project, "root">) {
  return project.localMounts.flatMap((local) => {
    const mount = folders?.mounts.find((each) =>
      each.service === local.service && each.mount!.target === local.target
    )
      ?.mount;
    const isFilled = mount?.type === "volume" &&
      isSeededVolume(mount.source, { ...folders!, application: project.application.name });
    return isFilled ? { ...local, mount } : [];
  });
}

/**
 * Returns the paths whose content Docker or Git would execute as root. For a symbolic link, includes both the
 * link and its target.
 */
function instructionPaths({ folder, sourcePaths }: ReturningProject["project"]): string[] {
  return [
    ...sourcePaths.map(({ path }) => path).filter((path) => !statOf(path)?.isDirectory),
    join(folder, ".git"),
  ]
    .flatMap((path) => [realPath(path), join(realPath(dirname(path)), basename(path))]);
}
