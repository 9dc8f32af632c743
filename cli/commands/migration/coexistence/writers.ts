/**
 * Prevents Docker and a cluster application from writing to the same database files, in a bind mount or a
 * managed directory.
 */

import { existsSync } from "node:fs";
import { basename } from "node:path";
import { commonDirectory, dataPaths } from "../../../../agent/spec/directories.ts";
import { isSystemPath, isWithin } from "../../../../agent/spec/mounts.ts";
import { belongsToNode } from "../../../../agent/spec/host/system_paths.ts";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { enteredDirectory } from "../../../compose/managed_directories.ts";
import { realPath } from "../../../compose/external_access.ts";
import { CommandError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment } from "../../apps/deployment/deployment.ts";
import { addDockerBlocks, dockerBlockOf, isBlocked } from "../../apps/docker_engine/docker_block.ts";
import {
  type DockerContainer,
  DockerEngine,
  ignoreStopped,
  storedContainers,
} from "../../apps/docker_engine/engine.ts";
import { isOfApplication, labelOf, nameOf, writtenPaths } from "../../apps/docker_engine/project.ts";

/**
 * A deployment or job that root starts on a node, and whose services bind-mount the project's paths directly.
 */
type Start = Pick<Deployment, "project" | "options" | "action" | "io">;

/** A local path, and the image of a service that writes to it. */
interface WrittenPath {
  path: string;
  image: string;
}

/**
 * Returns the host paths that the application writes to, which {@linkcode blockDocker} needs in order to keep
 * Docker from starting the project. Returns none if Docker is not running. Call this before the services'
 * bind mounts are replaced.
 *
 * Throws {@linkcode CommandError} if a Docker container writes to one of the paths, or could when Docker
 * starts.
 */
export async function planDockerBlock(
  start: Start & Pick<Deployment, "known">,
): Promise<readonly WrittenPath[]> {
  const written = [...start.project.application.services.flatMap(writtenBy), ...movedVolumes(start)];
  return await checkContainers(written, start) === undefined ? [] : written;
}

/**
 * Keeps Docker from starting the project, by occupying its container and network names. Completes the work if
 * an earlier attempt was interrupted. First repeats the check of {@linkcode planDockerBlock} and throws
 * likewise, because the prompt may have been open for a long time.
 */
export async function blockDocker(written: readonly WrittenPath[], start: Start): Promise<void> {
  const containers = await checkContainers(written, start);
  if (containers === undefined) return;
  const live = written.map(({ path }) => path);
  // Select the stopped containers that Docker must be kept from starting again. A container of another Docker
  // project in the same directory is selected only if it writes to the same files as the application.
  const own = containers.filter((each) =>
    isStartedIn(each, start.project) && !each.State.Running &&
    (isOfApplication(each, start.project.application.name) ||
      writtenPaths([each]).some((path) => reachesLiveFiles(path, live)))
  );
  const dockerBlock = await dockerBlockOf(start, { own, all: containers });
  await addDockerBlocks([dockerBlock], start.io);
}

/**
 * Throws {@linkcode CommandError} if a Docker container writes to a path that these services write, or could
 * when Docker starts.
 */
export async function refuseDockerWriters(services: readonly Service[], start: Start): Promise<void> {
  await checkContainers(services.flatMap(writtenBy), start);
}

/**
 * Throws if a Docker container may write to one of the `written` paths. Returns all containers, or undefined
 * if Docker is not running.
 */
async function checkContainers(
  written: readonly WrittenPath[],
  start: Start,
): Promise<DockerContainer[] | undefined> {
  const { project, io } = start;
  const engine = DockerEngine.find(io);
  if (engine === undefined || written.length === 0) return undefined;
  const answer = await askEngine(engine).catch(ignoreStopped(start.action));
  for (const container of answer ?? await storedContainers(io)) {
    const mayWrite = !isBlocked(container) &&
      (answer === undefined || escapesDockerBlock(container, project));
    const path = mayWrite ? contestedPath(container, { written, project }) : undefined;
    if (path !== undefined) throw refusal(container, { ...start, path, answers: answer !== undefined });
  }
  return answer;
}

/**
 * Returns a path that the container and the application must not both write to, if there is one. As in
 * Docker, a different program may share a directory outside the project, such as a media library, or manage a
 * parent directory.
 */
function contestedPath(
  container: DockerContainer,
  { written, project }: { written: readonly WrittenPath[]; project: Start["project"] },
): string | undefined {
  const sources = writtenPaths([container]).filter((each) => !belongsToNode(each)).map(realPath);
  const isOwn = isOfApplication(container, project.application.name);
  return written.find(({ path, image }) =>
    sources.some((source) =>
      reachesLiveFiles(source, [path]) &&
      (isOwn || isWithin(source, project.folder) || programOf(container.Config.Image) === programOf(image))
    )
  )?.path;
}

/**
 * Whether a container could write to files even after Docker is blocked from starting the project. That is so
 * if it is running, or if it belongs to another project and starts with the Docker daemon.
 */
function escapesDockerBlock(container: DockerContainer, project: Start["project"]): boolean {
  return container.State.Running ||
    (container.HostConfig.RestartPolicy.Name === "always" && !isStartedIn(container, project));
}

function refusal(
  container: DockerContainer,
  { path, answers, project, action }: Start & { path: string; answers: boolean },
): CommandError {
  const name = nameOf(container);
  const way = isStartedIn(container, project)
    ? 'migrate the project with "hypercore up --from-docker", or run "docker compose stop"'
    : `run "${commandLine`docker update --restart=no ${name}`}" and "${commandLine`docker stop ${name}`}"`;
  const reason = answers
    ? `Docker's container ${name} writes ${path}, and a second writer could damage the data; ${way}`
    : `this machine's Docker does not respond, and its container ${name} can write ${path}; start Docker, or uninstall it`;
  return new CommandError(printable(`${action}: ${reason}`, Infinity));
}

/**
 * Whether a mount of `source` would include files from one of the `live` directories. Does not open those
 * directories.
 */
function reachesLiveFiles(source: string, live: readonly string[]): boolean {
  if (enteredDirectory(source, live.map((path) => ({ path }))) !== undefined) return true;
  return !isSystemPath(source) && commonDirectory([source], live) !== undefined;
}

function writtenBy({ template }: Service): WrittenPath[] {
  return dataPaths(template).map((path) => ({ path: realPath(path), image: template.imageRef }));
}

/** Returns the directories of the outdated Docker volumes that a migration left on this machine. */
function movedVolumes({ known }: Pick<Deployment, "known">): WrittenPath[] {
  if (!known.isDeployed) return [];
  return (known.folders?.origins ?? []).filter(({ kind, path }) => kind === "docker" && existsSync(path))
    .map(({ path }) => ({ path, image: "" }));
}

/** Lists Docker's containers. Returns undefined if the Docker engine is on another machine. */
async function askEngine(engine: DockerEngine): Promise<DockerContainer[] | undefined> {
  if (!(await engine.address()).startsWith("unix://")) return undefined;
  return await engine.containers();
}

function isStartedIn(container: DockerContainer, { folder }: Start["project"]): boolean {
  return realPath(labelOf(container, "project.working_dir") ?? "/") === folder;
}

/** Returns the name of an image without its registry, owner and version. */
function programOf(image: string): string {
  return basename(image).replace(/[:@].*/, "");
}
