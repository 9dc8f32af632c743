/** Lists the folders of an application that could be in place on this machine, and what speaks against each. */

import { isFolderVolume } from "../../../../agent/spec/mount_sources.ts";
import { namedNode, overlaps } from "../../../../agent/spec/folders.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { partOf, pathInPart, type VolumePart } from "../../../../agent/spec/volume_parts.ts";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { enteredFolder } from "../../../compose/in_place.ts";
import { statOf } from "../../../compose/local_files.ts";
import { realPath } from "../../../compose/reaches.ts";
import { isFileName } from "../../../compose/service/volumes.ts";
import type { ComposeApplication } from "../../../compose/types.ts";
import type { Bind } from "../node_folders/binds.ts";
import { belongsToNode } from "../../../../agent/spec/system_paths.ts";

/** A mount of a path of the project or of a node, as the Compose file has it. */
export interface PathMount {
  service: Service;
  target: string;
  /** Absolute. */
  path: string;
  isReadOnly: boolean;
  isOfProject: boolean;
}

/** A folder that has a part of a volume to itself, or would get one. */
export interface Candidate extends PathMount {
  realPath: string;
  /** All mounts of it, and of paths in it. */
  mounts: PathMount[];
  /** Set if it is no folder of the user, but shows this volume to other applications. */
  sharedVolume?: string;
}

/**
 * Returns the outermost folders that are not in place here yet. `binds` are the mounts of nodes' paths in the Compose file, and
 * `converting` has those of their paths that may become volumes now.
 */
export function candidatesOf(
  project: ComposeApplication,
  { binds, converting }: { binds: readonly Bind[]; converting: readonly string[] },
): Candidate[] {
  const all = pathMounts(project, binds).filter(({ path }) => !enteredFolder(path, project.inPlace));
  const folders = all.filter((each) => {
    const mount = presentMount(each);
    if (mount?.type === "bind") return converting.includes(each.path);
    return mount === undefined ||
      (isFolderVolume(mount.source, project.application.name) && pathInPart(mount) === "");
  }).filter(({ path, target }) => statOf(path)?.isDirectory ?? !isFileName(path, target));
  const outermost = folders.filter(({ path }) =>
    !folders.some((each) => each.path !== path && isWithin(path, each.path))
  );
  return Array.from(Map.groupBy(outermost, ({ path }) => realPath(path)), ([path, [first]]) => ({
    ...first,
    realPath: path,
    mounts: all.filter((each) => enteredFolder(each.path, [{ path }])),
  }));
}

/** Returns the part of a volume that a mount has by now; undefined if it has none. */
export function presentPart(mount: PathMount): VolumePart | undefined {
  const present = presentMount(mount);
  return present?.type === "volume" ? partOf(present) : undefined;
}

/**
 * Returns why the project rules out a folder; undefined if it does not. `apart` has the paths of the node that are left out or have
 * volumes, and `node` the name and the id of this node.
 */
export function obstacleOf(
  candidate: Candidate,
  { project, apart, node }: {
    project: ComposeApplication;
    apart: readonly string[];
    node: readonly string[];
  },
): string | undefined {
  const { path, realPath: real, mounts } = candidate;
  if (isWithin(project.folder, real)) return "it contains the project's own files";
  if (belongsToNode(real)) return "it belongs to the node";
  const read = project.readPaths.find((each) => enteredFolder(each, [{ path: real }]));
  if (read !== undefined) return `deployments read ${read}, which the application could then replace`;
  const isOtherwise = (each: PathMount) =>
    each.isOfProject !== candidate.isOfProject ||
    (each.isOfProject &&
      (!isWithin(each.path, path) || realPath(each.path) !== real + each.path.slice(path.length) ||
        (!each.isReadOnly && presentPart(each)?.volume !== presentPart(candidate)?.volume)));
  const other = mounts.find(isOtherwise)?.path ??
    apart.find((each) => each !== path && isWithin(each, path)) ??
    project.localMounts.find((each) => !overlaps(each.path, path) && isWithin(real, realPath(each.path)))
      ?.path;
  if (other !== undefined) return `it overlaps ${other}, whose files are kept elsewhere`;
  const isSent = presentPart(candidate) === undefined && mounts.every(({ isReadOnly }) => isReadOnly);
  return mounts.map((each) => serviceObstacle(each, { node, isSent })).find(Boolean);
}

/** Returns why the service of a mount rules out its folder. `isSent` means that the folder would otherwise travel with the application. */
export function serviceObstacle(
  { service, isReadOnly }: PathMount,
  { node, isSent }: { node: readonly string[]; isSent: boolean },
): string | undefined {
  const { name, isGlobal, replicas } = service;
  const template = service.template!;
  const named = namedNode(template);
  if (isGlobal || template.onePerNode || (isSent && replicas > 1)) return `${name} runs on several nodes`;
  if (named !== undefined && !node.includes(named)) return `${name} runs on ${named}`;
  const runtime = template.runtime?.name || "runc";
  if (runtime === "vm" || template.privileged) return undefined;
  const canRemount = template.capAdd.some((each) => /^(ALL|(CAP_)?SYS_ADMIN)$/i.test(each));
  const hasFilter = ["runc", "crun"].includes(runtime) && template.seccomp !== "unconfined";
  return canRemount || !(hasFilter || isReadOnly) ? `${name} could leave setuid files there` : undefined;
}

function pathMounts({ application, localMounts }: ComposeApplication, binds: readonly Bind[]): PathMount[] {
  return [
    ...localMounts.map((each) => ({
      ...each,
      service: application.services.find(({ name }) => name === each.service)!,
      isOfProject: true,
    })),
    ...binds.map(({ service, path, mount: { target, readOnly } }) => ({
      service,
      target,
      path,
      isReadOnly: readOnly,
      isOfProject: false,
    })),
  ];
}

/** Returns undefined for files that are sent with the application. */
function presentMount({ service, target }: PathMount) {
  return service.template!.mounts.find((each) => each.target === target);
}
