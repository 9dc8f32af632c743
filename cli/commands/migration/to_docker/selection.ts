/**
 * Reads the projects that migrate back to Docker, and decides which project name and profiles Docker gets.
 * The functions change nothing, and throw an Error on failure.
 */

import { basename, relative, resolve } from "node:path";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { InventoryVolume } from "../../../../proto/gen/hypercore/v1/inventory_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { isOfService } from "../../../../runtime/volumes/generated_names.ts";
import { findApplication } from "../../../client/names.ts";
import { defaultFiles } from "../../../compose/model/default_files.ts";
import { normalizedName } from "../../../compose/project_name.ts";
import type { ProjectOptions } from "../../../options/mod.ts";
import { serviceNameOf } from "../../../parse/values.ts";
import { composeInput } from "../../../current_project/mod.ts";
import type { Deployment, ProjectSource } from "../../apps/deployment/deployment.ts";
import { DockerEngine } from "../../apps/docker_engine/engine.ts";
import { inDirectory, sourceOf } from "../from_docker/group_migration.ts";
import { type ComposeConfig, composeConfig } from "../../apps/docker_engine/network_block.ts";
import { directoriesOf, projectsNamed, projectsOf } from "../../apps/docker_engine/project.ts";
import { localEngine } from "../from_docker/survey.ts";
import { knownDirectories } from "../../apps/mounts/known_directories.ts";
import { rootAccess } from "../../apps/deployment/root.ts";
import { readProject } from "../../apps/project/read_project.ts";
import { projectDirectories } from "../project_directories.ts";
import type { ProjectInDocker, SelectedProject } from "./returning_project.ts";

type Command = Pick<Deployment, "options" | "action" | "api" | "io">;

/**
 * Values that reset the Compose options, such as `-f` and `-p`, so that the flags for the command's own
 * project do not apply to other projects.
 */
const NO_SELECTION = {
  file: [],
  envFile: [],
  profile: [],
  projectName: undefined,
  projectDirectory: undefined,
} satisfies ProjectOptions;

/**
 * Selects the services of a project to migrate back: the ones that the flags activate, plus services of
 * inactive profiles that are deployed or have their own data. `asked` is the project as selected by the
 * flags.
 */
export async function selectProject(
  asked: Deployment["project"],
  command: Command,
): Promise<SelectedProject> {
  const { api, options, io } = command;
  const application = asked.application.name;
  const known = await knownDirectories(asked, command);
  const state = await findApplication(api, application);
  const inventory = (await api.client(AppService).getInventory({ application })).volumes
    .filter(({ state }) => state !== "deleted");
  if (known.isDeployed) await requireSameFiles(asked, command);
  const inactive = asked.inactiveServices.filter((service) =>
    state?.services.some(({ name }) => name === service) ||
    known.folders?.mounts.some((guard) => guard.service === service) ||
    inventory.some(({ name }) => isOfService({ application, service }, name))
  );
  const active = asked.application.services.map(({ name }) => name);
  const wanted = [...active, ...inactive];
  const project = inactive.length === 0
    ? asked
    : await readProject({ ...options, activeServices: wanted, services: [] }, io);
  project.application.services = project.application.services.filter(({ name }) => wanted.includes(name));
  const { node, nodeId } = known;
  const root = rootAccess({ ...command, project })!;
  const selected = {
    ...command,
    options: { ...options, userHome: project.userHome },
    project,
    known,
    state,
    inventory,
    root,
    node,
    nodeId,
  };
  const deployed = (state?.services ?? []).filter(({ replicas }) => replicas > 0).map(({ name }) => name);
  return { ...selected, ...await selectInDocker(selected, [...active, ...deployed]) };
}

/**
 * Returns the options and environment for reading a project named with `--with`. The value is an application
 * name or a directory.
 */
