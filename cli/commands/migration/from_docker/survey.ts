/** Inspects Docker and the disk to find out what a migration would involve. Changes nothing. */

import { existsSync } from "node:fs";
import type { IdMaps } from "../../../../agent/node/root_access.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { NodeService } from "../../../../proto/gen/hypercore/v1/node_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { CommandError } from "../../../exit.ts";
import { withElapsedTime } from "../../../output/elapsed_time.ts";
import type { Deployment } from "../../apps/deployment/deployment.ts";
import { projectDirectories } from "../project_directories.ts";
import { containersOf, type MigrationSource, moveProblem, volumeCopies } from "./choices.ts";
import { DockerEngine, type DockerInfo } from "../../apps/docker_engine/engine.ts";
import { findImages } from "./images.ts";
import { leftMountProblem } from "./left_mounts.ts";
import { ownerProblem } from "./owners.ts";
import type { MigrationPlan } from "./plan.ts";
import {
  directoriesOf,
  type DockerProject,
  projectsIn,
  projectsNamed,
  projectsOf,
  without,
  writtenPaths,
} from "../../apps/docker_engine/project.ts";
import { findUnmountedFiles } from "./unmounted_files.ts";
import { idMapsOf, sizeOf } from "./volume_files.ts";
import { realPath } from "../../../compose/external_access.ts";
import { entriesAt } from "../../../../agent/apps/stored_copies/path_contents.ts";

/** The local Docker engine with its current state, and one of its projects. */
export interface FoundDocker extends Pick<MigrationSource, "docker" | "project"> {
  engine: DockerEngine;
  info: DockerInfo;
}

/** What a project's migration needs to know about the other projects that are migrated with it. */
export interface GroupMigration extends FoundDocker, Pick<MigrationPlan, "others"> {
  /**
   * The other projects of the migration that are deployed after this one, or that are stopped without being
   * deployed.
   */
  later: readonly DockerProject[];
  /**
   * Name of another application that must roll out successfully before this application's ports are opened to
   * clients; see `TakeOver.opens_with`.
   */
  opensWith: string;
}

/**
 * Finds the Docker project that a deployment replaces. Throws {@linkcode CommandError} with the bare reason,
 * to which the caller adds a prefix.
 */
export async function findDocker(
  deployment: Pick<Deployment, "project" | "options" | "io">,
): Promise<FoundDocker> {
  const found = await localEngine(deployment.io);
  return { ...found, project: chooseProject(projectsOf(found.docker), deployment) };
}

/**
 * Connects to this machine's Docker engine and reads its state. Throws {@linkcode CommandError} with the bare
 * reason, to which the caller adds a prefix.
 */
export async function localEngine(io: Deployment["io"]): Promise<Omit<FoundDocker, "project">> {
  const engine = DockerEngine.find(io);
  if (engine === undefined) throw new CommandError("the docker command is not in the PATH");
  const address = await engine.address();
  if (!address.startsWith("unix://")) {
    throw new CommandError(
      `the Docker engine is at ${address}; run this command on that machine, with the engine's local socket`,
    );
  }
  const [info, docker] = await Promise.all([engine.info(), engine.state()]).catch((error) => {
    const advice = /permission denied/i.test(error.message) ? "run this command as root" : "start Docker";
    throw new CommandError(`${error.message.replace(/[.?]$/, "")}; ${advice}`);
  });
  return { engine, info, docker };
}

/**
 * Throws {@linkcode CommandError} unless the services would get, and be able to use, all data that their
 * Docker containers have. Call this before the mounts are planned.
 */
export async function requireAllData(
  deployment: Deployment,
  { engine, info, docker, project }: FoundDocker,
): Promise<void> {
  const { project: { application, folder }, api, io } = deployment;
  const images = await engine.inspect("image", [...new Set(project.containers.map(({ Image }) => Image))]);
  const idMaps = has("userns", info) ? idMapsOfEngine(info, io) : undefined;
  const move = { application, project, docker, folder, images, idMaps };
  const { usernsObstacle } = await api.client(NodeService).info({}).catch(
    api.failure("Cannot query the node"),
  );
  const problem = directoryProblem(project, deployment) ?? leftMountProblem(move) ??
    (usernsObstacle === ""
      ? await withElapsedTime(ownerProblem(move), { label: "checking the owners of the files", io })
      : undefined);
  if (problem !== undefined) throw new CommandError(problem);
}

