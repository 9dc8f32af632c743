/** What a move does about the volumes that several of its projects mount. See ../in_place/shared_volumes.ts. */

import { create } from "@bufbuild/protobuf";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { type SharedVolume, SharedVolumeSchema } from "../../../../proto/gen/hypercore/v1/home_pb.ts";
import { CommandError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment, DeployTask, Planned } from "../deployment.ts";
import { mountsOfOthers, sharedVolumePath } from "../in_place/shared_volumes.ts";
import { bindsOf } from "../node_folders/binds.ts";
import { rootAccess } from "../mounts/root.ts";
import { volumeCopies } from "./choices.ts";
import type { DockerState } from "./engine.ts";
import type { PlannedMove } from "./places.ts";
import type { DockerProject } from "./project.ts";

/**
 * Returns the names of the volumes that an application brings from Docker's `project`, and that `later` ones mount too. Throws
 * {@linkcode CommandError} if this command can put none in place.
 */
export function volumesToShare(
  deployment: Deployment,
  { project, later, docker }: {
    project: DockerProject;
    later: readonly DockerProject[];
    docker: DockerState;
  },
): string[] {
  const { project: { application }, options, action } = deployment;
  const mounted = later.flatMap(({ containers }) => containers).flatMap(({ Mounts }) => Mounts);
  const ofOthers = mountsOfOthers(deployment).map(({ mount }) => mount.source);
  const volumes = volumeCopies({ application, project, docker })
    .filter(({ volume, source }) =>
      mounted.some(({ Name }) => Name === source.Name) && !ofOthers.includes(volume)
    )
    .map(({ volume }) => volume);
  if (volumes.length === 0 || (options.inPlace !== false && rootAccess(deployment))) return volumes;
  throw new CommandError(
    `${action}: other projects share its volume ${volumes[0]}, which must be in place for that; ` +
      "run this as root on a node, without --no-in-place, --api, --context and --token",
  );
}

/** Returns the volumes that a planned application shares, as the cluster will report them. */
export function plannedSharedVolumes(plan: Planned): SharedVolume[] {
  const { name: application, sources } = plan.project.application;
  return sources!.copies.filter(({ isShared }) => isShared).map(({ volume, dockerVolume }) =>
    create(SharedVolumeSchema, { application, volume, dockerVolume, path: sharedVolumePath(volume, plan) })
  );
}

/** Returns the task that keeps the services from ever starting on an empty folder in place of a shared volume. */
export function planSharedVolumes({ project, known }: Deployment): DeployTask {
  const paths = known.sharedVolumes.map(({ path }) => path).filter(Boolean);
  return {
    beforeRollout() {
      for (const { mount } of bindsOf(project.application.services)) {
        if (paths.some((path) => isWithin(mount.source, path))) mount.createSource = false;
      }
      return Promise.resolve();
    },
  };
}

/** Throws {@linkcode CommandError} if several applications would still have one of Docker's volumes, or each a copy of it. */
export function checkSharedVolumes(
  moves: readonly PlannedMove[],
  { action, docker }: { action: string; docker: DockerState },
): void {
  const owners = new Map<string, string>();
  for (const { project: { application }, replaced: project } of moves) {
    for (const { source: { Name } } of volumeCopies({ application, project, docker })) {
      const owner = owners.get(Name) ?? project.name;
      owners.set(Name, owner);
      if (owner === project.name) continue;
      throw new CommandError(printable(
        `${action}: ${owner} and ${project.name} would no longer share the volume ${Name}; give it "name: ${Name}" in both ` +
          "Compose files, or else put the services that mount it into one project",
        Infinity,
      ));
    }
  }
}
