/** Determines which mounted paths need the user's consent. */

import { posix } from "node:path";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import type { ExternalAccess } from "../../../compose/types.ts";
import type { PathRow } from "./decide.ts";
import type { Mounting } from "../deployment/deployment.ts";
import { rootAccess } from "../deployment/root.ts";

/**
 * Returns the project's accesses to files outside its directory, given the planned mounts.
 *
 * A bind-mounted project path counts as such an access in two cases:
 * - The path leads out of the project directory.
 * - A symbolic link takes the path out of a directory that a service can write to.
 *
 * If run by root, also resolves the symbolic links in other host paths and devices on this node.
 */
export async function accessesWith(rows: readonly PathRow[], mounting: Mounting): Promise<ExternalAccess[]> {
  const root = rootAccess(mounting);
  const local = rows.filter(({ facts }) => mounting.isInPlace && facts !== undefined);
  const reaches = local.flatMap((row) => accessOf(row, { rows: local, mounting }) ?? []);
  // Skip the permissions (grants), such as host network access, that an earlier deployment plan has added to
  // the project. Each plan determines the grants it needs anew.
  for (const reach of mounting.project.reaches.filter(({ kind }) => kind !== "grant")) {
    const path = nodePathOf(reach);
    if (local.some((row) => row.path === path)) continue;
    const target = path && await root?.realPath(path);
    reaches.push(target && target !== path ? { ...reach, targets: [target] } : reach);
  }
  return reaches;
}

/**
 * Returns the host path of an external access to a node's directory or device, or undefined for other kinds.
 */
export function nodePathOf({ kind, name }: ExternalAccess): string | undefined {
  if (kind === "folder") return posix.resolve("/", name.replace(/:r[ow]$/, ""));
  return kind === "device" && name.startsWith("/") ? posix.resolve(name.split(":")[0]) : undefined;
}

function accessOf(
  { path, facts, mounts }: PathRow,
  { rows, mounting }: { rows: readonly PathRow[]; mounting: Mounting },
): ExternalAccess | undefined {
  const { project } = mounting;
  const { realPath, links } = facts!;
  const linkOutOf = (directories: readonly string[]) =>
    links.find((link) =>
      directories.some((directory) =>
        isWithin(posix.dirname(link), directory) && !isWithin(realPath, directory)
      )
    );
  const written = rows.filter(({ mounts }) => mounts.some(({ isReadOnly }) => !isReadOnly));
  const isInside = project.ownsFolder && isWithin(realPath, project.folder);
  if (isInside && !linkOutOf(written.map(({ facts }) => facts!.realPath))) return undefined;
  return {
    kind: "folder",
    name: `${path}:${mounts.every(({ isReadOnly }) => isReadOnly) ? "ro" : "rw"}`,
    usedBy: [...new Set(mounts.map(({ service }) => `services.${service}`))],
    ...realPath !== path && { targets: [realPath] },
  };
}
