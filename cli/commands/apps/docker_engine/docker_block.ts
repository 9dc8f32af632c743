/**
 * The Docker block: prevents a habitual `docker compose up` from starting a second instance of a migrated
 * application, on the live files or on Docker's outdated volumes.
 *
 * The stopped containers are kept for a migration back to Docker. They are connected to a nonexistent
 * network, so they cannot start, and placeholder containers occupy the names that Compose would need to
 * replace them. network_block.ts keeps the block in place after the containers are pruned.
 */

import { RootAccess } from "../../../../agent/node/root_access.ts";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { findApplication } from "../../../client/names.ts";
import { isRootOnNode } from "../../../client/on_node.ts";
import type { Io } from "../../../io.ts";
import { formatLines } from "../../../output/mod.ts";
import type { Deployment } from "../deployment/deployment.ts";
import type { DockerBlock, Journal } from "../deployment/changes.ts";
import { type DockerContainer, DockerEngine, isEngineStopped } from "./engine.ts";
import {
  blockNetwork,
  type ComposeConfig,
  composeConfig,
  LABEL,
  networksToBlock,
  unblockNetworks,
} from "./network_block.ts";
import { isOfApplication, labelOf, nameOf } from "./project.ts";
import { serviceWithOtherVersion } from "./versions.ts";

/**
 * The nonexistent network that blocked containers are connected to. Docker's error message shows this name to
 * the user.
 */
const NETWORK = "moved-to-hypercore";
const SUFFIX = "-moved";
/**
 * Temporary suffix in the name of a placeholder container. The placeholder keeps Docker from starting a
 * migrated service by taking the name of the service's container. It has this suffix until that container has
 * stopped and released the name.
 */
const SPARE_SUFFIX = "-placeholder";
/**
 * An empty image for the placeholder containers. The real container's image may be gone, because with the
 * containerd image store each build deletes the previous image.
 * See tools/upstream-bugs/docker-build-deletes-running-image.sh.
 */
const IMAGE = "hypercore-placeholder";

/**
 * Returns the container and network names to occupy so that Docker cannot start a project. `all` lists
 * Docker's containers, and `own` the ones among them that must not start again.
 */
export async function dockerBlockOf(
  deployment: Pick<Deployment, "project" | "options" | "io">,
  { own, all }: Record<"own" | "all", readonly DockerContainer[]>,
): Promise<DockerBlock> {
  const application = deployment.project.application.name;
  const containers = own.filter((each) => !isBlocked(each) || isOfApplication(each, application)).map((
    each,
  ) => isBlocked(each) ? nameOf(each).replace(new RegExp(`${SUFFIX}$`), "") : nameOf(each));
  const options = { ...deployment.options, userHome: deployment.project.userHome };
  // If `docker compose config` fails, assume Compose's default names. The machine may have only the older
  // `docker-compose`.
  const config = await composeConfig({ ...deployment, options }).catch(() => defaultConfig(deployment, own));
  // Docker is kept from starting the project by occupying its container names. Include the names of services
  // that have no container yet. Otherwise, Compose could still start such a service if it uses only external
  // networks.
  const unused = Object.entries(config.services)
    .map(([key, service]) => service.container_name ?? `${config.name}-${key}-1`)
    .filter((name) => !all.some((each) => nameOf(each) === name));
  const others = all.filter(({ Id }) => !own.some((each) => each.Id === Id));
  return { application, containers: [...containers, ...unused], networks: networksToBlock(config, others) };
}

/**
 * Returns a fallback for `docker compose config`, built from Compose's default names and the networks that
 * Compose created for these containers' project.
 */
async function defaultConfig(
  { project: { application }, io }: Pick<Deployment, "project" | "io">,
  containers: readonly DockerContainer[],
): Promise<ComposeConfig> {
  const name = containers.map((each) => labelOf(each, "project")).at(0) ?? application.name;
  const created = await DockerEngine.find(io)!.networks(`com.docker.compose.project=${name}`);
  return {
    name,
    services: Object.fromEntries(application.services.map(({ name }) => [name, {}])),
    networks: Object.fromEntries([`${name}_default`, ...created].map((name) => [name, { name }])),
  };
}

/** Reports whether Docker has a placeholder or a blocked container of an application. Throws `CommandError`. */
export async function hasDockerBlock(application: string, io: Io): Promise<boolean> {
  const engine = DockerEngine.find(io);
  if (engine === undefined) return false;
  return (await engine.labelValues(LABEL)).includes(application) ||
    (await engine.containers()).some((each) => isOfApplication(each, application) && isBlocked(each));
}