export async function sourceOfOther(given: string, command: Command): Promise<ProjectSource> {
  const { api, io } = command;
  const options = { ...command.options, ...NO_SELECTION };
  if (given.includes("/")) return { options, io: inDirectory(resolve(io.cwd(), given), io) };
  const application = normalizedName(given);
  const { folders, nodeId, isDeployed } = await api.client(AppService).getFolders({ application });
  // Trust only the project directory on the home node, which only root can set. An API token may have chosen
  // any other path stored in the cluster.
  const home = folders?.home?.nodeId === nodeId ? folders.home.folder : undefined;
  const docker = await DockerEngine.find(io)?.state();
  const [project] = projectsNamed(application, {
    projects: docker === undefined ? [] : projectsOf(docker),
    folders: home === undefined ? [] : [home],
  });
  const [dockerDirectory] = project === undefined ? [] : directoriesOf(project);
  if (dockerDirectory !== undefined && (home === undefined || (!isDeployed && home === dockerDirectory))) {
    return sourceOf(project, { ...command, options });
  }
  if (home === undefined) {
    throw new Error(
      `the directory of "${given}" on this node is unknown. Give its path instead, as in "${commandLine`--with /srv/${application}`}"`,
    );
  }
  const flags = isDeployed ? await deployedArguments(application, command) : [];
  const valuesOf = (flag: string) => flags.filter((_, at) => flags[at - 1] === flag);
  return {
    options: {
      ...options,
      projectName: application,
      file: valuesOf("-f"),
      envFile: valuesOf("--env-file"),
      profile: valuesOf("--profile"),
      projectDirectory: valuesOf("--project-directory").at(0),
    },
    io: inDirectory(home, io),
  };
}

/**
 * Returns the names of the volumes that any of these projects mounts. A project can write to a volume that
 * the volume's owner does not use.
 */
export function usedVolumes(
  inventories: readonly (readonly Pick<InventoryVolume, "name" | "state">[])[],
): Set<string> {
  return new Set(inventories.flat().filter(({ state }) => state === "used").map(({ name }) => name));
}

/** Returns the shell command that starts a project once it has left the cluster. */
export function startCommand(
  { compose, options, io }: SelectedProject,
  { changesDirectory, recreates }: { changesDirectory: boolean; recreates?: boolean },
): string {
  const { files, projectName, projectDirectory, profiles, envFiles } = composeInput(options, io);
  const listed = io.env("COMPOSE_FILE")?.split(io.env("COMPOSE_PATH_SEPARATOR") || ":") ?? [];
  const flags = (flag: string, values: readonly string[]) => values.flatMap((value) => [flag, value]);
  const hasDocker = DockerEngine.find(io) !== undefined;
  const words = [
    ...hasDocker ? ["docker", "compose"] : ["hypercore"],
    ...flags("-p", projectName !== undefined && compose?.needsName !== false ? [projectName] : []),
    ...flags("-f", files.length > 0 ? files : listed),
    ...flags("--project-directory", projectDirectory ? [projectDirectory] : []),
    ...flags("--env-file", envFiles),
    ...flags("--profile", profiles),
    ...hasDocker ? ["up", "-d"] : ["up"],
    ...recreates ? ["--force-recreate"] : [],
    ...compose?.namesServices ? compose.started : [],
  ];
  // Set HOME explicitly, so that `~` means the same with or without sudo.
  const start = hasDocker && options.userHome !== undefined
    ? commandLine`HOME=${options.userHome} ${words}`
    : commandLine`${words}`;
  return changesDirectory ? `${commandLine`cd ${io.cwd()}`} && ${start}` : start;
}

/**
 * Throws if the application was deployed with `-f` or `--env-file`, but this command has neither. Docker
 * would then get a different configuration.
 */
async function requireSameFiles(
  { application, folder }: Deployment["project"],
  command: Command,
): Promise<void> {
  const fileFlags = (flags: readonly string[]) =>
    flags.filter((_, at) => [flags[at], flags[at - 1]].some((each) => ["-f", "--env-file"].includes(each)));
  if (fileFlags(application.project!.arguments).length > 0) return;
  const deployed = fileFlags(await deployedArguments(application.name, command));
  const byDefault = defaultFiles(folder).flatMap((path) => ["-f", relative(folder, resolve(folder, path))]);
  if (deployed.length === 0 || deployed.join() === byDefault.join()) return;
  throw new Error(
    `it was deployed with "${
      deployed.join(" ")
    }". Give these flags before "down", or choose other files with -f`,
  );
}

/**
 * Returns the flags that selected the files and profiles of the current deployment. Returns none if the
 * cluster has not stored them.
 */
