/**
 * Collects facts about the host paths that a project mounts, from which decide.ts chooses how to mount each
 * one. Changes nothing.
 */

import { lstatSync } from "node:fs";
import {
  commonDirectory,
  hasPlacement,
  isPinned,
  namedNode,
  overlaps,
} from "../../../../agent/spec/directories.ts";
import { entryFor } from "../../../../agent/spec/home/mount_sources.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { hostPathOf } from "../../../../agent/spec/home/project_home.ts";
import { belongsToNode } from "../../../../agent/spec/host/system_paths.ts";
import { takesOnlyCopies } from "../../../../agent/spec/vm.ts";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { fileProblem } from "../../../compose/local_files.ts";
import { resolvePath } from "../../../../runtime/trees/resolved_paths.ts";
import { realPath } from "../../../compose/external_access.ts";
import { CommandError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Mounting } from "../deployment/deployment.ts";
import { type Bind, bindsOf } from "./binds.ts";
import { entriesAt, isSmall } from "../../../../agent/apps/stored_copies/path_contents.ts";
import { isOneOf } from "../../../../runtime/lib/one_of.ts";
import type { PathFacts, PathMount } from "./decide.ts";
import { excludedDirectories, includedDirectories } from "./exclusions.ts";
import { rootAccess } from "../deployment/root.ts";

/** Returns the bind mounts of a project, as declared in the Compose files. */
export function pathMountsOf({ project, known }: Pick<Mounting, "project" | "known">): PathMount[] {
  const asDeclared = (service: Service) =>
    project.unscaled?.find(({ name }) => name === service.name) ?? service;
  return bindsOf(project.application.services).map(({ service, path, mount }) => ({
    service: service.name,
    target: mount.target,
    path,
    isReadOnly: mount.readOnly,
    isOfProject: entryFor({ service: service.name, target: mount.target }, project.localMounts) !== undefined,
    nodes: nodesOf(asDeclared(service), known),
    takesOnlyCopies: takesOnlyCopies(service.template),
    isReplicated: service.isGlobal || (asDeclared(service).replicas ?? 1) > 1,
  }));
}

/**
 * Inspects the mounted paths that refer to files on this machine. Throws {@linkcode CommandError} if a path
 * cannot be resolved.
 */
export function pathFactsOf(mounts: readonly PathMount[], mounting: Mounting): Map<string, PathFacts> {
  const { project, isInPlace, action } = mounting;
  const binds = bindsOf(project.application.services);
  const excluded = excludedDirectories(mounting);
  const facts = new Map<string, PathFacts>();
  for (const [path, own] of Map.groupBy(mounts, ({ path }) => path)) {
    const isHere = own.some(({ isOfProject }) => isOfProject) ||
      (isInPlace && binds.every((bind) => bind.path !== path || isOnlyHere(bind, mounting)));
    try {
      if (isHere) {
        facts.set(
          path,
          isInPlace ? inspect(own, { ...mounting, excluded }) : inspectElsewhere(path, mounting),
        );
      }
    } catch (cause) {
      const reason = `service "${own[0].service}" mounts ${path}: ${fileProblem(cause)}`;
      throw new CommandError(printable(`${action}: ${reason}`, Infinity), undefined, { cause });
    }
  }
  return facts;
}

/**
 * Whether a bind mount may refer to the connected node. False if the service is constrained to another node,
 * or has so far used the path only on other nodes.
 */
export function mayBeHere({ service, path }: Bind, known: Mounting["known"]): boolean {
  const named = namedNode(service.template);
  if (named !== undefined) return [known.node, known.nodeId].includes(named);
  const used = known.homes.filter(({ paths }) => commonDirectory(paths, [path]) !== undefined);
  return service.isGlobal || used.length === 0 || used.some(({ node }) => node === known.node);
}

/**
 * Whether a path outside the project refers specifically to the connected node's files, rather than to
 * whichever node runs the service.
 */