/**
 * Reports whether {@linkcode removeUnneededDockerBlock} may have work to do or an error to print. Never
 * throws.
 */
export async function mayHaveDockerBlock(
  application: string,
  { options, io }: Pick<Deployment, "options" | "io">,
): Promise<boolean> {
  if (!isRootOnNode({ options, io })) return false;
  return await hasDockerBlock(application, io).catch((error) => !isEngineStopped(error));
}

export function isBlocked({ NetworkSettings }: DockerContainer): boolean {
  return NetworkSettings?.Networks?.[NETWORK] !== undefined;
}

/**
 * Blocks Docker from starting the projects, and prints a warning for each step that fails. Idempotent.
 * Returns whether all projects are fully blocked.
 */
export async function addDockerBlocks(dockerBlocks: readonly DockerBlock[], io: Io): Promise<boolean> {
  const warnings: string[] = [];
  for (const { application, containers, networks } of dockerBlocks) {
    const owner = { application, engine: DockerEngine.find(io)! };
    const warn = ({ message }: Error) =>
      warnings.push(
        `warning: Docker may be able to start ${application} while it also runs in the cluster: ${message}`,
      );
    await blockContainers(containers, owner).catch(warn);
    for (const name of networks) await blockNetwork(name, owner).catch(warn);
  }
  if (warnings.length > 0) await io.err(formatLines(warnings));
  return warnings.length === 0;
}

/**
 * Creates the placeholder containers for a journaled migration while the project is still running. This is
 * done before the downtime because each `docker create` syncs Docker's whole file system, and so waits for
 * the writes of all other programs. A placeholder whose name is still in use gets a temporary name. Throws
 * `CommandError`.
 */
export async function prepareBlock(
  application: string,
  { engine, journal, io }: { engine: DockerEngine; journal: Journal; io: Io },
): Promise<void> {
  // If an earlier deployment has already blocked Docker from starting the project, do nothing. The block then
  // stays out of this command's undo journal, so a rollback leaves it in place.
  if (await hasDockerBlock(application, io)) return;
  const dockerBlock = journal.changes.covers.find((each) => each.application === application)!;
  dockerBlock.isRaised = true;
  await journal.save();
  const all = await engine.containers();
  const names = dockerBlock.containers.flatMap((name) => {
    const container = all.find((each) => nameOf(each) === name);
    return container === undefined ? [name] : [name + SPARE_SUFFIX, successorName(container, name)];
  });
  // Ignore errors. After the rollout, `addDockerBlocks` creates any missing placeholders and reports failures.
  await createPlaceholders(names, { application, engine }).catch(() => {});
}

/**
 * Keeps the stopped Docker containers of a migrating project from starting during the rollout. Call this
 * after {@linkcode prepareBlock}. The project's networks are kept, because a rollback restarts the containers
 * in them.
 */
export async function blockDuringMove(
  application: string,
  { engine, journal }: { engine: DockerEngine; journal: Journal },
): Promise<void> {
  const dockerBlock = journal.changes.covers.find((each) => each.application === application)!;
  // Ignore a failure to keep Docker from starting the migrated containers. After the rollout,
  // `addDockerBlocks` tries again and reports failures.
  if (dockerBlock.isRaised) {
    await blockContainers(dockerBlock.containers, { application, engine }).catch(() => {});
  }
}

/**
 * Keeps Docker from starting the named containers, and occupies their names with placeholder containers.
 * Idempotent. Throws `CommandError`.
 */
async function blockContainers(
  names: readonly string[],
  { application, engine }: { application: string; engine: DockerEngine },
): Promise<void> {
  if (names.length === 0) return;
  const all = await engine.containers();
  const placeholders = placeholdersIn(all, application);
  const own = names.flatMap((name) =>
    all.filter((each) => !placeholders.includes(each) && [name, name + SUFFIX].includes(nameOf(each)))
      .map((container) => ({ name, container }))
  );
  for (const { name, container } of own) {
    if (!isBlocked(container)) await engine.change(["network", "connect", NETWORK, container.Id]);
    if (nameOf(container) === name) await engine.change(["rename", container.Id, name + SUFFIX]);
  }
  const successors = own.map(({ name, container }) => successorName(container, name));
  const missing = new Set([...names, ...successors]).difference(new Set(placeholders.map(nameOf)));
  for (const name of names) {
    const spare = placeholders.find((each) => nameOf(each) === name + SPARE_SUFFIX);
    if (spare !== undefined && missing.delete(name)) await engine.change(["rename", spare.Id, name]);
  }
  await createPlaceholders([...missing], { application, engine });
}

