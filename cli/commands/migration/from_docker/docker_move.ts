/**
 * The steps of `deploy --from-docker`, in order. They never modify Docker's volumes or images, and throw
 * {@linkcode CommandError} on failure.
 */

import { ImageService } from "../../../../proto/gen/hypercore/v1/image_pb.ts";
import { isRootOnNode } from "../../../client/on_node.ts";
import { actionError, CommandError } from "../../../exit.ts";
import type { Interrupt } from "../../../interrupt.ts";
import { formatLines, printable } from "../../../output/mod.ts";
import { pathsOf } from "../../apps/data/managed_directories.ts";
import { knownDirectories } from "../../apps/mounts/known_directories.ts";
import type { Attempt } from "../../apps/plan/planned.ts";
import { blockDuringMove, dockerBlockOf, prepareBlock } from "../../apps/docker_engine/docker_block.ts";
import { moveProblem } from "./choices.ts";
import { stopProject } from "../../apps/docker_engine/containers.ts";
import type { DockerContainer } from "../../apps/docker_engine/engine.ts";
import { holdRoots } from "../../apps/docker_engine/held_roots.ts";
import { takeImage } from "./images.ts";
import { actionOf } from "./mod.ts";
import { unblockCommands } from "../../apps/docker_engine/network_block.ts";
import { exposedServices, type MigrationContext, type MigrationPlan } from "./plan.ts";
import { mountedVolumes, refuseIfPresent } from "./present.ts";
import { nameOf, projectsOf, without } from "../../apps/docker_engine/project.ts";
import { readSeededFilesAgain } from "../../apps/mounts/copies.ts";
import type { Deployment } from "../../apps/deployment/deployment.ts";

/**
 * Records two things in the undo journal for each migration: the directories that will be converted to
 * volumes, and the container and network names that will be occupied so that Docker cannot start the project.
 */
export async function noteDockerBlocks(all: readonly MigrationContext[]): Promise<void> {
  for (const each of all) {
    const { move: { project, docker }, managedPlan, journal } = each;
    await journal.add("covers", {
      ...await dockerBlockOf(each, { own: project.containers, all: docker.containers }),
      paths: pathsOf(managedPlan),
    });
  }
}

/**
 * Imports the Docker project's images into the cluster, and adds their digests to `takeOver` in the
 * deployment request.
 */
export async function takeImages(moving: MigrationContext & Attempt, interrupt: Interrupt): Promise<void> {
  const { move, journal, api, io } = moving;
  const { images } = await api.client(ImageService).listImages({}, { signal: interrupt.signal })
    .catch(api.failure(actionOf(moving), interrupt));
  for (const image of move.images) {
    const name = await takeImage(image, {
      digests: moving.request.takeOver!.imageDigests,
      api,
      interrupt,
      io,
    });
    if (!images.some((each) => each.name === name)) await journal.add("images", name);
  }
}

/**
 * Stops the Docker projects in reverse order. First checks that all plans are still valid, because the prompt
 * and the copying take time; if not, stops nothing. Adds to `afterDowntime` the cleanup that can wait until
 * the site is up again.
 */
export async function stopDocker(
  all: readonly (MigrationContext & Attempt)[],
  { interrupt, afterDowntime }: { interrupt: Interrupt; afterDowntime: AsyncDisposableStack },
): Promise<void> {
  const failure = (moving: MigrationContext) => (error: Error): never => {
    const action = actionOf(moving);
    const isNamed = error instanceof CommandError && error.subject === action;
    throw interrupt.error(action, () => actionError(action, isNamed ? error.reason : error.message));
  };
  const checked = [];
  for (const moving of all) {
    checked.push({ moving, containers: await unchangedContainers(moving).catch(failure(moving)) });
  }
  for (const moving of all) {
    const { move: { application, engine }, journal, io } = moving;
    await prepareBlock(application.name, { engine, journal, io }).catch(failure(moving));
  }
  afterDowntime.use(await holdRoots(checked.flatMap(({ containers }) => containers)));
  for (const { moving, containers } of checked.reverse()) {
    await stopContainers(moving, { containers, signal: interrupt.signal }).catch(failure(moving));
  }
}

