/**
 * Handles volumes that several Docker projects shared before they were migrated. Each volume belongs to the
 * application that was migrated first, and is mounted beside the data directory on that application's home
 * node. The other applications bind-mount that path, like any managed directory. See
 * docs/guides/moving-in.md.
 */

import { join } from "node:path";
import { create } from "@bufbuild/protobuf";
import { hasEnded } from "../../../../agent/cluster/core/instances.ts";
import type { ManagedDirectory } from "../../../../agent/node/root_access.ts";
import { ClusterService, MountSchema } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { SharedVolume } from "../../../../proto/gen/hypercore/v1/home_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { actionError, CommandError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { rootAccess } from "../deployment/root.ts";
import { needsManagedMount } from "../../../../runtime/volumes/mount_table.ts";

type Sharer = Pick<Deployment, "project" | "known" | "action">;

/** Returns the host path at which this node mounts a shared volume. */
export function sharedVolumePath(volume: string, { options }: Pick<Deployment, "options">): string {
  return `${Deno.realPathSync(options.dataDir)}-shared/${volume}`;
}

/** Returns the names of the application's own volumes that other applications also mount. */
export function ownSharedVolumes({ known }: Pick<Deployment, "known">): string[] {
  return (known.folders?.origins ?? []).filter(({ isShared, isIncomplete }) => isShared && !isIncomplete)
    .map(({ volume }) => volume);
}

/**
 * Returns the volumes that this project shares with Docker projects that will be migrated later, each with
 * the host path at which it will be mounted for them. Throws {@linkcode CommandError} if this node cannot
 * mount one there.
 */
export async function planSharedVolumes(deployment: Deployment): Promise<{ path: string; volume: string }[]> {
  const all = (deployment.options.sharedVolumes ?? []).map((volume) => ({
    path: sharedVolumePath(volume, deployment),
    volume,
  }));
  for (const { path, volume } of all) {
    const blocker = await rootAccess(deployment)!.managedDirectoryBlocker(path);
    if (blocker === undefined) continue;
    throw new CommandError(printable(
      `${deployment.action}: other projects cannot share its volume ${volume} at ${path}: ${blocker}; ` +
        "change that, or put the services that mount it into one project",
      Infinity,
    ));
  }
  return all;
}

/** Returns this application's mounts of shared volumes that belong to other applications. */
export function mountsOfOthers({ project, known }: Sharer) {
  return project.application.services.flatMap((service) =>
    service.template.mounts.filter(({ type }) => type === "volume").flatMap((mount) => {
      const shared = known.sharedVolumes.find((each) =>
        [each.volume, each.dockerVolume].includes(mount.source)
      );
      if (shared === undefined) return [];
      // This application may take over another application's shared volume if three conditions hold: the
      // volume is not mounted at a host path, its owner does not use it, and its data is not outdated.
      const isFree = shared.path === "" && !shared.isUsed && !shared.isOutdated;
      return isFree && mount.source === shared.volume ? [] : { service, mount, shared };
    })
  );
}

/**
 * Replaces mounts of other applications' shared volumes with bind mounts of the volumes' host paths. Throws
 * {@linkcode CommandError} if a service would not get the volume's current files.
 */
export function useSharedVolumes(sharer: Sharer & Pick<Deployment, "options">): void {
  for (const { service, mount, shared } of mountsOfOthers(sharer)) {
    const { source, subpath, target, readOnly } = mount;
    const { mounts, onePerNode } = service.template;
    const problem = service.isGlobal || onePerNode
      ? `exists on only one node; let ${service.name} run on one node`
      : absenceOf(shared);
    if (problem !== undefined) {
      throw new CommandError(printable(
        `${sharer.action}: it mounts the volume ${source} of ${shared.application}, which ${problem}`,
        Infinity,
      ));
    }
    const bind = { type: "bind" as const, source: join(shared.path, subpath), target, readOnly };
    // In a migration from Docker, the shared volume is mounted at this host path only after all applications
    // have been validated. So allow the path to be missing for now.
    const createSource = sharer.options.fromDocker;
    mounts[mounts.indexOf(mount)] = create(MountSchema, { ...bind, createSource });
  }
}

function absenceOf({ application, path, isOutdated }: SharedVolume): string | undefined {
  if (isOutdated) {
    return 'was migrated back to Docker; migrate this project back too, with "hypercore down --to-docker"';
  }
  if (path !== "") return undefined;
  return `is not mounted on any node; first run "${commandLine`hypercore checkout ${application} DIR`}" as root on a node`;
}

/**
 * Throws {@linkcode CommandError} if another running application uses one of these shared volumes, or can
 * write to one of these managed directories. Ignores the applications in `except`, which are being removed
 * too.
 */
export async function requireNoSharers(
  managedDirectories: readonly ManagedDirectory[],
  { known, api, action, except }: Pick<Deployment, "known" | "api" | "action"> & {
    except?: readonly string[];
  },
): Promise<void> {
  const { states } = await api.client(ClusterService).list({}).catch(api.failure(action));
  const running = states.filter(({ node }) => node?.id === known.nodeId).flatMap(({ workloads }) => workloads)
    .filter((each) => each.status !== "stopped" && !hasEnded(each));
  for (const { path, volume, application } of managedDirectories) {
    const isShared = ownSharedVolumes({ known }).includes(volume);
    const user = running.find(({ sourceRequest: request }) =>
      request?.replica?.application !== application &&
      !except?.includes(request?.replica?.application ?? "") &&
      request?.mounts.some(({ type, source, readOnly }) =>
        type === "bind" && (isShared || !readOnly) && needsManagedMount(source, { path })
      )
    );
    if (user === undefined) continue;
    const name = user.sourceRequest!.replica?.application ?? user.id;
    const joint = except && user.sourceRequest!.replica
      ? `, or add "${commandLine`--with ${name}`}" to migrate both`
      : "";
    const remedy = `first run "${commandLine`hypercore stop ${name}`}"${joint}`;
    throw actionError(action, printable(`${name} would lose the volume ${volume}; ${remedy}`, Infinity));
  }
}