/**
 * Returns the temporary name that Compose gives the replacement when it recreates the container called
 * `name`.
 */
function successorName({ Id }: DockerContainer, name: string): string {
  return `${Id.slice(0, 12)}_${name}`;
}

async function createPlaceholders(
  names: readonly string[],
  { application, engine }: { application: string; engine: DockerEngine },
): Promise<void> {
  if (names.length === 0) return;
  if ((await engine.inspect("image", [IMAGE])).length === 0) await engine.createEmptyImage(IMAGE);
  for (const name of names) {
    await engine.change([
      "create",
      `--name=${name}`,
      `--label=${LABEL}=${application}`,
      IMAGE,
      `/${NETWORK}`,
    ]);
  }
}

/**
 * Lets Docker use a migrated project's container and network names again while `create` has Compose create
 * the containers. Then blocks the names again, so that the project cannot be started in Docker by accident.
 * If this fails midway, the rollback restores the block.
 */
export async function withoutDockerBlock(
  create: () => Promise<unknown>,
  { application, engine, journal }: { application: string; engine: DockerEngine; journal: Journal },
): Promise<void> {
  const lifted = {
    application,
    containers: placeholdersIn(await engine.containers(), application).map(nameOf),
    networks: await engine.networks(`${LABEL}=${application}`),
  };
  await journal.add("liftedBarriers", lifted);
  await removeDockerBlock(application, engine);
  await create();
  await restoreDockerBlock(lifted, engine);
  journal.changes.liftedBarriers.pop();
  await journal.save();
}

/**
 * Blocks a project in Docker again after {@linkcode withoutDockerBlock} was interrupted, at whatever step.
 * Throws `CommandError`.
 */
export async function restoreDockerBlock(
  { application, containers, networks }: DockerBlock,
  engine: DockerEngine,
): Promise<void> {
  await removeDockerBlock(application, engine);
  await blockContainers(containers, { application, engine });
  for (const name of networks) await blockNetwork(name, { application, engine });
}

function placeholdersIn(containers: readonly DockerContainer[], application: string): DockerContainer[] {
  return containers.filter(({ Config }) => Config.Labels?.[LABEL] === application);
}

/**
 * Lets Docker start a project again after its application was removed from the cluster, unless the cluster
 * has newer data than Docker would use.
 *
 * If the application has run (`hasRun`), Docker must also have the same image versions, because an older
 * version must not open bind-mounted data that a newer one wrote. Does nothing unless run by root on a node.
 * Prints failures as warnings.
 */
export async function removeUnneededDockerBlock(
  application: string,
  { options, api, io, hasRun = true }: Pick<Deployment, "options" | "api" | "io"> & { hasRun?: boolean },
): Promise<void> {
  const engine = DockerEngine.find(io);
  if (engine === undefined || !isRootOnNode({ options, io })) return;
  try {
    if (await findApplication(api, application) !== undefined) return;
    if (!await hasDockerBlock(application, io)) return;
    const { folders } = await api.client(AppService).getFolders({ application });
    const hasNewerData =
      (await new RootAccess(options.dataDir, application).managedDirectories()).length > 0 ||
      folders?.origins.some(({ volume, isIncomplete }) =>
        !isIncomplete && !Object.hasOwn(folders.outdated, volume)
      );
    const service = !hasNewerData && hasRun && folders?.hadRealPaths
      ? await serviceWithOtherVersion(application, { engine, api })
      : undefined;
    if (!hasNewerData && service === undefined) return await removeDockerBlock(application, engine);
    const reason = hasNewerData ? "has its data" : `may have run another version of ${service}`;
    await io.err(formatLines([
      `note: ${application} stays blocked in Docker, because the cluster ${reason}; "hypercore down --to-docker" migrates it back to Docker`,
    ]));
  } catch (error) {
    // If Docker is not running, leave the placeholders that keep it from starting the project. A later
    // "hypercore down" tries again to remove them.
    if (isEngineStopped(error as Error)) return;
    await io.err(formatLines([`warning: Docker may be unable to start ${application}: ${reasonOf(error)}`]));
  }
}

/**
 * Removes the placeholder containers and networks that keep Docker from starting a migrated project.
 * Idempotent. Throws `CommandError`.
 */
export async function removeDockerBlock(
  application: string,
  engine: DockerEngine,
): Promise<void> {
  const containers = await engine.containers();
  const placeholders = placeholdersIn(containers, application);
  if (placeholders.length > 0) await engine.change(["rm", "--volumes", ...placeholders.map(({ Id }) => Id)]);
  for (
    const container of containers.filter((each) =>
      isOfApplication(each, application) ||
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
