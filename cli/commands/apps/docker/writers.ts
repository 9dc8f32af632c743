/** Keeps Docker and an application from opening the same database, in a real path or a covered folder. */

import { readdir } from "node:fs/promises";
import { basename } from "node:path";
import { dataPaths } from "../../../../agent/spec/folders.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { belongsToNode } from "../../../../agent/spec/system_paths.ts";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { ignoreMissing, readIfExists } from "../../../../runtime/lib/files.ts";
import { normalizedName } from "../../../compose/model/project_files.ts";
import { realPath } from "../../../compose/reaches.ts";
import { CommandError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment } from "../deployment.ts";
import { barrierOf, isBlocked, raiseBarriers } from "./barrier.ts";
import { dataRoot, type DockerContainer, DockerEngine } from "./engine.ts";
import { LABEL, reachesLiveFiles } from "./network_barrier.ts";
import { labelOf, nameOf, writtenPaths } from "./project.ts";

/** What root deploys or runs at home. */
type Start = Pick<Deployment, "project" | "options" | "action" | "io">;

/** A path of this machine, and the image of a service that writes it. */
interface WrittenPath {
  path: string;
  image: string;
}

/**
 * Returns the paths that need {@linkcode barDocker}; none if their barrier stands, or Docker does not run. The services must still have
 * their bind mounts. Throws {@linkcode CommandError} if a container of Docker writes one of their paths, or may when Docker starts.
 */
export async function planBarrier(start: Start): Promise<readonly WrittenPath[]> {
  const written = start.project.application.services.flatMap(writtenBy);
  return await checkContainers(written, start) === undefined ? [] : written;
}

/** Keeps Docker from starting the project. Throws like {@linkcode planBarrier}, since a question may have taken long. */
export async function barDocker(written: readonly WrittenPath[], start: Start): Promise<void> {
  const containers = await checkContainers(written, start);
  if (containers === undefined) return;
  const barrier = await barrierOf(start, {
    live: written.map(({ path }) => path),
    project: {
      containers: containers.filter((each) => isStartedIn(each, start.project) && !each.State.Running),
    },
    docker: { containers },
  });
  await raiseBarriers([barrier], start.io);
}

/** Throws like {@linkcode planBarrier}, for these services. */
export async function refuseDockerWriters(services: readonly Service[], start: Start): Promise<void> {
  await checkContainers(services.flatMap(writtenBy), start);
}

/** Throws for a second writer. Returns all containers if Docker runs and lacks the barrier. */
async function checkContainers(
  written: readonly WrittenPath[],
  start: Start,
): Promise<DockerContainer[] | undefined> {
  const { project, project: { application }, io } = start;
  const engine = DockerEngine.find(io);
  if (engine === undefined || written.length === 0) return undefined;
  const answer = await askEngine(engine, application.name);
  for (const container of answer?.containers ?? await storedContainers(io)) {
    const mayWrite = !isBlocked(container) && (answer === undefined || escapesBarrier(container, project));
    const path = mayWrite ? contestedPath(container, { written, project }) : undefined;
    if (path !== undefined) throw refusal(container, { ...start, path, answers: answer !== undefined });
  }
  return answer?.hasBarrier ? undefined : answer?.containers;
}

/**
 * Returns a path that a container must not write beside the application. As in Docker, another program may share a folder outside
 * the project, such as a media library, or manage the folder around it.
 */
function contestedPath(
  container: DockerContainer,
  { written, project }: { written: readonly WrittenPath[]; project: Start["project"] },
): string | undefined {
  const sources = writtenPaths([container]).filter((each) => !belongsToNode(each)).map(realPath);
  const isOwn = normalizedName(labelOf(container, "project") ?? "") === project.application.name;
  return written.find(({ path, image }) =>
    sources.some((source) =>
      reachesLiveFiles(source, [path]) &&
      (isOwn || isWithin(source, project.folder) || programOf(container.Config.Image) === programOf(image))
    )
  )?.path;
}

/** Reports whether a container runs, or starts again with Docker although its project is blocked. */
function escapesBarrier(container: DockerContainer, project: Start["project"]): boolean {
  return container.State.Running ||
    (container.HostConfig.RestartPolicy.Name === "always" && !isStartedIn(container, project));
}

function refusal(
  container: DockerContainer,
  { path, answers, project, action }: Start & { path: string; answers: boolean },
): CommandError {
  const name = nameOf(container);
  const way = isStartedIn(container, project)
    ? 'move the project with "hypercore up --from-docker", or run "docker compose stop"'
    : `run "docker update --restart=no ${name}" and "docker stop ${name}"`;
  const reason = answers
    ? `Docker's container ${name} writes ${path}, and a second writer could damage the data; ${way}`
    : `this machine's Docker does not answer, and its container ${name} can write ${path}; start Docker, or uninstall it`;
  return new CommandError(printable(`${action}: ${reason}`, Infinity));
}

function writtenBy({ template }: Service): WrittenPath[] {
  return dataPaths(template!).map((path) => ({ path: realPath(path), image: template!.imageRef }));
}

/** Returns undefined if the engine does not answer, or is that of another machine. */
async function askEngine(engine: DockerEngine, application: string) {
  try {
    if (!(await engine.address()).startsWith("unix://")) return undefined;
    const [containers, placeholders] = await Promise.all([
      engine.containers(),
      engine.networks(`${LABEL}=${application}`),
    ]);
    return { containers, hasBarrier: placeholders.length > 0 };
  } catch (error) {
    if (!(error instanceof CommandError)) throw error;
  }
}

/** Reads the containers from Docker's disk. They can outlive their engine, or start with it. */
async function storedContainers(io: Start["io"]): Promise<DockerContainer[]> {
  const dir = `${dataRoot(io)}/containers`;
  const ids = await readdir(dir).catch(ignoreMissing) ?? [];
  const texts = await Promise.all(ids.map((id) => readIfExists(`${dir}/${id}/config.v2.json`)));
  return texts.flatMap((text) => text ? JSON.parse(text) : [])
    .map((each) => ({ ...each, Mounts: Object.values(each.MountPoints ?? {}) }));
}

function isStartedIn(container: DockerContainer, { folder }: Start["project"]): boolean {
  return realPath(labelOf(container, "project.working_dir") ?? "/") === folder;
}

/** Returns the name of an image without its registry, owner and version. */
function programOf(image: string): string {
  return basename(image).replace(/[:@].*/, "");
}