async function deployedArguments(application: string, { api }: Command): Promise<string[]> {
  const stored = await api.client(AppService).getProject({ application }).catch(() => undefined);
  return stored?.project?.arguments ?? [];
}

/** Returns the options with which Compose starts these services on the project's data. */
async function selectInDocker(
  selected: SelectedProject,
  services: readonly string[],
): Promise<Pick<SelectedProject, "options" | "compose">> {
  const { options, io } = selected;
  if (DockerEngine.find(io) === undefined) {
    // Docker is not installed, so it cannot be asked for the project's name. Assume that Compose would derive
    // it from the directory's name, and pass the application's name with `-p` if the two differ.
    const { folder, application: { name } } = selected.project;
    return {
      options: normalizedName(basename(folder)) === name ? options : { ...options, projectName: name },
    };
  }
  // Ignore COMPOSE_PROJECT_NAME, because the `docker compose` command that is printed for the user must also
  // work in a shell without that variable.
  const { COMPOSE_PROJECT_NAME: _, ...environment } = io.environment();
  const unnamed = {
    options: { ...options, projectName: undefined },
    io: { ...io, environment: () => environment },
  };
  const plain = await composeConfig(unnamed).catch(() => undefined);
  const projectName = await nameInDocker(selected, plain?.name);
  const needsName = projectName !== plain?.name;
  const config = needsName
    ? await composeConfig({ options: { ...options, projectName }, io }).catch(() => undefined)
    : plain;
  // If Compose cannot read the project, keep the options unchanged. `planImages` reports the error later.
  if (config === undefined) return { options };
  const started = Object.keys(config.services).filter((key) => services.includes(serviceNameOf(key)));
  const given = composeInput(options, io).profiles;
  const { profiles, namesServices } = chooseProfiles(config, { started, given });
  const compose: ProjectInDocker = { config, started, namesServices, needsName };
  return { options: { ...options, projectName, profile: profiles }, compose };
}

/**
 * Returns the name of the project in Docker, which prefixes its volumes. It may have underscores where the application's name has hyphens.
 * `byDefault` is the name that Compose chooses without a flag.
 */
async function nameInDocker(selected: SelectedProject, byDefault: string | undefined): Promise<string> {
  const { project: { application: { name: application } }, inventory, options, io } = selected;
  const asked = [composeInput(options, io).projectName, io.env("COMPOSE_PROJECT_NAME"), byDefault];
  const present = projectsNamed(application, {
    projects: projectsOf((await localEngine(io)).docker),
    folders: projectDirectories(selected),
  }).map(({ name }) => name);
  // Derive the Docker project's former name from the names of the volumes that were copied from Docker. If
  // the project was migrated on another machine, these names are the only source.
  const former = inventory.flatMap(({ name, dockerVolume }) => {
    const suffix = name.slice(application.length);
    const isPrefixed = name.startsWith(`${application}_`) && dockerVolume.endsWith(suffix);
    return isPrefixed ? dockerVolume.slice(0, -suffix.length) : [];
  });
  const candidates = [
    ...asked.filter((name) => present.includes(name ?? "")),
    ...present,
    ...former,
    ...asked,
  ];
  return candidates.find((name) =>
    /^[a-z0-9][a-z0-9_-]*$/.test(name ?? "") && normalizedName(name!) === application
  ) ??
    application;
}

/**
 * Returns profiles that activate the `started` services and no others. `namesServices` is set if profiles are
 * not enough, so that commands must list the services.
 */
export function chooseProfiles(
  { services }: Pick<ComposeConfig, "services">,
  { started, given }: Record<"started" | "given", readonly string[]>,
): { profiles: string[]; namesServices: boolean } {
  const profiles = [...given];
  const startsNoOther = (profile: string) =>
    Object.entries(services).every(([key, { profiles }]) =>
      started.includes(key) || !profiles?.includes(profile)
    );
  let namesServices = false;
  for (const key of started) {
    const own = services[key].profiles ?? [];
    if (own.length === 0 || profiles.some((each) => each === "*" || own.includes(each))) continue;
    const profile = own.find(startsNoOther);
    if (profile === undefined) namesServices = true;
    else profiles.push(profile);
  }
  return { profiles, namesServices };
}
