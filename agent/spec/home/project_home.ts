/**
 * Enforces that only root on the home node may deploy an application that bind-mounts its project's paths.
 * See docs/trust.md.
 */

import { posix } from "node:path";
import type { Mount } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppFolders, Service, ServiceMount } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ProjectHome } from "../../../proto/gen/hypercore/v1/project_pb.ts";
import { isWithin } from "../../../runtime/lib/paths.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { checkoutCommand } from "../advice.ts";
import { overlaps } from "../directories.ts";
import { mountName, mountsOf } from "./mount_sources.ts";
import { belongsToNode } from "../host/system_paths.ts";

/**
 * The properties of a deployment or job that are needed to check whether it comes from the application's own
 * project directory, on its home node.
 */
export interface HomeRequest {
  application: string;
  /**
   * The project directory that the request comes from (`Application.home`), and the id of the node that
   * received the request.
   */
  from: Pick<ProjectHome, "nodeId" | "folder" | "fileId"> | undefined;
  services: readonly Service[];
  /** Names of the existing services that the request would leave unchanged. */
  kept: readonly string[];
  isJob: boolean;
  /** The user's choices from `--mount-data`: for each named mount, whether it keeps its current source. */
  choices: readonly { service: string; target: string; keeps: boolean }[];
  /** Whether the application exists. */
  isDeployed: boolean;
  /** Whether a path exists on the node that received the request. */
  exists(path: string): boolean;
}

/**
 * Returns the error message, with a remedy, for an API token that tries to deploy an application which root
 * deploys from a project directory on one node (its home node).
 */
export function tokenProblem(home: ProjectHome, { isDeployed }: { isDeployed: boolean }): string {
  return runOnHomeNodeAdvice(home) + (isDeployed ? ', or change an image with "hypercore update"' : "");
}

function runOnHomeNodeAdvice({ folder, node }: ProjectHome): string {
  return `its project directory is ${folder} on ${node}; run this there as root`;
}

/**
 * Returns an error message, with a remedy, if `request` does not come from the place that the application
 * must be deployed from: its project directory on its home node. Returns undefined if the request is allowed.
 */
export function homeProblem(directories: AppFolders, request: HomeRequest): string | undefined {
  const { home } = directories;
  const { application, from, services, kept, isDeployed } = request;
  if (home === undefined) return undefined;
  const reason = runOnHomeNodeAdvice(home);
  const isSameNode = from?.nodeId === home.nodeId;
  if (isSameNode && from.folder === home.folder) return undefined;
  if (directories.volumes.length > 0) {
    return from === undefined
      ? `${reason} without --no-in-place, or first turn its managed directories back into plain ones with "hypercore down --to-docker"`
      : `${reason}, or change its home node with ${
        checkoutCommand(application, isSameNode ? undefined : home)
      }`;
  }
  if (isSameNode && !isDeployed && !request.exists(home.folder)) return undefined;
  if (request.isJob) return `${reason}, or first run "hypercore up" here`;
  const left = projectMounts(directories).find(({ service }) => kept.includes(service));
  if (left !== undefined) return `${reason}, or also deploy or remove its service "${left.service}"`;
  // Accept the new path if the directory there has the same file id as the stored project directory. It is
  // then the same directory, and it or one of its parents was only renamed.
  if (isSameNode && home.fileId !== "" && from.fileId === home.fileId) return undefined;
  const changed = changedMounts(directories, { services, isDeployed });
  if (changed.length === 0) {
    return isDeployed ? `${reason}, or give this project another name with -p NAME` : undefined;
  }
  const switched = request.choices.filter(({ keeps }) => !keeps).map(mountName);
  if (changed.every((name) => switched.includes(name))) return undefined;
  const flags = changed.map((name) => commandLine`--mount-data ${name}=switch`).join(" ");
  if (from === undefined) {
    return `${reason} without --no-in-place; to take the data along, first run "${commandLine`hypercore down ${application}`}", ` +
      `and then deploy from that directory with --no-in-place ${flags}`;
  }
  return `${reason}, or leave the files there behind with ${flags}`;
}

/**
 * Returns an application's directory record with a new home node and project directory. Paths inside the
 * project are rebased, and other paths stay unchanged.
 */
