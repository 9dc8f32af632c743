/**
 * Prepares Docker's containers and volumes to receive the data in a migration back to Docker. The functions
 * throw an Error on failure.
 */

import type { Destination } from "../../../../agent/node/root_access.ts";
import { isDirectoryVolume } from "../../../../agent/spec/home/mount_sources.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { slotId, slotVolumeName } from "../../../../runtime/volumes/generated_names.ts";
import { composeFlags, composeInput } from "../../../current_project/mod.ts";
import { removeDockerBlock, withoutDockerBlock } from "../../apps/docker_engine/docker_block.ts";
import { containersOf, volumesOf } from "../from_docker/choices.ts";
import { DockerEngine, type DockerState, type DockerVolume } from "../../apps/docker_engine/engine.ts";
import {
  type DockerProject,
  labelOf,
  nameOf,
  projectsNamed,
  projectsOf,
  writtenPaths,
} from "../../apps/docker_engine/project.ts";
import { findDocker, idMapsOfEngine, localEngine } from "../from_docker/survey.ts";
import { commonDirectory } from "../../../../agent/spec/directories.ts";
import { isSystemPath } from "../../../../agent/spec/mounts.ts";
import { formatLines } from "../../../output/mod.ts";
import { serviceNameOf } from "../../../parse/values.ts";
import type { Journal } from "../../apps/deployment/changes.ts";
import { mountsOfOthers } from "../../apps/mounts/shared_volumes.ts";
import { projectDirectories } from "../project_directories.ts";
import type { ReturningProject } from "./returning_project.ts";

/** Keeps a `pull_policy` such as `always` or `build` from replacing the images that ran in the cluster. */
const KEEP_IMAGES = "--pull=missing";

/** The fields needed to find and run a project in Docker. */
type ProjectLocation = Pick<ReturningProject, "options" | "io"> & {
  project: { application: { name: string }; folder: string };
  /** Compose keys of the services to run. Defaults to the services of the active profiles. */
  services?: readonly string[];
};

/**
 * Returns, for each cluster volume, the directory of the Docker volume into which its data is copied. Omits
 * the volumes that go to one of the host directories in `folders`. Returns an empty list if the machine has
 * no Docker.
 *
 * Also runs Compose to create missing containers, because Docker creates anonymous volumes only with their
 * container. Compose also replaces containers that have outdated images, so that a reboot cannot start them.
 */
export async function volumeDestinations(
  leaving: ReturningProject & { journal: Journal; folders: readonly Destination[] },
  signal: AbortSignal,
): Promise<Destination[]> {
  const { project: { application: { name: application, services } }, folders, io } = leaving;
  const names = leaving.volumes.map(({ name }) => name)
    .filter((name) => !folders.some(({ volume }) => volume === name));
  if (DockerEngine.find(io) === undefined) return [];
  const { engine, info, docker: before } = await localEngine(io);
  if (names.length === 0 && !projectOf(before, leaving)?.containers.length) return [];
  const idMaps = names.length > 0 ? idMapsOfEngine(info, io) : undefined;
  await io.err("creating Docker's containers and volumes\n");
  const external = [
    ...names.filter((name) => services.some(({ externalVolumes }) => externalVolumes.includes(name))),
    // Also create the volumes that this project shares with another application which migrates back in the
    // same command. That application may be migrated later, if it needs one of this project's networks.
    ...mountsOfOthers(leaving).filter(({ shared }) => leaving.together.includes(shared.application))
      .map(({ mount }) => mount.source),
  ];
  for (const name of external) await engine.change(["volume", "create", name]);
  const keys = Object.keys(leaving.compose?.config.services ?? {})
    .filter((key) => services.some(({ name }) => name === serviceNameOf(key)));
  const create = [...composeFlags(leaving.options, io), "create", KEEP_IMAGES, "--", ...keys];
  await withoutDockerBlock(() => engine.compose(create, { home: leaving.options.userHome, signal }), {
    application,
    engine,
    journal: leaving.journal,
  }).catch(async (cause) => {
    throw await withMissingNetworks(cause, { leaving, engine });
  });
  const { docker, project } = await findDocker(leaving);
  const found = new Map<string, Destination>();
  for (const service of services) {
    for (const [at, container] of containersOf(service, project).entries()) {
      for (const [target, source] of volumesOf(container, docker)) {
        const volume = service.template.mounts.find((each) => each.target === target)?.source ??
          slotVolumeName(
            slotId({ application, service: service.name, slot: service.isGlobal ? leaving.nodeId : at + 1 }),
            target,
          );
        if (!names.includes(volume) || source.Options?.type === "tmpfs") continue;
        const path = await directoryOf(source);
        const isShifted = container.HostConfig.UsernsMode !== "host";
        found.set(path, { path, volume, isPrivate: true, idMaps: isShifted ? idMaps : undefined });
      }
    }
  }
  for (const volume of new Set(names).difference(new Set(found.values().map(({ volume }) => volume)))) {
    const source = await unmountedVolume(volume, { ...leaving, engine, projectName: project.name });
    if (source === undefined) continue;
    const path = await directoryOf(source);
    if (found.has(path)) {
      throw new Error(
        `Docker's volume ${source.Name} cannot take both ${found.get(path)!.volume} and ${volume}. ` +
          'Run "hypercore volume remove" for the one that you do not need, which deletes its data',
      );
    }
    found.set(path, { path, volume, isPrivate: true, idMaps });
    await io.err(
      formatLines([`no active service mounts ${volume}; its data goes to Docker's volume ${source.Name}`]),
    );
  }
  return [...found.values()];
}

