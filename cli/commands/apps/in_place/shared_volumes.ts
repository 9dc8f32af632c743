/**
 * Volumes that several of Docker's projects have shared. Each belongs to the application that has moved in first, and is in place beside the
 * data directory of its home. The others mount that path, like any folder in place. See docs/guides/several-projects.md.
 */

import { dirname, join } from "node:path";
import { create } from "@bufbuild/protobuf";
import { hasEnded } from "../../../../agent/cluster/state/core/instances.ts";
import type { Place } from "../../../../agent/node/root_access.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { ClusterService, MountSchema } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { SharedVolume } from "../../../../proto/gen/hypercore/v1/home_pb.ts";
import { CommandError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment } from "../deployment.ts";
import type { Candidate } from "./candidates.ts";

type Sharer = Pick<Deployment, "project" | "known" | "action">;

/** Returns the real path at which this node shows a shared volume. */
export function sharedVolumePath(volume: string, { options }: Pick<Deployment, "options">): string {
  return `${Deno.realPathSync(options.dataDir)}-shared/${volume}`;
}

/** Creates the folder around such a path. As in Docker, only root gets to the files, which may be private keys. */
export async function createSharedParent(path: string): Promise<void> {
  await Deno.mkdir(dirname(path), { recursive: true, mode: 0o700 });
}

/** Returns the names of an application's own volumes that others share. */
export function ownSharedVolumes({ known }: Pick<Deployment, "known">): string[] {
  return (known.folders?.origins ?? []).filter(({ isShared, isIncomplete }) => isShared && !isIncomplete)
    .map(({ volume }) => volume);
}

/** Returns the shared volumes that a move or `--in-place` would put in place. */
export function sharedCandidates(deployment: Deployment): Candidate[] {
  const { project: { application: { services }, inPlace }, options } = deployment;
  const volumes = options.sharedVolumes ?? (options.inPlace ? ownSharedVolumes(deployment) : []);
  return volumes.flatMap((volume) => {
    const path = sharedVolumePath(volume, deployment);
    const mounts = services.flatMap((service) =>
      service.template!.mounts.filter(({ type, source }) => type === "volume" && source === volume)
        .map(({ target, readOnly }) => ({ service, target, path, isReadOnly: readOnly, isOfProject: false }))
    );
    if (mounts.length === 0 || inPlace.some((each) => each.path === path)) return [];
    return { ...mounts[0], realPath: path, mounts, sharedVolume: volume };
  });
}

/** Returns the mounts of the volumes that other applications share with this one. */
export function mountsOfOthers({ project, known }: Sharer) {
  return project.application.services.flatMap((service) =>
    service.template!.mounts.filter(({ type }) => type === "volume").flatMap((mount) => {
      const shared = known.sharedVolumes.find((each) =>
        [each.volume, each.dockerVolume].includes(mount.source)
      );
      if (shared === undefined) return [];
      // Like any volume that no application has, it can get a new owner.
      const isFree = shared.path === "" && !shared.isUsed && !shared.isOutdated;
      return isFree && mount.source === shared.volume ? [] : { service, mount, shared };
    })
  );
}

/** Replaces those mounts by the paths of the volumes. Throws {@linkcode CommandError} if one would get other files than the current ones. */
export function useSharedVolumes(sharer: Sharer & Pick<Deployment, "options">): void {
  for (const { service, mount, shared } of mountsOfOthers(sharer)) {
    const { source, subpath, target, readOnly } = mount;
    const { mounts, onePerNode } = service.template!;
    const problem = service.isGlobal || onePerNode
      ? `only one node has; let ${service.name} run on one node`
      : absenceOf(shared);
    if (problem !== undefined) {
      throw new CommandError(printable(
        `${sharer.action}: it mounts the volume ${source} of ${shared.application}, which ${problem}`,
        Infinity,
      ));
    }
    const bind = { type: "bind", source: join(shared.path, subpath), target, readOnly };
    // A move validates all applications before the path exists; see `planSharedVolumes`.
    const createSource = sharer.options.plannedInPlace?.some(({ path }) => path === shared.path);
    mounts[mounts.indexOf(mount)] = create(MountSchema, { ...bind, createSource });
  }
}

function absenceOf({ application, path, isOutdated }: SharedVolume): string | undefined {
  if (isOutdated) return 'has returned to Docker; follow it with "hypercore down --to-docker"';
  if (path !== "") return undefined;
  return `is not in place; first run "hypercore up --in-place" for ${application}, as root on a node`;
}

/** Throws {@linkcode CommandError} if other applications run with a shared volume that one of these places shows. */
export async function requireNoSharers(
  places: readonly Place[],
  { known, api, action }: Pick<Deployment, "known" | "api" | "action">,
): Promise<void> {
  for (
    const { path, volume } of places.filter(({ volume }) => ownSharedVolumes({ known }).includes(volume))
  ) {
    const { states } = await api.client(ClusterService).list({}).catch(api.failure(action));
    const user = states.flatMap(({ workloads }) => workloads).find((each) =>
      each.status !== "stopped" && !hasEnded(each) &&
      each.sourceRequest?.mounts.some(({ type, source }) => type === "bind" && isWithin(source, path))
    );
    if (user === undefined) continue;
    const name = user.sourceRequest!.replica?.application ?? user.id;
    throw new CommandError(
      printable(
        `${action}: ${name} would lose the volume ${volume}; first run "hypercore stop ${name}"`,
        Infinity,
      ),
    );
  }
}
