/** Keeps a deployment from mistaking other files for the live ones of a folder in place. */

import { isWithin } from "../../../../agent/spec/mounts.ts";
import { isSamePart } from "../../../../agent/spec/volume_parts.ts";
import type { GetFoldersResponse } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { realPath } from "../../../compose/reaches.ts";
import type { ComposeApplication } from "../../../compose/types.ts";
import { CommandError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment } from "../deployment.ts";
import { bindsOf } from "../node_folders/binds.ts";
import { rootAccess } from "../mounts/root.ts";

/** Takes the folders that are in place at the application's home out of those that a project sends, with a warning for each. */
export function skipFoldersInPlace(project: ComposeApplication, { home }: GetFoldersResponse): void {
  for (const { folder } of home?.folders ?? []) {
    const seed = project.seeds.find((each) => isSamePart(each, folder!));
    if (seed === undefined) continue;
    project.seeds = project.seeds.filter((each) => !isSamePart(each, seed));
    const wayOut = home!.isLost ? `"hypercore up --in-place" brings them to another node` : "edit them there";
    const text = `${seed.folder} is not sent, because its live files are at ${folder!.path} on ${
      home!.node
    }; ${wayOut}`;
    project.notes = [...project.notes, { kind: "problem", text: printable(text, Infinity) }];
  }
}

/** Throws {@linkcode CommandError} if the project mounts a path that is in place on this node, but no longer leads to its volume. */
export async function requireLivePaths(deployment: Deployment): Promise<void> {
  const { project, options, action } = deployment;
  const mounted = [...project.localMounts, ...bindsOf(project.application.services)];
  if (mounted.length === 0 || options.inPlace === false) return;
  for (const { path, mountPath } of await rootAccess(deployment)?.strayPaths() ?? []) {
    if (!mounted.some((each) => isWithin(each.path, path) || isWithin(realPath(each.path), path))) continue;
    const reason = mountPath === path
      ? "a file system was mounted over it; unmount that"
      : `they were renamed to ${mountPath}; undo that renaming`;
    throw new CommandError(
      printable(
        `${action}: ${path} no longer leads to its live files, because ${reason}, and try again`,
        Infinity,
      ),
    );
  }
}