/**
 * During a migration back to Docker, finds or creates the Docker volume for a cluster volume that none of the
 * new Docker containers mounts. The Docker volume gets the name and labels that Compose expects. Returns
 * undefined if an earlier attempt already wrote the data to a directory.
 */
async function unmountedVolume(
  volume: string,
  { engine, projectName, ...leaving }: ReturningProject & { engine: DockerEngine; projectName: string },
): Promise<DockerVolume | undefined> {
  const application = leaving.project.application.name;
  const declared = Object.entries(leaving.compose?.config.volumes ?? {}).find(([, { name }]) =>
    name === volume
  );
  const suffix = volume.startsWith(`${application}_`) ? volume.slice(application.length + 1) : undefined;
  const name = declared === undefined && suffix !== undefined ? `${projectName}_${suffix}` : volume;
  const [present] = await engine.inspect("volume", [name]);
  if (present === undefined) {
    const isReturned = Object.hasOwn(leaving.known.folders?.outdated ?? {}, volume);
    if (isReturned && isDirectoryVolume(volume, application)) return undefined;
    const labels = { project: projectName, volume: declared?.[0] ?? suffix ?? volume };
    const flags = Object.entries(labels).map(([key, value]) => `--label=com.docker.compose.${key}=${value}`);
    await engine.change(["volume", "create", ...flags, "--", name]);
    return (await engine.inspect("volume", [name]))[0];
  }
  // Reuse an existing Docker volume only if the Compose files declare it or it belongs to this project. A
  // client with an API token can choose the names of cluster volumes, and must not be able to overwrite
  // another project's data that way.
  if (declared !== undefined || labelOf(present, "project") === projectName) return present;
  throw new Error(
    `Docker's volume ${name} does not belong to the project ${projectName}, so it cannot take the data of ${volume}. ` +
      `Remove one of the two volumes. "${commandLine`hypercore volume export ${volume}`}" saves the cluster's data`,
  );
}

async function directoryOf({ Name, Mountpoint, Driver, Options }: DockerVolume): Promise<string> {
  if (Driver !== "local" || Object.keys(Options ?? {}).length > 0) {
    throw new Error(`Docker's volume ${Name} is not a plain directory; remove it from Docker`);
  }
  return await Deno.realPath(Mountpoint);
}

/**
 * Throws if Docker is running a container of the project, or any container that can write to these
 * destinations.
 */
export async function requireStopped(
  destinations: readonly Destination[],
  leaving: ProjectLocation,
): Promise<void> {
  const docker = await stateOf(leaving);
  const own = projectOf(docker, leaving)?.containers ?? [];
  const paths = destinations.map(({ path }) => path);
  const running = docker.containers.filter((each) =>
    each.State.Running && (own.includes(each) || each.Mounts.some(({ Source }) => paths.includes(Source)) ||
      commonDirectory(writtenPaths([each]).filter((path) => !isSystemPath(path)), paths) !== undefined)
  ).map(nameOf);
  if (running.length > 0) {
    throw new Error(
      `running Docker containers use files that the migration would replace; run "${commandLine`docker stop ${running}`}"`,
    );
  }
}

