/**
 * Handles the volumes that several migrating Docker projects mount. See
 * cli/commands/apps/mounts/shared_volumes.ts.
 */

import { create } from "@bufbuild/protobuf";
import { type SharedVolume, SharedVolumeSchema } from "../../../../proto/gen/hypercore/v1/home_pb.ts";
import { CommandError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment } from "../../apps/deployment/deployment.ts";
import type { Planned } from "../../apps/plan/planned.ts";
import { mountsOfOthers, sharedVolumePath } from "../../apps/mounts/shared_volumes.ts";
import { volumeCopies } from "./choices.ts";
import type { DockerState } from "../../apps/docker_engine/engine.ts";
import type { DockerProject } from "../../apps/docker_engine/project.ts";
import type { MigrationContext } from "./plan.ts";

/**
 * Returns the names of the volumes that are migrated with the Docker `project`, and that projects which are
 * migrated `later` also mount. Throws {@linkcode CommandError} if the volumes cannot be made available to
 * those projects in the meantime.
 */
export function volumesToShare(
  deployment: Deployment,
  { project, later, docker }: {
    project: DockerProject;
    later: readonly DockerProject[];
    docker: DockerState;
  },
): string[] {
  const { project: { application }, isInPlace, action } = deployment;
  const mounted = later.flatMap(({ containers }) => containers).flatMap(({ Mounts }) => Mounts);
  const ofOthers = mountsOfOthers(deployment).map(({ mount }) => mount.source);
  const volumes = volumeCopies({ application, project, docker })
    .filter(({ volume, source }) =>
      mounted.some(({ Name }) => Name === source.Name) && !ofOthers.includes(volume)
    )
    .map(({ volume }) => volume);
  if (volumes.length === 0 || isInPlace) return volumes;
  throw new CommandError(
    `${action}: other projects share its volume ${
      volumes[0]
    }, so that volume must be mounted on this machine; ` +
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

/**
 * Throws {@linkcode CommandError} if a Docker volume would be copied for more than one application, so that
 * they would no longer share it.
 */
export function checkSharedVolumes(
  moves: readonly MigrationContext[],
  { action, docker }: { action: string; docker: DockerState },
): void {
  const owners = new Map<string, string>();
  for (const { project: { application }, move } of moves) {
    const { project } = move;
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
