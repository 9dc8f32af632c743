/**
 * Prevents a project, or a newly added service, from starting with empty volumes while its data is still in
 * Docker.
 */

import { dirname } from "node:path";
import { belongsToNode } from "../../../../agent/spec/host/system_paths.ts";
import { nestedAnonymousTargets } from "../../../../agent/spec/home/mount_sources.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { serviceVolumeName } from "../../../../runtime/volumes/generated_names.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { findApplication } from "../../../client/names.ts";
import { normalizedName } from "../../../compose/project_name.ts";
import { CommandError, UsageError } from "../../../exit.ts";
import { isConfirmed } from "../../../input.ts";
import { formatLines, printable } from "../../../output/mod.ts";
import { incompleteCopies, isIncomplete } from "../../apps/mounts/copy_record.ts";
import { importCommand } from "../../apps/mounts/left_in_docker.ts";
import type { Deployment } from "../../apps/deployment/deployment.ts";
import { dataRoot, type DockerEngine, isEngineStopped } from "../../apps/docker_engine/engine.ts";
import { volumeCopies } from "../from_docker/choices.ts";
import { mountedVolumes, presentVolumes } from "../from_docker/present.ts";
import {
  type DockerProject,
  projectsIn,
  projectsNamed,
  projectsOf,
  writtenPaths,
} from "../../apps/docker_engine/project.ts";
import { projectDirectories } from "../project_directories.ts";

/** Describes data that a project still has in Docker. */
interface Finding {
  /** The message for the user, as a sentence without the final period. */
  text: string;
  /** The command that migrates the project's data from Docker into the cluster. */
  command: string;
  /** A phrase that tells the user what `command` does. Defaults to "migrates that data". */
  effect?: string;
  /**
   * When Docker last started a container of the project, in milliseconds since the epoch. Absent if unknown.
   */
  startedAtMs?: number;
  /**
   * The project's volumes in Docker. `volume` is the name that each would have in the cluster, and `path` is
   * the directory with its files.
   */
  copies: { volume: string; path: string }[];
}

/**
 * Asks for confirmation before an application starts without data that it has in Docker. `--yes` does not
 * confirm this. Throws {@linkcode CommandError} if the user declines, and {@linkcode UsageError} if no prompt
 * is possible. Returns whether the user has confirmed, or has been warned in a dry run.
 */
export async function noticeDockerData(deployment: Deployment, engine: DockerEngine): Promise<boolean> {
  const { project: { application }, options, isDryRun, action, api, io } = deployment;
  const state = await findApplication(api, application.name);
  // Treat an application whose migration from Docker has failed as not deployed. It remains in the cluster if
  // the CLI died during the rollout and could not undo the migration.
  const isFailedMove = state?.status === "failed" &&
    deployment.known.folders?.origins.some(({ kind }) => kind === "docker");
  const isDeployed = state !== undefined && !isFailedMove;
  // Find the volumes that this deployment mounts for the first time. They may have data in Docker even if the
  // application is already deployed, because a migration leaves the volumes of inactive Compose profiles
  // there.
  const added = mountedVolumes(application).names.filter((name) =>
    name.startsWith(`${application.name}_`) && !state?.services.some(({ volumes }) => name in volumes)
  );
  if (isDeployed && added.length === 0) return false;
  // Do not ask the user about data in Docker if a migration from Docker was interrupted. The agent rejects
  // the deployment in that case anyway.
  if (incompleteCopies(deployment).some(({ kind }) => kind === "docker")) return false;
  const found = await askEngine(deployment, engine).catch((error) => {
    if (!(error instanceof CommandError)) throw error;
    if (isEngineStopped(error) || /permission denied/i.test(error.message)) {
      return searchDisk(deployment, error.message);
    }
    return {
      text: `Docker cannot tell whether it has data of this project (${error.message})`,
      command: 'once Docker works, "hypercore up --from-docker"',
      copies: [],
    };
  });
  if (found === undefined) return false;
  // A Docker volume counts as left behind only if a newly mounted cluster volume has the same key in the
  // Compose file. A volume that is meant to start empty, as in a database upgrade, has a different key.
  const isLeftBehind = ({ volume, path }: Finding["copies"][number]) =>
    added.includes(volume) && dirname(path).endsWith(volume.slice(application.name.length));
  const copies = isDeployed ? found.copies.filter(isLeftBehind) : found.copies;
  const finding = await withNewerBackups({ ...found, copies }, deployment) ??
    await (isDeployed ? leftInDocker(copies, deployment) : comparedWithCluster(found, deployment));
  if (finding === undefined) return false;
  if (isFailedMove) {
    finding.command = `after "${commandLine`hypercore down ${application.name}`}" and ${finding.command}`;
  }
  const text = printable(finding.text, Infinity);
  const { effect = "migrates that data" } = finding;
  const ways = `${finding.command} ${effect}, and --no-from-docker starts without that data`;
  if (isDryRun) {
    await io.err(`warning: ${text}; ${ways}\n`);
    return true;
  }
  if (!io.stdinIsTerminal || options.yes) throw new UsageError(`${action}: ${text}; ${ways}`);
  await io.err(`${text}; ${finding.command} ${effect}.\n`);
  if (!await isConfirmed("Start without it?", io)) throw new CommandError(`${action}: nothing was changed`);
  return true;
}

