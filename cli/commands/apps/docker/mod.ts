/**
 * Moves a project from Docker Compose into the cluster: `deploy --from-docker`. This file plans the move, and docker_move.ts makes it.
 * Without the flag, notice.ts keeps a first deployment from starting empty. See docs/decisions/moving-in.md.
 */

import { create } from "@bufbuild/protobuf";
import { isSystemPath } from "../../../../agent/spec/mounts.ts";
import { TakeOverSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { bareHost, isLoopback } from "../../../../runtime/lib/hosts.ts";
import { apiUrl, sshDestination } from "../../../client/mod.ts";
import { CommandError, UsageError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment, DeployTask } from "../deployment.ts";
import { DockerMove } from "./docker_move.ts";
import { DockerEngine } from "./engine.ts";
import { findImages, pulledDigests } from "./images.ts";
import { hostnamesOf, type Move, moveProblem, portsOf, volumeCopies } from "./choices.ts";
import { projectFolders } from "./notice.ts";
import { type MovePlan, planJson, planText, planWarnings } from "./plan.ts";
import { refuseIfPresent } from "./present.ts";
import { type DockerProject, projectsIn, projectsNamed, projectsOf } from "./project.ts";
import { type IdMaps, idMapsOf, sizeOf } from "./volume_files.ts";

/** Plans `deploy --from-docker`. Throws {@linkcode CommandError} if the move cannot work. */
export async function planMove(deployment: Deployment): Promise<DeployTask> {
  const { project, io } = deployment, { application } = project;
  const action = `Cannot move "${application.name}" from Docker`;
  const refusal = (reason: string) => new CommandError(`${action}: ${printable(reason, Infinity)}`);
  if (deployment.services.length > 0) {
    throw new UsageError(`${action}: --from-docker moves a whole project; name no services`);
  }
  const isLocal = isLocalApi(deployment), folder = isLocal ? undefined : nodeFolder(deployment);
  if (folder !== undefined) {
    throw refusal(
      `it mounts ${folder} of this machine, and the agent at ${deployment.api.address} may be on another; ` +
        "make this machine a node, and run the command without --api and --context",
    );
  }
  const kept = await refuseIfPresent({ ...deployment, action });
  const engine = DockerEngine.find(io);
  if (engine === undefined) throw refusal("there is no program docker in the PATH");
  const plan = await survey(deployment, { engine, kept }).catch((error) => {
    throw error instanceof CommandError ? refusal(error.message) : error;
  });
  project.builds = project.builds.filter(({ image }) =>
    !plan.images.some(({ imageRef }) => imageRef === image)
  );
  await io.err(planWarnings(plan));
  const takeOver = create(TakeOverSchema, {
    hostnames: hostnamesOf(plan),
    imageDigests: pulledDigests(plan.images),
    ports: isLocal ? portsOf(plan.project) : [],
  });
  const move = new DockerMove(plan, { ...deployment, action, engine });
  // Such a service would be refused before its image is there.
  const neverPulls = plan.images.some(({ services }) =>
    services.some(({ pullPolicy }) => pullPolicy === "never")
  );
  return {
    paragraph: { text: planText(plan), needsConsent: true },
    json: { fromDocker: planJson(plan) },
    request: {
      takeOver,
      ...neverPulls && { pullPolicy: "missing" },
    },
    check: (filling) => move.checkRoom(filling),
    prepare: ({ interrupt }) => move.takeImages(takeOver.imageDigests, interrupt),
    stop: (interrupt) => move.stop(interrupt),
    fill: (filling) => move.fill(filling),
    finish: () => move.finish(),
    undo: () => move.undo(),
  };
}

/** Asks Docker what it has of the project. `kept` are volumes that the cluster has already. */
async function survey(
  deployment: Deployment,
  { engine, kept }: { engine: DockerEngine; kept: readonly string[] },
): Promise<MovePlan> {
  const address = await engine.address();
  if (!address.startsWith("unix://")) {
    throw new CommandError(`its engine is at ${address}; run this command on that machine, with its socket`);
  }
  const [info, containers, volumes] = await Promise.all([
    engine.info(),
    engine.containers(),
    engine.volumes(),
  ])
    .catch((error) => {
      const advice = /permission denied/i.test(error.message) ? "run this command as root" : "start Docker";
      throw new CommandError(`${error.message.replace(/[.?]$/, "")}; ${advice}`);
    });
  const docker = { containers, volumes }, { application } = deployment.project;
  const move: Move = { application, docker, project: chooseProject(projectsOf(docker), deployment) };
  const all = volumeCopies(move), copies = all.filter(({ volume }) => !kept.includes(volume));
  const problem = moveProblem(move, copies);
  if (problem !== undefined) throw new CommandError(problem);
  const has = (option: string) => info.SecurityOptions?.some((each) => each.startsWith(`name=${option}`));
  if (has("rootless") && copies.length > 0) {
    throw new CommandError(
      'the owners of files are shifted in rootless Docker; pack each volume with tar in a container, and give it to "hypercore volume import"',
    );
  }
  return {
    ...move,
    copies: await Promise.all(
      copies.map(async (copy) => ({ ...copy, sizeBytes: await sizeOf(copy.source) })),
    ),
    kept: all.filter((copy) => !copies.includes(copy)),
    images: await findImages(move, engine),
    idMaps: has("userns") ? readIdMaps(info.DockerRootDir, deployment) : undefined,
  };
}

function chooseProject(projects: readonly DockerProject[], deployment: Deployment): DockerProject {
  const { name } = deployment.project.application, folders = projectFolders(deployment);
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
    throw new CommandError(`Docker has this folder as the project ${other.name}; add -p ${other.name}`);
  }
  const others = projects.length === 0 ? "" : `, only of ${namesOf(projects)}; -p NAME selects one`;
  throw new CommandError(`Docker has no containers or volumes of such a project${others}`);
}

function readIdMaps(rootDir: string, { io }: Deployment): IdMaps {
  const maps = idMapsOf(rootDir, {
    subuid: io.readTextFile("/etc/subuid"),
    subgid: io.readTextFile("/etc/subgid"),
  });
  if (maps !== undefined) return maps;
  throw new CommandError(
    `Docker shifts the owners of files, and /etc/subuid and /etc/subgid have no ranges for ${rootDir}`,
  );
}

/** Returns a folder of the node with data that a service mounts. */
function nodeFolder({ project: { application } }: Deployment): string | undefined {
  return application.services.flatMap(({ template }) => template!.mounts)
    .find(({ type, source, pinned }) => type === "bind" && pinned !== false && !isSystemPath(source))?.source;
}

function isLocalApi({ options }: Deployment): boolean {
  if (sshDestination(options) !== undefined) return false;
  const host = bareHost(apiUrl(options));
  return isLoopback(host) || Deno.networkInterfaces().some(({ address }) => address === host);
}