/**
 * Plans the migration of one project. `kept` names the volumes that the cluster already has. Throws
 * {@linkcode CommandError} with the bare reason, to which the caller adds a prefix.
 */
export async function survey(
  deployment: Deployment,
  { engine, info, docker, project, others, kept }: GroupMigration & { kept: readonly string[] },
): Promise<Omit<MigrationPlan, "takeOver">> {
  const move: MigrationSource = {
    application: deployment.project.application,
    docker: without(others, docker),
    project,
  };
  const all = volumeCopies(move);
  const copies = all.filter(({ volume }) => !kept.includes(volume));
  const problem = moveProblem(move, copies);
  if (problem !== undefined) throw new CommandError(problem);
  const idMaps = copies.length > 0 || has("userns", info) ? idMapsOfEngine(info, deployment.io) : undefined;
  const measured = Promise.all(
    copies.map(async (copy) => ({ ...copy, sizeBytes: await sizeOf(copy.source) })),
  );
  return {
    ...move,
    engine,
    others,
    copies: await withElapsedTime(measured, {
      label: "measuring the size of Docker's volumes",
      io: deployment.io,
    }),
    kept: all.filter(({ volume }) => kept.includes(volume)),
    ...await findImages(move, engine),
    unmountedFiles: await withElapsedTime(
      findUnmountedFiles(move.application.services.flatMap((each) => containersOf(each, project)), engine),
      { label: "looking for files outside the volumes", io: deployment.io },
    ),
    idMaps,
  };
}

function chooseProject(
  projects: readonly DockerProject[],
  deployment: Pick<Deployment, "project" | "options" | "io">,
): DockerProject {
  const { name } = deployment.project.application;
  const folders = projectDirectories(deployment);
  const named = projectsNamed(name, { projects, folders });
  if (named.length === 1) return named[0];
  const namesOf = (some: readonly DockerProject[]) => some.map(({ name }) => name).join(", ");
  if (named.length > 1) {
    const given = named.find(({ name }) => name === deployment.options.projectName);
    if (given !== undefined) return given;
    throw new CommandError(`Docker has the projects ${namesOf(named)}; choose one with -p`);
  }
  const [other] = projectsIn(folders, projects);
  if (other !== undefined) {
    throw new CommandError(
      `Docker runs this directory as the project ${other.name}; add ${commandLine`-p ${other.name}`}`,
    );
  }
  const others = projects.length === 0 ? "" : `, only of ${namesOf(projects)}; -p NAME selects one`;
  throw new CommandError(`Docker has no containers or volumes of such a project${others}`);
}

/**
 * Returns an error message if the migration would miss data that Docker's containers wrote to the project's
 * directories. Otherwise returns undefined.
 */
function directoryProblem(
  project: DockerProject,
  { project: { folder, localMounts } }: Deployment,
): string | undefined {
  const other = directoriesOf(project).find((each) =>
    writtenPaths(project.containers).some((path) => isWithin(path, each)) && existsSync(each) &&
    Deno.realPathSync(each) !== folder
  );
  if (other !== undefined) {
    return `Docker's project keeps data in ${other}; run this command in that directory`;
  }
  try {
    for (const { path } of Deno.uid() === 0 ? [] : localMounts) Array.from(entriesAt(realPath(path)));
  } catch (error) {
    return `${(error as Error).message}; run this command as root`;
  }
}

function has(option: string, { SecurityOptions }: DockerInfo): boolean {
  return SecurityOptions?.some((each) => each.startsWith(`name=${option}`)) ?? false;
}

/**
 * Returns the ID mappings that a Docker engine applies to file owners, or undefined if it applies none.
 * Throws {@linkcode CommandError} if they cannot be determined.
 */
export function idMapsOfEngine(info: DockerInfo, io: Deployment["io"]): IdMaps | undefined {
  if (has("rootless", info)) {
    throw new CommandError(
      'rootless Docker remaps the owners of files; copy each volume with tar in a container, and "hypercore volume import" or "export"',
    );
  }
  if (!has("userns", info)) return undefined;
  const rootDir = info.DockerRootDir;
  const maps = idMapsOf(rootDir, {
    subuid: io.readTextFile("/etc/subuid"),
    subgid: io.readTextFile("/etc/subgid"),
  });
  if (maps !== undefined) return maps;
  throw new CommandError(
    `Docker remaps the owners of files (userns-remap), but /etc/subuid and /etc/subgid have no ranges for ${rootDir}`,
  );
}
