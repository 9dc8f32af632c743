/** Decides which Docker projects migrate together, and plans their migrations. */

import { existsSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { create } from "@bufbuild/protobuf";
import { commonDirectory } from "../../../../agent/spec/directories.ts";
import { SharedFolderSchema } from "../../../../proto/gen/hypercore/v1/home_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { isRootOnNode } from "../../../client/on_node.ts";
import { normalizedName } from "../../../compose/project_name.ts";
import { realPath } from "../../../compose/external_access.ts";
import { actionError, CommandError, UsageError } from "../../../exit.ts";
import { isConfirmed } from "../../../input.ts";
import { formatLines, printable } from "../../../output/mod.ts";
import type { Deployment, ProjectSource } from "../../apps/deployment/deployment.ts";
import { pathsOf } from "../../apps/data/managed_directories.ts";
import type { Migration, Planned } from "../../apps/plan/planned.ts";
import type { Paragraph } from "../../apps/deployment/question.ts";
import { forecastDowntime, type MigratingProject } from "./downtime.ts";
import type { DockerState } from "../../apps/docker_engine/engine.ts";
import { lostRoutes, lostRoutesText } from "../label_routes.ts";
import { actionOf, describeMove, failureOf, planMove } from "./mod.ts";
import {
  inStartOrder,
  labeledContainers,
  type Neighbor,
  neighborsOf,
  type SharedResource,
  sharedResourcesOf,
  sharedResourceText,
} from "./neighbors.ts";
import { refuseIfPresent } from "./present.ts";
import {
  directoriesOf,
  type DockerProject,
  labelOf,
  nameOf,
  projectsOf,
  serviceOf,
  writtenPaths,
} from "../../apps/docker_engine/project.ts";
import { externalProblem } from "./reachability/externals.ts";
import { planReachability } from "./reachability/mod.ts";
import { checkSharedVolumes, plannedSharedVolumes, volumesToShare } from "./shared_volumes.ts";
import { findDocker, type FoundDocker, type GroupMigration, requireAllData } from "./survey.ts";
import { plan } from "../../apps/steps/plan.ts";
import { pathsInDocker } from "../other_projects.ts";
import { reportMove } from "./docker_move.ts";
import { type MigrationContext, type MigrationPlan, volumeDirectories } from "./plan.ts";

/**
 * Plans the migration of the command's own project and of the projects that migrate with it. Returns the
 * plans in rollout order. Throws {@linkcode CommandError} if the migration is impossible.
 */
export async function planGroupMigration(
  own: Deployment,
  read: (source: ProjectSource) => Promise<Deployment>,
): Promise<MigrationContext[]> {
  const command = { ...own, action: actionOf(own) };
  await refuseIfPresent(command);
  const found = await findDocker(own).catch(failureOf(own));
  const networks = await found.engine.allNetworks().catch(failureOf(own));
  const all = await chooseProjects(found, command);
  const moving = inStartOrder(all);
  const last = moving.at(-1)!;
  const plans: MigrationContext[] = [];
  for (const [at, project] of moving.entries()) {
    const deployment = after(plans, await read(project === found.project ? own : sourceOf(project, command)));
    const external = externalProblem(deployment.project.application, { ...found, project, networks });
    if (external !== undefined) failureOf(deployment)(new CommandError(external));
    await requireAllData(deployment, { ...found, project }).catch(failureOf(deployment));
    const later = moving.slice(at + 1);
    const sharedVolumes = volumesToShare(deployment, { ...found, project, later });
    const joint: GroupMigration = {
      ...found,
      project,
      others: all.filter((each) => each !== project),
      later,
      opensWith: project === last ? "" : normalizedName(last.name),
    };
    const writtenByOthers = joint.others.flatMap(({ containers }) => writtenPaths(containers)).map(realPath);
    plans.push(
      await planProject(
        { ...deployment, writtenByOthers, options: { ...deployment.options, sharedVolumes } },
        joint,
      ),
    );
  }
  checkSharedDirectories(plans, command.action);
  checkSharedVolumes(plans, { ...command, docker: found.docker });
  const cuts = planBrokenConnections(plans, { ...command, all, docker: found.docker });
  const reachability = await planReachability(plans, { ...command, all, networks, docker: found.docker });
  const downtime = forecastDowntime(plans.map(migratingProject));
  const final = plans.at(-1)!;
  return plans.with(-1, {
    ...final,
    paragraphs: [...final.paragraphs, cuts.paragraph, reachability.paragraph, ...downtime.paragraphs],
    json: { ...final.json, ...cuts.json, ...reachability.json, ...downtime.json },
  });
}

/** Runs the planning step of `up` for one of the projects. */
async function planProject(deployment: Deployment, joint: GroupMigration): Promise<MigrationContext> {
  const planned = await plan(deployment, {
    pathsInUse: () => pathsInDocker(deployment, joint),
    planData: async () => migrationOf(await planMove(deployment, joint), deployment),
  });
  return { ...planned, move: planned.migration!.move };
}

/**
 * Converts the plan of a migration from Docker into the options that the deployment steps of `hypercore up`
 * use.
 */
function migrationOf(move: MigrationPlan, deployment: Deployment): Migration & { move: MigrationPlan } {
  // Find out whether a migrated service has the pull policy "never", which is then overridden below. The
  // agent would reject such a service, because its image has not been imported from Docker yet.
  const neverPulls = move.images.some(({ services }) =>
    services.some(({ pullPolicy }) => pullPolicy === "never")
  );
  return {
    ...describeMove(move),
    move,
    volumeDirectories: volumeDirectories(move),
    volumes: move.copies,
    takeOver: move.takeOver,
    pullPolicy: neverPulls ? "missing" : undefined,
    reportSuccess: () => reportMove(move, deployment),
  };
}

/**
 * Returns the facts about one project's migration that are needed to estimate its downtime. Predicts which
 * volumes `planTransfers` will copy while the project is still running in Docker.
 */
function migratingProject(plan: MigrationContext): MigratingProject {
  const project = { ...plan.move, directories: plan.managedPlan.folders };
  if (!isRootOnNode(plan)) return { ...project, copiedEarly: "none" };
  if (plan.known.isOnlyNode) return { ...project, copiedEarly: "all" };
  return { ...project, copiedEarly: plan.project.application.home === undefined ? "none" : "staying" };
}

/**
 * Returns a copy of `deployment` that also knows the managed directories and shared volumes of the projects
 * that are migrated before it (`earlier`). The cluster reports these only once the earlier plans have run.
 */
function after(earlier: readonly Planned[], deployment: Deployment): Deployment {
  const { known } = deployment;
  const managed = earlier.flatMap(({ project: { application }, managedPlan }) =>
    pathsOf(managedPlan).map((path) =>
      create(SharedFolderSchema, { application: application.name, path, node: known.node })
    )
  );
  const sharedVolumes = [...known.sharedVolumes, ...earlier.flatMap(plannedSharedVolumes)];
  return { ...deployment, known: { ...known, shared: [...known.shared, ...managed], sharedVolumes } };
}

/** Returns the paths on this machine whose files a migration from Docker copies into the cluster. */
function copiedPaths({ project, managedPlan, isInPlace }: Planned): string[] {
  return isInPlace ? pathsOf(managedPlan) : project.localMounts.map(({ path }) => realPath(path));
}

/**
 * Throws {@linkcode CommandError} if projects that share a directory in Docker would get separate copies of
 * it.
 */
function checkSharedDirectories(plans: readonly MigrationContext[], action: string): void {
  for (const plan of plans.filter(({ isInPlace }) => !isInPlace)) {
    const { project, others } = plan.move;
    for (const other of others) {
      const shared = sharedResourcesOf(project, other).flatMap(({ kind, name }) =>
        kind === "folder" ? realPath(name) : []
      );
      const path = commonDirectory(shared, copiedPaths(plan));
      if (path === undefined) continue;
      throw new CommandError(printable(
        `${action}: ${project.name} and ${other.name} would no longer share ${path}, because it would be copied; ` +
          "run this as root on a node, without --no-in-place",
        Infinity,
      ));
    }
  }
}

/**
 * Returns the Docker projects to migrate: the command's own project, plus the ones that the user names with
 * `--with` or confirms at the prompt.
 */
async function chooseProjects(
  { project: own, docker }: FoundDocker,
  command: Deployment,
): Promise<DockerProject[]> {
  const { options, isDryRun, io } = command;
  const others = projectsOf(docker).filter(({ name }) => name !== own.name);
  const withNames = (names: readonly string[]) => others.filter(({ name }) => names.includes(name));
  const unknown = options.with?.find((name) => name !== own.name && withNames([name]).length === 0);
  if (unknown !== undefined) {
    throw new UsageError(
      `--with: Docker has no project "${printable(unknown)}"; see "docker compose ls --all"`,
    );
  }
  const named = [own, ...withNames(options.with ?? [])];
  const neighbors = neighborsOf(named, docker).filter(({ kind }) => kind === "project");
  const lines = neighbors.map((neighbor, at) => {
    const shared = [...named, ...neighbors.slice(0, at)].find((each) =>
      sharedResourcesOf(each, neighbor).length > 0
    )!;
    const ties = sharedResourcesOf(shared, neighbor).map(sharedResourceText).join(" and ");
    return `Docker's project ${neighbor.name} shares ${ties} with ${shared.name}; ${commandLine`--with ${neighbor.name}`} migrates it too`;
  });
  await io.err(formatLines(lines));
  const names = neighbors.map(({ name }) => name);
  const areWanted = names.length > 0 && !isDryRun && canAsk(command) &&
    await isConfirmed(`Move ${printable(names.join(", "), Infinity)} too?`, io);
  return areWanted ? [...named, ...withNames(names)] : named;
}

/**
 * Returns whether the user can be asked to include other Docker projects in the migration. That needs a
 * terminal. It is also false with `--yes`, because a script with that flag has not agreed to migrate other
 * projects.
 */
function canAsk({ options, io }: Deployment): boolean {
  return io.stdinIsTerminal && !options.yes;
}

/**
 * Returns the options and environment for reading a Docker project the way Compose did, based on the labels
 * of its containers.
 */
export function sourceOf(
  project: DockerProject,
  { options, action, io }: Pick<Deployment, "options" | "action" | "io">,
): ProjectSource {
  const { name, containers } = project;
  const [cwd = "/"] = directoriesOf(project);
  // Each container's labels list the project's Compose files and env files. Use the longest list, because a
  // container that a later `up` did not recreate lacks the files that were added since.
  const [file, envFile] = ["config_files", "environment_file"].map((key) =>
    containers.map((each) => labelOf(each, `project.${key}`)?.split(",").filter(Boolean) ?? [])
      .reduce((most, paths) => paths.length > most.length ? paths : most, []).map((path) =>
        resolve(cwd, path)
      )
  );
  if (file.length === 0 || dirname(file[0]) !== cwd || ![...file, ...envFile].every(existsSync)) {
    const reason =
      `the containers of ${name} do not record where its Compose files are; run "docker compose up -d --force-recreate" in its project directory`;
    throw actionError(action, printable(reason, Infinity));
  }
  const running = containers.filter(({ State }) => State.Running);
  // This is not the project in the working directory. Clear the command-line flags that name paths and
  // services, because the user meant them for that project.
  const unset = { profile: [], excludeFolder: [], includeFolder: [], mountData: [] };
  return {
    options: {
      ...options,
      ...unset,
      file,
      envFile,
      projectName: name,
      activeServices: running.map(serviceOf),
    },
    io: inDirectory(cwd, io),
  };
}

/**
 * Returns an `Io` that behaves like a shell in another project's directory. Omits the COMPOSE_* variables,
 * which select the command's own project.
 */
export function inDirectory(cwd: string, io: Deployment["io"]): Deployment["io"] {
  const variables = Object.entries(io.environment()).filter(([name]) => !name.startsWith("COMPOSE_"));
  const env: Record<string, string> = { ...Object.fromEntries(variables), PWD: cwd };
  return { ...io, cwd: () => cwd, env: (name) => env[name], environment: () => env };
}

/**
 * Describes the connections and routes that break for projects and containers that stay in Docker. Throws {@linkcode
 * UsageError} if any break and the user cannot be asked.
 */
function planBrokenConnections(
  plans: readonly Planned[],
  command: Deployment & { all: DockerProject[]; docker: DockerState },
): { paragraph: Paragraph; json: object } {
  const { all, docker, isDryRun, action } = command;
  const moving = { containers: all.flatMap(({ containers }) => containers) };
  const copied = plans.flatMap(copiedPaths);
  const breaks = ({ kind, name }: SharedResource) =>
    kind !== "folder" || commonDirectory([realPath(name)], copied) !== undefined;
  const cuts = neighborsOf(all, docker).map((neighbor) => ({
    ...neighbor,
    ties: sharedResourcesOf(moving, neighbor).filter(breaks),
  }))
    .filter(({ ties }) => ties.length > 0);
  const lost = lostRoutes(labeledContainers(all, docker));
  const losses = [...cuts.map(cutText), ...lost.map((each) => lostRoutesText(each, "Docker"))];
  if (losses.length > 0 && !isDryRun && !canAsk(command)) {
    const staying = new Set([...cuts.map(({ name }) => name), ...lost.map(({ staying }) => staying)]);
    const projects = new Set(projectsOf(docker).map(({ name }) => name));
    const flags = [...staying.intersection(projects)].map((name) => commandLine`--with ${name}`);
    const lone = [...staying.difference(projects)];
    const ways = [
      ...flags.length > 0 ? [`add ${flags.join(" ")}`] : [],
      ...lone.length > 0 ? [`stop ${lone.join(", ")}, which cannot be migrated without a Compose file`] : [],
    ];
    throw new UsageError(printable(
      `${action}: ${losses.join("; ")}; ${ways.join(" and ")}, or confirm in a terminal, without --yes`,
      Infinity,
    ));
  }
  return {
    paragraph: {
      text: formatLines(losses.map((text) => `! ${text}`)),
      needsConsent: losses.length > 0,
      isOnce: true,
    },
    json: {
      ...cuts.length > 0 && { cutOff: cuts.map(({ kind, name, ties }) => ({ kind, name, ties })) },
      ...lost.length > 0 && { lostRoutes: lost },
    },
  };
}

function cutText({ kind, name, containers, ties }: Neighbor & { ties: SharedResource[] }): string {
  const losses = ties.map((tie) =>
    tie.kind === "network"
      ? `no longer reach the migrated services on ${sharedResourceText(tie)}`
      : `no longer see the current files of ${sharedResourceText(tie)}`
  );
  const members = kind === "project" ? ` (${containers.map(nameOf).join(", ")})` : "";
  return `Docker's ${kind} ${name}${members} would ${losses.join(", and ")}`;
}