async function askEngine(deployment: Deployment, engine: DockerEngine): Promise<Finding | undefined> {
  const { project: { application }, options } = deployment;
  const docker = await engine.state();
  const projects = projectsOf(docker);
  const folders = projectDirectories(deployment);
  const named = projectsNamed(application.name, { projects, folders });
  // If no Docker project has the application's name, look for projects with other names in this directory.
  // Skip that if `-p` was given, because the user then wants a second instance.
  const others = named.length > 0 || options.projectName !== undefined ? [] : projectsIn(folders, projects);
  const renewed = renewedSinceMigration(deployment);
  const copiesOf = (project: DockerProject) =>
    volumeCopies({ application, project, docker }).filter(({ volume }) => !renewed.includes(volume));
  const dataOf = (project: DockerProject) => [
    ...copiesOf(project).map(({ volume, source: { Name } }) =>
      volume.includes("..") ? "anonymous volumes" : `the volume ${Name}`
    ),
    // Also report the host paths that Docker's running containers write to, because the deployment could copy
    // these files in an inconsistent state. A deployment that bind-mounts the paths is checked by writers.ts
    // instead.
    ...writtenPaths(project.containers.filter(({ State }) => State.Running && !deployment.isInPlace))
      .filter((path) => !belongsToNode(path)).map((path) => `${path}, which Docker can still write to`),
  ];
  const project = [...named, ...others].find((each) => dataOf(each).length > 0);
  return project && {
    text: `Docker has data of this project, in ${[...new Set(dataOf(project))].join(" and ")}`,
    command: `"${commandLine`hypercore up --from-docker ${
      others.includes(project) ? ["-p", project.name] : []
    }`}"`,
    copies: copiesOf(project).map(({ volume, source }) => ({
      volume,
      path: source.Mountpoint,
    })),
    startedAtMs: Math.max(0, ...project.containers.map(({ State }) => Date.parse(State.StartedAt))),
  };
}

/**
 * For a project that was migrated from Docker, returns the names of the anonymous volumes that `hypercore
 * down` replaces with empty ones. Docker's old data for these volumes is obsolete, so the user is not warned
 * that it was left in Docker.
 */
function renewedSinceMigration({ project: { application }, known: { folders } }: Deployment): string[] {
  const isMigrated = folders?.dockerMigration !== undefined ||
    folders?.origins.some(({ kind, isIncomplete }) => kind === "docker" && !isIncomplete);
  if (!isMigrated) return [];
  return application.services.flatMap((service) =>
    nestedAnonymousTargets(service, application.name)
      .map((target) => serviceVolumeName({ application: application.name, service: service.name }, target))
  );
}

/**
 * Looks for the project's named volumes in Docker's data directory. Used when the Docker engine does not
 * respond.
 */
