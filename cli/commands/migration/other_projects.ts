import { normalizedName } from "../../compose/project_name.ts";
import { realPath } from "../../compose/external_access.ts";
import type { Deployment } from "../apps/deployment/deployment.ts";
import type { ForeignPath } from "../apps/mounts/directories_to_manage.ts";
import {
  type DockerContainer,
  DockerEngine,
  ignoreStopped,
  storedContainers,
} from "../apps/docker_engine/engine.ts";
import { type DockerProject, labelOf, nameOf } from "../apps/docker_engine/project.ts";

/** A migration of several projects, which has already listed Docker's containers. */
interface JointMigration {
  docker: { containers: readonly DockerContainer[] };
  /** The projects that migrate after this one. */
  later: readonly DockerProject[];
}

/**
 * Returns the paths that Docker uses for anything but this project: the directories and bind mounts of other
 * projects, and the bind mounts of running standalone containers. Throws `CommandError` if Docker fails.
 */
export async function pathsInDocker(deployment: Deployment, joint?: JointMigration): Promise<ForeignPath[]> {
  const { project } = deployment;
  return (joint?.docker.containers ?? await allContainers(deployment)).flatMap((container) => {
    const name = labelOf(container, "oneoff") ? labelOf(container, "project") : undefined;
    if (name ? normalizedName(name) === project.application.name : !container.State.Running) return [];
    const owner = name ? `Docker's project ${name}` : `Docker's container ${nameOf(container)}`;
    const isMigrating = joint?.later.some((each) => each.name === name);
    const mounted = container.Mounts.filter(({ Type }) => Type === "bind")
      .map(({ Source }) => ({ path: realPath(Source), owner, isMigrating }));
    const directory = name && labelOf(container, "project.working_dir");
    return directory ? [...mounted, { path: realPath(directory), owner }] : mounted;
  });
}

async function allContainers({ action, io }: Deployment): Promise<DockerContainer[]> {
  const engine = DockerEngine.find(io);
  if (engine === undefined) return [];
  return await engine.containers().catch(ignoreStopped(action)) ?? await storedContainers(io);
}
