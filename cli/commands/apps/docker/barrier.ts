/**
 * Keeps a habitual `docker compose up` from starting a second database on an application's real paths or covered folders.
 * The stopped containers stay, for the way back. They join a network that does not exist, so they cannot start, and placeholders take the
 * names that Compose needs to replace them. network_barrier.ts holds once they are pruned.
 */

import { RootAccess } from "../../../../agent/node/root_access.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { findApplication } from "../../../client/names.ts";
import { normalizedName } from "../../../compose/model/project_files.ts";
import type { Io } from "../../../io.ts";
import { formatLines } from "../../../output/mod.ts";
import type { Deployment } from "../deployment.ts";
import type { Barrier, Journal, LiftedBarrier } from "../journal/changes.ts";
import { isRootOnNode } from "../mounts/root.ts";
import { type DockerContainer, DockerEngine, type DockerState, isEngineStopped } from "./engine.ts";
import {
  blockNetwork,
  LABEL,
  networksToBlock,
  reachesLiveFiles,
  unblockNetworks,
} from "./network_barrier.ts";
import { type DockerProject, labelOf, nameOf, writtenPaths } from "./project.ts";

/** Docker's error shows this name. */
const NETWORK = "moved-to-hypercore";
const SUFFIX = "-moved";

/** Returns what to block, lest Docker write to the `live` folders. `project` is what it has of the application. */
export async function barrierOf(
  deployment: Pick<Deployment, "project" | "options" | "io">,
  { live, project, docker }: {
    live: readonly string[];
    project?: Pick<DockerProject, "containers">;
    docker: Pick<DockerState, "containers">;
  },
): Promise<Barrier> {
  const own = project?.containers ?? [];
  const others = docker.containers.filter(({ Id }) => !own.some((each) => each.Id === Id));
  const writers = own.filter((each) =>
    !isBlocked(each) &&
    writtenPaths([each]).some((path) => reachesLiveFiles(path, live))
  );
  const application = deployment.project.application.name;
  const networks = await networksToBlock(deployment, { live, others })
    .catch(warnUnblocked(application, deployment.io));
  return {
    application,
    writers: writers.map((each) => ({ id: each.Id, name: nameOf(each) })),
    networks: networks ?? [],
  };
}

export function isBlocked({ NetworkSettings }: DockerContainer): boolean {
  return NetworkSettings?.Networks?.[NETWORK] !== undefined;
}

/** Blocks projects. Can be repeated, and reports what it cannot do. */
export async function raiseBarriers(barriers: readonly Barrier[], io: Io): Promise<void> {
  for (const { application, writers, networks } of barriers) {
    const owner = { application, engine: DockerEngine.find(io)! };
    for (const { id, name } of writers) await block(id, { ...owner, name }).catch(warnUnblocked(name, io));
    for (const name of networks) await blockNetwork(name, owner).catch(warnUnblocked(application, io));
  }
}

/** Returns a handler for the error that leaves a project or container without its barrier. */
function warnUnblocked(name: string, io: Io): (error: Error) => Promise<void> {
  return ({ message }) =>
    io.err(formatLines([`warning: Docker may be able to start ${name} on the live files: ${message}`]));
}

async function block(
  id: string,
  { name, application, engine }: { name: string; application: string; engine: DockerEngine },
): Promise<void> {
  const [container] = await engine.inspect("container", [id]);
  if (container === undefined) return;
  if (nameOf(container) === name) await engine.change(["rename", id, name + SUFFIX]);
  // An image that Compose has built would make a placeholder a part of the project.
  const flags = [
    `--label=${LABEL}=${application}`,
    "--label=com.docker.compose.project=",
    `--entrypoint=/${NETWORK}`,
  ];
  // Compose creates the successor of a container under the second name.
  for (const taken of [name, `${id.slice(0, 12)}_${name}`]) {
    if ((await engine.inspect("container", [taken])).length > 0) continue;
    await engine.change(["create", `--name=${taken}`, ...flags, container.Image]);
  }
  await engine.change(["network", "connect", NETWORK, id]);
}

/** Lets Compose create the containers of an application's project, and blocks them again. After a failure, undoing the journal does that. */
export async function withoutBarrier(
  create: () => Promise<unknown>,
  { application, engine, journal }: { application: string; engine: DockerEngine; journal: Journal },
): Promise<void> {
  const lifted = {
    application,
    names: placeholdersIn(await engine.containers(), application).map(nameOf),
    networks: await engine.networks(`${LABEL}=${application}`),
  };
  await journal.add("liftedBarriers", lifted);
  await liftBarrier(application, engine);
  await create();
  await restoreBarrier(lifted, engine);
  journal.changes.liftedBarriers.pop();
  await journal.save();
}

/** Blocks again what {@linkcode withoutBarrier} has freed, wherever that was interrupted. Throws `CommandError`. */
export async function restoreBarrier(
  { application, names, networks }: LiftedBarrier,
  engine: DockerEngine,
): Promise<void> {
  await liftBarrier(application, engine);
  for (const each of await engine.inspect("container", names)) {
    await block(each.Id, { name: nameOf(each), application, engine });
  }
  for (const name of networks) await blockNetwork(name, { application, engine });
}

function placeholdersIn(containers: readonly DockerContainer[], application: string): DockerContainer[] {
  return containers.filter(({ Config }) => Config.Labels?.[LABEL] === application);
}

/**
 * Lets Docker have the real paths of an application that no longer exists. The barrier of a covered folder stays until that is released.
 * Does nothing unless root calls the agent of this machine, and reports what fails.
 */
export async function liftUnneededBarrier(
  application: string,
  { options, api, io }: Pick<Deployment, "options" | "api" | "io">,
): Promise<void> {
  const engine = DockerEngine.find(io);
  if (engine === undefined || !isRootOnNode({ options, io })) return;
  try {
    if ((await new RootAccess(options.dataDir, application).covers()).length > 0) return;
    if (await findApplication(api, application) === undefined) await liftBarrier(application, engine);
  } catch (error) {
    // Compose's error then advises "hypercore down", which tries again.
    if (isEngineStopped(error as Error)) return;
    await io.err(formatLines([`warning: Docker may be unable to start ${application}: ${reasonOf(error)}`]));
  }
}

/** Lets Docker run the project of an application again. Can be repeated. Throws `CommandError`. */
export async function liftBarrier(
  application: string,
  engine: DockerEngine,
): Promise<void> {
  const containers = await engine.containers();
  const placeholders = placeholdersIn(containers, application);
  if (placeholders.length > 0) await engine.change(["rm", "--volumes", ...placeholders.map(({ Id }) => Id)]);
  for (
    const container of containers.filter((each) =>
      normalizedName(labelOf(each, "project") ?? "") === application ||
      placeholders.some(({ Name }) => Name + SUFFIX === each.Name)
    )
  ) {
    const { Id } = container;
    const name = nameOf(container);
    if (name.endsWith(SUFFIX)) await engine.change(["rename", Id, name.slice(0, -SUFFIX.length)]);
    if (isBlocked(container)) {
      await engine.change(["network", "disconnect", "--force", NETWORK, Id]);
    }
  }
  await unblockNetworks(containers, { application, engine });
}