async function searchDisk(
  { project: { application }, io }: Deployment,
  reason: string,
): Promise<Finding | undefined> {
  const prefix = `${application.name}_`;
  const keys = application.services.flatMap(({ template }) => template.mounts)
    .filter(({ type, source }) => type === "volume" && source.startsWith(prefix))
    .map(({ source }) => source.slice(prefix.length - 1));
  if (keys.length === 0) return undefined;
  try {
    const entries = await Array.fromAsync(Deno.readDir(`${dataRoot(io)}/volumes`));
    const found = entries.map(({ name }) => name).filter((name) =>
      keys.some((key) =>
        name.endsWith(key) && normalizedName(name.slice(0, -key.length)) === application.name
      )
    );
    return found.length === 0 ? undefined : {
      text: `Docker does not respond, but has data of this project, in ${
        found.sort().map((name) => `the volume ${name}`).join(" and ")
      }`,
      copies: keys.flatMap((key) =>
        found.filter((name) => name.endsWith(key)).slice(0, 1).map((name) => ({
          volume: application.name + key,
          path: `${dataRoot(io)}/volumes/${name}/_data`,
        }))
      ),
      command: 'once Docker runs, "hypercore up --from-docker"',
    };
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return undefined;
    await io.err(
      formatLines([`warning: Docker may have data of this project, which only root can find out: ${reason}`]),
    );
  }
}

/**
 * Returns a finding that recommends restoring a backup, if the missing volumes were deleted (as by `down -v`)
 * and have backups that are newer than Docker's data. Otherwise returns undefined.
 */
async function withNewerBackups(found: Finding, { project, api }: Deployment): Promise<Finding | undefined> {
  const { copies, startedAtMs = 0 } = found;
  const { volumes } = await api.client(VolumeService).list({}).catch(api.failure("Cannot list the volumes"));
  const missing = copies.map(({ volume }) => volume).filter((copy) =>
    !volumes.some(({ name, node }) => name === copy && node !== "")
  );
  const hasNewerBackup = (copy: string) =>
    volumes.some(({ name, backups }) => name === copy && backups.some(({ atMs }) => atMs > startedAtMs));
  if (missing.length === 0 || !missing.every(hasNewerBackup)) return undefined;
  return {
    ...found,
    text: `the data of ${
      missing.join(", ")
    } was deleted. Docker has only an old copy of that data, and a backup has a newer copy`,
    command: `"${commandLine`hypercore backup restore ${project.application.name}`}"`,
    effect: "restores the backup",
  };
}

/**
 * Takes a notice (`found`) that the project also exists in Docker, and checks whether Docker may have data
 * that the cluster lacks. If so, returns the notice with details. Returns undefined if the cluster has all of
 * the project's volumes, and they were created after Docker last started the project.
 */
async function comparedWithCluster(found: Finding, deployment: Deployment): Promise<Finding | undefined> {
  const { project: { application }, api } = deployment;
  const { command, copies, startedAtMs = 0 } = found;
  const external = application.services.flatMap(({ externalVolumes }) => externalVolumes);
  const present = await presentVolumes(application, api).catch(api.failure("Cannot list the volumes"));
  const volumes = present.filter(({ name }) => !external.includes(name) && !isIncomplete(name, deployment));
  if (volumes.length === 0) return found;
  const isNewer = volumes.every(({ createdAtMs }) => createdAtMs >= startedAtMs);
  const missing = copies.filter(({ volume }) => !present.some(({ name }) => name === volume));
  if (isNewer && missing.length === 0) return undefined;
  return {
    ...found,
    text: isNewer
      ? `${found.text}, and the cluster does not have ${missing.map(({ volume }) => volume).join(", ")}`
      : "Docker has started this project again, and its data may be newer than the cluster's volumes",
    command: `after "hypercore volume remove" for ${
      volumes.map(({ name }) => name).join(", ")
    }, which deletes the cluster's data, ${command}${
      isNewer ? ` or, without deleting anything, ${importCommand(missing)}` : ""
    }`,
  };
}

/**
 * Returns a warning, with a command to import the data, if Docker has data for volumes that would start empty
 * in the cluster.
 */
async function leftInDocker(
  copies: Finding["copies"],
  { project, api }: Deployment,
): Promise<Finding | undefined> {
  if (copies.length === 0) return undefined;
  const present = await presentVolumes(project.application, api).catch(
    api.failure("Cannot list the volumes"),
  );
  const missing = copies.filter(({ volume }) => !present.some(({ name }) => name === volume));
  if (missing.length === 0) return undefined;
  const names = missing.map(({ volume }) => volume).join(", ");
  return {
    text: `Docker has data for ${names}, which would start empty in the cluster`,
    command: importCommand(missing),
    copies: missing,
  };
}