export function withHome(
  directories: AppFolders,
  to: Pick<ProjectHome, "node" | "nodeId" | "folder">,
): AppFolders {
  const { home } = directories;
  const moved = (path: string) =>
    home !== undefined && isWithin(path, home.folder)
      ? posix.join(to.folder, posix.relative(home.folder, path))
      : path;
  const rootMounts = directories.rootMounts.map((each) => {
    const mount = each.mount!;
    const path = hostPathOf(mount, directories);
    if (path === undefined || belongsToNode(path)) return each;
    if (mount.type !== "bind") return { ...each, leftAt: `${to.node}:${moved(path)}` };
    // Leave a bind mount unchanged if it is not tied to a particular node. Such a mount uses the path on
    // whichever node runs the service.
    if (mount.home === "") return each;
    // The name of the node on which the mount's data was left behind, for messages. Say "the former NAME" if
    // the new home node is a different machine with the same name, as can happen after `hypercore backup recover`.
    const node = mount.home === to.node && home !== undefined && home.nodeId !== to.nodeId
      ? `the former ${to.node}`
      : mount.home;
    return { ...each, mount: { ...mount, source: moved(path) }, leftAt: each.leftAt || `${node}:${path}` };
  });
  return {
    ...directories,
    home: home && { ...home, ...to, fileId: "" },
    volumes: directories.volumes.map((each) => ({ ...each, path: moved(each.path), node: to.node })),
    excluded: directories.excluded.map(moved),
    rootMounts,
  };
}

/**
 * Returns the host path that a mount exposes. Returns undefined unless it is a bind mount or lies in a
 * managed directory.
 */
export function hostPathOf(mount: Mount, { volumes }: Pick<AppFolders, "volumes">): string | undefined {
  if (mount.type === "bind") return posix.resolve("/", mount.source);
  const managed = volumes.find(({ volume }) => mount.type === "volume" && volume === mount.source);
  return managed && posix.resolve(managed.path, `./${mount.subpath}`);
}

/**
 * Whether root has given an application host paths. API tokens may then use only the mounts of root's latest
 * deployment.
 */
export function limitsTokens({ hadRealPaths, hasReservedPaths, rootMounts }: AppFolders): boolean {
  return hadRealPaths || hasReservedPaths || rootMounts.length > 0;
}

/** Returns the mounts from root's latest deployment that expose paths of the project. */
export function projectMounts(directories: AppFolders): ServiceMount[] {
  return directories.rootMounts.filter(({ mount }) => isOfProject(mount!, directories));
}

/**
 * Whether a mount exposes the project directory: it is inside that directory, or is a writable mount of a
 * parent.
 */
export function isOfProject(mount: Mount, directories: Pick<AppFolders, "home" | "volumes">): boolean {
  const path = hostPathOf(mount, directories);
  if (path === undefined || directories.home === undefined) return false;
  return mount.readOnly ? isWithin(path, directories.home.folder) : overlaps(path, directories.home.folder);
}

/**
 * Whether write access to a path would control what root runs, through a file that `up` reads or through
 * Git's hooks and configuration.
 */
export function controlsProject(
  path: string,
  { folder, readPaths }: Pick<ProjectHome, "folder" | "readPaths">,
): boolean {
  return overlaps(path, `${folder}/.git`) ||
    readPaths.some((read) => isWithin(posix.resolve(folder, read), path));
}

/**
 * Returns the names of the mounts for which the user must choose with `--mount-data` whether to keep the old
 * data, before the application can switch to another project directory. These are the writable mounts of
 * paths in the project. If a deployed application has no writable ones, returns the read-only ones.
 */
function changedMounts(
  directories: AppFolders,
  { services, isDeployed }: { services: readonly Service[]; isDeployed: boolean },
): string[] {
  const kept = projectMounts(directories).filter(({ service, mount }) =>
    services.filter(({ name }) => name === service).flatMap(mountsOf).some(({ target }) =>
      target === mount!.target
    )
  );
  const written = kept.filter(({ mount }) => !mount!.readOnly);
  return (written.length > 0 || !isDeployed ? written : kept)
    .map(({ service, mount }) => mountName({ service, target: mount!.target }));
}