/**
 * Lets Docker start the project again by removing the placeholders that block it. Also restores the restart
 * policies from the Compose files, which the migration from Docker had changed.
 */
export async function restorePolicies(leaving: ProjectLocation, signal: AbortSignal): Promise<void> {
  const docker = await stateOf(leaving);
  const project = projectOf(docker, leaving);
  const engine = DockerEngine.find(leaving.io)!;
  if (engine !== undefined) await removeDockerBlock(leaving.project.application.name, engine);
  if (project === undefined) return;
  const config = ["config", "--format=json", "--", ...leaving.services ?? []];
  const { services } = JSON.parse(
    await engine.compose([...composeFlags(leaving.options, leaving.io), ...config], {
      home: leaving.options.userHome,
      signal,
    }),
  );
  for (const container of project.containers) {
    const service = services[labelOf(container, "service")!];
    if (service !== undefined) {
      await engine.change(["update", `--restart=${policyOf(service)}`, container.Id]);
    }
  }
}

/**
 * Runs `docker compose up -d`, skipping the services whose cluster names are in `except`. Returns false if
 * the machine has no Docker.
 */
export async function startProject(
  { options, services, io }: ProjectLocation,
  { except, recreates, signal }: { except: readonly string[]; recreates?: boolean; signal: AbortSignal },
): Promise<boolean> {
  const engine = DockerEngine.find(io);
  if (engine === undefined) return false;
  const flags = composeFlags(options, io);
  const run = { home: options.userHome, signal };
  const keys = services ??
    (await engine.compose([...flags, "config", "--services"], run)).split("\n").filter(Boolean);
  const wanted = keys.filter((key) => !except.includes(serviceNameOf(key)));
  const up = ["up", "--detach", KEEP_IMAGES, ...recreates ? ["--force-recreate"] : []];
  await engine.compose([...flags, ...up, "--", ...wanted], run);
  return true;
}

/** Returns the restart policy that Compose gives a service's containers, in the syntax of `docker update`. */
function policyOf(
  { restart = "no", deploy }: {
    restart?: string;
    deploy?: { restart_policy?: { condition?: string; max_attempts?: number } };
  },
): string {
  if (deploy?.restart_policy === undefined) return restart;
  const { condition = "none", max_attempts: attempts } = deploy.restart_policy;
  return { none: "no", any: "always" }[condition] ?? (attempts ? `${condition}:${attempts}` : condition);
}

async function stateOf({ io }: ProjectLocation): Promise<DockerState> {
  return await DockerEngine.find(io)?.state() ?? { containers: [], volumes: [] };
}

function projectOf(docker: DockerState, leaving: ProjectLocation): DockerProject | undefined {
  const named = projectsNamed(leaving.project.application.name, {
    projects: projectsOf(docker),
    folders: projectDirectories(leaving),
  });
  const { projectName } = composeInput(leaving.options, leaving.io);
  return named.find(({ name }) => name === projectName) ?? named.at(0);
}

/**
 * Adds a remedy to a Compose error if Docker lacks external networks of the project, for example because the
 * project that owned them was removed.
 */
async function withMissingNetworks(
  error: Error,
  { leaving, engine }: { leaving: ReturningProject; engine: DockerEngine },
): Promise<Error> {
  const external = Object.values(leaving.compose?.config.networks ?? {}).filter((each) => each.external)
    .map(({ name }) => name);
  const present = await engine.inspect("network", external).catch(() => undefined);
  const commands = external.filter((name) => present?.every(({ Name }) => Name !== name))
    .map((name) => `"${commandLine`docker network create ${name}`}"`);
  if (commands.length === 0) return error;
  const remedy = `Docker lacks an external network of the project. Run ${
    commands.join(" and ")
  }, and try again`;
  return new Error(`${error.message.trim()}. ${remedy}`, { cause: error });
}
