/** Tells the agent where the mounts of a project come from. The agent guards them; see agent/scheduling/apps/origins/. */

import { existsSync } from "node:fs";
import { basename, dirname, join, relative } from "node:path";
import { create } from "@bufbuild/protobuf";
import { claimsOf, depthIn } from "../../../agent/scheduling/apps/origins/claims.ts";
import {
  choiceProblem,
  entryFor,
  sourceChanges,
  sourceKey,
  withKeptSources,
} from "../../../agent/spec/mount_sources.ts";
import { partName } from "../../../agent/spec/volume_parts.ts";
import type { AppFolders, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  type GuardedMount,
  GuardedMountSchema,
  type LocalMount,
  type Location,
  LocationSchema,
  MountSourcesSchema,
} from "../../../proto/gen/hypercore/v1/origin_pb.ts";
import { apiEndpoint, sshDestination } from "../../client/mod.ts";
import { enteredFolder } from "../../compose/in_place.ts";
import { statOf } from "../../compose/local_files.ts";
import type { ComposeApplication } from "../../compose/types.ts";
import { shareCopies } from "../../compose/volume_copies.ts";
import { UsageError } from "../../exit.ts";
import { printable } from "../../output/mod.ts";
import type { Deployment, DeployOptions } from "./deployment.ts";

/** Sets `Application.sources`, and gives the mounts whose data the user keeps their present sources, so that no other is copied. */
export function describeSources(
  project: ComposeApplication,
  { folders, options, io }: Pick<Deployment, "options" | "io"> & { folders: AppFolders | undefined },
): void {
  const { application } = project;
  const { choices, localMounts } = application.sources ??= create(MountSourcesSchema, {
    localMounts: project.localMounts.map(({ service, target, path }) => ({
      service,
      target,
      location: locationOf(path, project),
    })),
    choices: options.mountData,
    isOnNode: sshDestination(options) === undefined && apiEndpoint(options, io).isLocal,
  });
  if (folders === undefined) return;
  const guards = [
    ...folders.mounts,
    ...localMounts.flatMap((each) => guardByPath(each, { project, folders }) ?? []),
  ];
  for (const service of application.services) {
    const kept = sourceChanges(service, { guards, choices }).filter(({ choice }) => choice === "keep");
    if (kept.length === 0) continue;
    service.template = withKeptSources(service, kept).template;
    shareCopies(application.services.map(({ template }) => template!));
    for (const change of kept) {
      const choice = entryFor(change, choices);
      if (choice !== undefined) choice.replaced = sourceKey(change.given);
    }
  }
  // A folder stays data while its writer is removed, or in an inactive profile.
  const written = folders.origins.filter(({ isIncomplete }) => !isIncomplete).map(partName);
  project.seeds = project.seeds.map((seed) =>
    written.includes(partName(seed)) ? { ...seed, isReadOnly: false } : seed
  );
}

/** Throws {@linkcode UsageError} if `--mount-data` names no mount of these services. */
export function checkChoices(
  services: readonly Service[],
  { mountData = [] }: Pick<DeployOptions, "mountData">,
): void {
  const problem = choiceProblem(mountData, services);
  if (problem !== undefined) throw new UsageError(printable(problem, Infinity));
}

/** Returns the location of an absolute path of this machine. With `project`, it also has the path within that. */
export function locationOf(path: string, project?: Pick<ComposeApplication, "folder" | "inPlace">): Location {
  const live = enteredFolder(path, project?.inPlace ?? []);
  const real = live ? join(live.path, live.rest) : realPath(path);
  const fileId = live ? "" : fileIdOf(real);
  const projectPath = project && (relative(project.folder, real) || ".");
  return create(LocationSchema, { path: real, host: Deno.hostname(), projectPath, fileId });
}

/** Returns what `keep` means for a mount without a guard: the part of the application's volume that has taken the place of its path. */
function guardByPath(
  { service, target, location }: LocalMount,
  { project, folders }: { project: ComposeApplication; folders: AppFolders },
): GuardedMount | undefined {
  const application = project.application.name;
  const [claim] = claimsOf(application, folders).flatMap((each) => {
    const depth = depthIn(each, { ...location!, application }) ?? -1;
    return depth < 0 || !each.projectPath ? [] : { ...each, depth };
  }).sort((a, b) => a.depth - b.depth);
  if (claim === undefined) return undefined;
  const { volume, depth } = claim;
  const names = location!.path.split("/");
  const isFileVolume = depth === 0 && !enteredFolder(location!.path, project.inPlace) &&
    statOf(location!.path)?.isFile;
  const inner = isFileVolume ? [basename(claim.path)] : names.slice(names.length - depth);
  const subpath = join("/", claim.subpath, ...inner).slice(1);
  const mount = { type: "volume", source: volume, subpath, target, noCopy: true };
  return create(GuardedMountSchema, { service, volume, mount });
}

/**
 * Returns no id without a time of creation, because file systems reuse inode numbers. A folder that only Docker would have created is
 * known by its place in the one around it.
 */
function fileIdOf(path: string): string {
  if (!existsSync(path)) {
    const outer = fileIdOf(dirname(path));
    return outer && `${outer}/${basename(path)}`;
  }
  const { ino, birthtime } = Deno.statSync(path);
  const createdAtMs = birthtime?.getTime();
  return createdAtMs ? `${ino}@${createdAtMs}` : "";
}

/** Resolves the symbolic links of a path, as far as it exists and can be read. */
function realPath(path: string): string {
  try {
    return Deno.realPathSync(path);
  } catch {
    return join(realPath(dirname(path)), basename(path));
  }
}