function isOnlyHere(bind: Bind, mounting: Mounting): boolean {
  const { known } = mounting;
  const { service, service: { template }, mount, path } = bind;
  const real = realPath(path);
  const managed = [...known.folders?.volumes.map(({ path }) => path) ?? [], ...includedDirectories(mounting)];
  if (managed.some((directory) => isWithin(real, directory))) return true;
  // Do not tie a read-only path to this node if `hypercore node allow` has opened its directory to all
  // workloads. Such a path may exist on several nodes.
  if (!isPinned(mount) && rootAccess(mounting)!.isOpenToAll({ path: real, access: "ro" })) return false;
  if (belongsToNode(path) || mount.pinned === false || service.isGlobal || template.onePerNode) return false;
  return mayBeHere(bind, known) && (namedNode(template) !== undefined || !hasPlacement(service.template));
}

function nodesOf(service: Service, { node, nodeId }: Mounting["known"]): PathMount["nodes"] {
  const named = namedNode(service.template);
  if (named !== undefined) return [node, nodeId].includes(named) ? "any" : "other";
  if (service.isGlobal) return "each";
  const { replicas = 1 } = service;
  if (replicas > 1 && service.template.onePerNode) return "other";
  return replicas > 1 || hasPlacement(service.template) ? "several" : "any";
}

/**
 * Examines a local path that services mount: its resolved location, its type, and whether it is small enough
 * to be sent as a copy. All `mounts` must have this path as their source.
 */
function inspect(
  mounts: readonly PathMount[],
  mounting: Mounting & { excluded: readonly string[] },
): PathFacts {
  const { realPath, links } = resolvePath(mounts[0].path);
  const type = typeOf(realPath, mounting);
  const canBeCopied = mounts.every(({ isReadOnly }) => isReadOnly) && isOneOf(type, ["file", "folder"]) &&
    !isWrittenByOthers(realPath, mounting) && commonDirectory([realPath], mounting.excluded) === undefined &&
    (type === "file" || hasEntries(realPath));
  return { realPath, links, type, isSmall: canBeCopied && isSmall(realPath) };
}

/**
 * Returns the type and resolved location of a path in the project. Used for deployments that send copies of
 * the project's files to the cluster, rather than bind-mounting them on this machine.
 */
export function inspectElsewhere(path: string, mounting: Pick<Mounting, "project">): PathFacts {
  const { realPath, links } = resolvePath(path);
  const type = typeOf(realPath, mounting);
  return { realPath, links, type, isSmall: type === "file" && isSmall(realPath) };
}

function typeOf(path: string, { project }: Pick<Mounting, "project">): PathFacts["type"] {
  try {
    const stat = lstatSync(path, { throwIfNoEntry: false });
    return stat === undefined ? "absent" : stat.isFile() ? "file" : stat.isDirectory() ? "folder" : "other";
  } catch (error) {
    if (project.managed.some((each) => isWithin(path, each.path))) return "away";
    throw error;
  }
}

/**
 * Whether another application, profile or Compose file writes to this host path, below it or to a parent
 * directory. If so, copying the path into a volume would give the service data that soon becomes stale.
 */
function isWrittenByOthers(path: string, mounting: Mounting): boolean {
  const { known, writtenByOthers = [] } = mounting;
  return commonDirectory([path], [...writtenByOthers, ...writtenByKept(mounting)]) !== undefined || [
    ...rootAccess(mounting)!.writablePaths().filter(({ isForeign }) => isForeign),
    ...known.shared.filter(({ node }) => node === known.node),
  ].some((each) => overlaps(each.path, path));
}

/**
 * Returns the host paths written by services that stay deployed without being part of this deployment:
 * orphans, and services of inactive profiles.
 */
function writtenByKept({ project: { application, inactiveServices }, known, services }: Mounting): string[] {
  const { merge } = application;
  const stays = (name: string) =>
    known.isDeployed && !application.services.some((each) => each.name === name) &&
    (merge ? !merge.removesOrphans || inactiveServices.includes(name) : services.length > 0);
  const kept = known.folders?.rootMounts.filter(({ service }) => stays(service)) ?? [];
  return kept.flatMap(({ mount }) => mount!.readOnly ? [] : hostPathOf(mount!, known.folders!) ?? []);
}

/**
 * Whether a directory is not empty. An empty directory must not be replaced with a copy, because it either
 * gets its files later or is the mount point of a disk.
 */
function hasEntries(directory: string): boolean {
  return entriesAt(directory).drop(1).some(() => true);
}