/**
 * Records in the undo journal of a migration from Docker that the application and its new volumes are about
 * to be deployed. If a rollback finds no such entry, the application cannot exist yet, so the rollback just
 * restarts Docker's containers without asking the agent.
 */
export async function noteTakeOver({ move, known, journal }: MigrationContext): Promise<void> {
  const { application, copies } = move;
  const { names, slots } = mountedVolumes(application);
  const external = application.services.flatMap(({ externalVolumes }) => externalVolumes);
  const added = names.filter((name) =>
    copies.some(({ volume }) => volume === name) || !external.includes(name)
  );
  await journal.add("takeOvers", {
    application: application.name,
    volumes: { names: added, slots },
    isExposed: exposedServices(move).length > 0,
    servedUntilMs: known.folders?.servedUntilMs,
  });
}

/** Tells the user what to change after a successful migration from Docker. */
export function reportMove(
  { application, project, copies }: MigrationPlan,
  { options, io }: Deployment,
): Promise<void> {
  const jobs = `use "docker exec"${
    copies.length > 0 ? " or read Docker's volumes, which no longer get new data" : ""
  }`;
  return io.err(formatLines([
    `warning: Docker's project ${project.name} stays stopped. Disable any script or unit that starts it with docker compose, and change any backup jobs that ${jobs}`,
    // Only root on a node can run "hypercore down --to-docker", so other users get the manual commands.
    ...isRootOnNode({ options, io }) ? [] : [
      "note: Docker is now blocked from starting the project. These commands would start it in Docker again, without the data written since the migration:",
      ...unblockCommands(application.name).map((command) => `  ${command}`),
    ],
  ]));
}

/**
 * Returns the project's current containers in Docker. Throws if they have changed so that the plan is no
 * longer valid.
 */
async function unchangedContainers(moving: MigrationContext): Promise<DockerContainer[]> {
  const { application, project: planned, copies, others, engine } = moving.move;
  // Fetch the cluster's record of the application's volumes again. The record now says that the volumes which
  // this migration has begun to fill are incomplete. The next check, which refuses to overwrite existing
  // data, then ignores them.
  const known = await knownDirectories(moving.project, moving);
  await refuseIfPresent({ ...moving, known, action: actionOf(moving) });
  const docker = without(others, await engine.state());
  const project = projectsOf(docker).find(({ name }) => name === planned.name) ??
    { ...planned, containers: [] };
  const idsOf = ({ containers }: typeof project) => containers.map(({ Id }) => Id).sort().join();
  const problem = idsOf(project) === idsOf(planned)
    ? moveProblem({ application, project, docker }, copies)
    : "its containers in Docker changed during the migration; try again";
  if (problem !== undefined) throw new CommandError(printable(problem, Infinity));
  return project.containers;
}

async function stopContainers(
  moving: MigrationContext & Attempt,
  { containers, signal }: { containers: DockerContainer[]; signal: AbortSignal },
): Promise<void> {
  const { move: { application: { name, services }, project, engine }, journal, io } = moving;
  signal.throwIfAborted();
  if (containers.some(({ State }) => State.Running)) {
    await io.err(formatLines([`stopping Docker's project ${project.name}`]));
  }
  await stopProject(containers, { services, engine, journal, signal });
  await blockDuringMove(name, { engine, journal });
  // Check that nothing has started the stopped containers again. Compare by name, because Compose may have
  // recreated a container with a new id.
  const names = containers.map(nameOf);
  const revived = (await engine.containers()).find((each) =>
    each.State.Running && names.includes(nameOf(each))
  );
  if (revived !== undefined) {
    throw new CommandError(
      `something has started ${
        nameOf(revived)
      } again during the migration; disable whatever starts that container`,
    );
  }
  readSeededFilesAgain(moving.request.application!, moving.mounts.copies);
}
