/**
 * `down --to-docker`: migrates applications back to Docker. Managed directories and seeded volumes become
 * plain directories (directories.ts), and all other volumes become Docker volumes (docker_project.ts). Bind
 * mounts stay as they are. selection.ts reads the projects, and plan.ts checks them before anything stops.
 *
 * No path changes until all copies are complete and the cluster has marked its volumes as outdated. From then
 * on, repeating the command only puts the remaining copies in place. If the command dies or fails, the
 * cleanup process restarts the applications or, once their removal has begun, completes the migration
 * (completion.ts). See docs/guides/moving-in.md.
 */

import { ConnectError } from "@connectrpc/connect";
import type { PlainCopy } from "../../../../agent/node/root_access.ts";
import { oldDirectoryText } from "../../../../agent/spec/home/home_text.ts";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { CoverService } from "../../../../proto/gen/hypercore/v1/cover_pb.ts";
import { allDone } from "../../../../runtime/lib/async.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { apiError, connectApi } from "../../../client/mod.ts";
import { findApplication } from "../../../client/names.ts";
import { confirmProject, lookUp } from "../../../current_project/identity.ts";
import { isRootOnNode } from "../../../client/on_node.ts";
import { actionError, CommandError, exitCode, UsageError } from "../../../exit.ts";
import { untilInterrupted } from "../../../interrupt.ts";
import type { Io } from "../../../io.ts";
import { formatLines, printable } from "../../../output/mod.ts";
import type { TargetOptions } from "../../apps/lifecycle/targets.ts";
import { composeInput } from "../../../current_project/mod.ts";
import type { Deployment } from "../../apps/deployment/deployment.ts";
import { readProject } from "../../apps/project/read_project.ts";
import type { MigrationToDocker } from "../../apps/deployment/changes.ts";
import { CommandJournal } from "../../apps/journal/mod.ts";
import { recovery, undoMigration } from "../recovery.ts";
import { changeApplication } from "./completion.ts";
import {
  beginCopies,
  finishCopies,
  installCopies,
  isOutdated,
  openCopies,
  receiveCopies,
  removeReleased,
  requireSpace,
} from "./copies.ts";
import { requireStopped, restorePolicies, volumeDestinations } from "./docker_project.ts";
import { returnImages } from "./images.ts";
import type { SelectedProject } from "./returning_project.ts";
import { joins, type Plan, planProjects, requireOwnVolumes } from "./plan.ts";
import { awaitFreePorts } from "./ports.ts";
import { selectProject, sourceOfOther, startCommand, usedVolumes } from "./selection.ts";

const CONTINUES_IN_BACKGROUND =
  "it is too late to undo this: the migration back to Docker continues in the background, and starts the project in Docker\n";

/** The state that all projects in one run of `down --to-docker` share. */
interface Run extends Pick<Deployment, "options" | "api" | "io"> {
  journal: CommandJournal;
  graceMs?: number;
  signal: AbortSignal;
}

/** A project whose volumes are being copied during a migration back to Docker. */
interface CopyingProject extends Plan, Run {
  application: string;
  copies: PlainCopy[];
  /** Holds the resources for copying the project's volumes to Docker. Disposing the stack releases them. */
  held: DisposableStack;
}

/** Runs `hypercore down --to-docker`. */
export async function toDocker(
  given: readonly string[],
  options: TargetOptions & { yes?: true; with?: string[] },
  terminal: Io,
): Promise<number> {
  const project = await readProject({ ...options, services: [] }, terminal);
  const { name } = project.application;
  if (given.some((each) => each !== name) || options.id !== undefined) {
    throw new UsageError(
      `--to-docker: it migrates the whole project in this directory, "${name}"; name other projects with --with`,
    );
  }
  const action = `Cannot migrate "${name}" back to Docker`;
  if (!isRootOnNode({ options, io: terminal })) {
    throw new UsageError(`${action}: run this as root on a node, without --api, --context and --token`);
  }
  const known = await lookUp(name, { options, io: terminal });
  // An application with a home node has its own check of the place.
  const leavesNode = known.hasHome;
  await confirmProject(project.names, { known, verb: "remove", leavesNode, options, io: terminal });
  await using journal = new CommandJournal({
    project,
    options,
    io: terminal,
    loadRecovery: () => Promise.resolve(recovery),
  });
  // Remember the working directory's path now. If it is in a managed directory, it disappears when that is
  // converted back to an ordinary directory.
  const cwd = terminal.cwd();
  const io = { ...journal.output.io, cwd: () => cwd };
  const api = connectApi(options, io);
  const fail = (error: Error): never => {
    if (error instanceof ConnectError) throw apiError(action, api, error);
    throw error instanceof CommandError && error.subject === action
      ? error
      : actionError(action, printable(error.message, Infinity));
  };
  const plans = await selectProjects(project, { options, action, api, io, journal }).then(planProjects).catch(
    fail,
  );
  using interrupt = untilInterrupted(io);
  await carryOut(plans, { options, api, io, journal, graceMs: options.grace, signal: interrupt.signal })
    .catch(
      (error) => {
        throw interrupt.error(action, () => fail(error));
      },
    );
  return exitCode.ok;
}

/** Returns the command's own project, followed by the projects named with `--with`. */
async function selectProjects(
  own: Deployment["project"],
  { journal, ...command }: Pick<Deployment, "options" | "action" | "api" | "io"> & Pick<Run, "journal">,
): Promise<SelectedProject[]> {
  await journal.awaitEarlier(own.application.name);
  const selected = [await selectProject(own, command)];
  const isSelected = (name: string) => selected.some(({ project }) => project.application.name === name);
  for (const given of command.options.with ?? []) {
    if (isSelected(given)) continue;
    const source = await sourceOfOther(given, command);
    const project = await readProject({ ...source.options, services: [] }, source.io);
    if (isSelected(project.application.name)) continue;
    await journal.awaitEarlier(project.application.name);
    selected.push(await selectProject(project, { ...command, ...source }));
  }
  return selected;
}

async function carryOut(plans: readonly Plan[], run: Run): Promise<void> {
  const { journal, io, signal } = run;
  using all = new DisposableStack();
  const projects = plans.map((plan): CopyingProject => {
    const held = all.use(new DisposableStack());
    return {
      ...run,
      ...plan,
      application: plan.project.application.name,
      copies: [],
      held,
    };
  });
  const { departures } = journal.changes;
  await journal.begin(projects);
  try {
    for (const writing of projects) await prepare(writing);
    await requireSpace(projects.flatMap(({ copies }) => copies), run);
    // Find the volumes that are in use on other nodes. They are copied later, after the workloads that use
    // them have been removed.
    const usedBefore = usedVolumes(plans.map(({ inventory }) => inventory));
    for (const writing of projects) {
      await beginCopies(writing.copies, writing);
      await receiveCopies(writing.copies.filter((copy) => !isAmong(copy, usedBefore)), writing);
    }
    const used = usedBefore.union(await migrateToDocker(projects, run));
    for (const writing of projects) {
      await receiveCopies(writing.copies.filter((copy) => isAmong(copy, used)), writing);
    }
  } catch (error) {
    await undo(projects, run);
    throw error;
  }
  try {
    for (const [at, writing] of projects.entries()) {
      await installCopies(writing.copies, writing);
      departures[at].isInstalled = true;
      await journal.save();
    }
    // Let Docker start the projects only after all of them have their data, because one project may mount
    // another's data.
    for (const [at, writing] of projects.entries()) {
      await restorePolicies({ ...writing, services: departures[at].services }, signal);
      await removeReleased(departures[at].released, writing);
    }
    await awaitFreePorts(projects, signal);
    signal.throwIfAborted();
  } catch (cause) {
    await io.err(CONTINUES_IN_BACKGROUND);
    throw new Error(
      `${reasonOf(cause)}; fix the cause, and if the project does not start then, repeat this command`,
      { cause },
    );
  }
  for (const [at, writing] of projects.entries()) await report(departures[at], writing);
  if (departures.some(({ released }) => released.length > 0)) {
    await io.err('first run "cd ." in each other shell that is in a directory of the project\n');
  }
  await journal.end("succeeded");
}

function isAmong({ destination }: PlainCopy, volumes: ReadonlySet<string>): boolean {
  return volumes.has(destination.volume);
}

/**
 * Creates a project's images, containers and volumes in Docker, and prepares to copy its data out of the
 * cluster.
 */
async function prepare(writing: CopyingProject): Promise<void> {
  const folders = [...writing.managed, ...writing.seeded];
  await returnImages(writing.images, writing);
  const destinations = [...folders, ...await volumeDestinations({ ...writing, folders }, writing.signal)];
  await requireStopped(destinations, writing);
  writing.copies.push(...await openCopies(destinations, writing));
}

/**
 * Stops the applications, copies the last changes of their volumes on this node, records the migrations in
 * the journal, and removes the applications. Returns the names of the volumes that were in use at the end.
 */
async function migrateToDocker(
  projects: readonly CopyingProject[],
  { journal, api, io, signal }: Run,
): Promise<Set<string>> {
  const migrations: MigrationToDocker[] = [];
  const deployed: CopyingProject[] = [];
  for (const writing of projects) {
    const { application, project: { folder }, compose, options, copies } = writing;
    const destinations = copies.map(({ destination }) => destination);
    await requireStopped(destinations, writing);
    const state = await findApplication(api, application, signal);
    const services = state?.services ?? [];
    const running = services.filter(({ stopped, replicas }) => stopped < replicas).map(({ name }) => name);
    const { files: file, envFiles: envFile, profiles, projectName, projectDirectory } = composeInput(
      options,
      writing.io,
    );
    migrations.push({
      application,
      folder,
      cwd: writing.io.cwd(),
      env: writing.io.environment(),
      selection: {
        file: [...file],
        envFile: [...envFile],
        profile: [...profiles],
        projectName,
        projectDirectory,
        userHome: options.userHome,
      },
      services: compose?.started,
      recreates: projects.some((other) => joins(writing, other)),
      destinations,
      released: copies.filter(({ isCovered }) => isCovered).map(({ destination }) => destination.volume),
      wasRunning: running.length > 0 && state?.status !== "stopped",
      idleServices: services.map(({ name }) => name).filter((name) => !running.includes(name)),
    });
    if (state === undefined) continue;
    deployed.push(writing);
    await journal.add("stoppedServices", { application, services: running, isSettled: false });
  }
  await allDone(deployed.map(async (writing, at) => {
    await io.err(`stopping ${writing.application}\n`);
    await changeApplication("stop", writing);
    journal.changes.stoppedServices[at].isSettled = true;
  }));
  await allDone(projects.map((writing) => finishCopies(writing.copies, writing)));
  for (const writing of projects) await requireOwnVolumes(writing);
  // Check again which volumes are in use. A volume that was unused when it was copied may since have been
  // mounted by a deployment or job.
  const inventories = await Promise.all(
    deployed.map(({ application }) => api.client(AppService).getInventory({ application }, { signal })),
  );
  signal.throwIfAborted();
  journal.changes.departures.push(...migrations);
  await journal.save();
  await allDone(deployed.map((writing) => changeApplication("remove", writing)));
  return usedVolumes(inventories.map(({ volumes }) => volumes));
}

/**
 * Rolls back a failed migration back to Docker by restarting the applications in the cluster. Leaves the rest
 * to the background cleanup process in two cases: the removal of an application has begun but is unfinished,
 * or the command was interrupted after a removal.
 */
async function undo(projects: readonly CopyingProject[], run: Run): Promise<void> {
  const { journal, api, io, signal } = run;
  const { departures, stoppedServices } = journal.changes;
  const findAll = () =>
    Promise.all(stoppedServices.map(({ application }) => findApplication(api, application)));
  // Do not roll back if several applications are migrating back to Docker together and their removal from the
  // cluster has begun. Some would then run in Docker and the others in the cluster. The background cleanup
  // process completes the migration instead.
  if (departures.length > 1 && (await findAll()).some(Boolean)) return await io.err(CONTINUES_IN_BACKGROUND);
  await undoMigration(journal, run);
  const states = await findAll();
  const removed = stoppedServices.filter((_, at) => states[at] === undefined);
  const isRemoving = states.some((state) => state?.status === "removing") && departures.length > 0;
  if (isRemoving || (removed.length > 0 && signal.aborted)) return await io.err(CONTINUES_IN_BACKGROUND);
  await journal.end("failed");
  for (const { application, copies, held, known } of projects) {
    for (const copy of copies) if (!isOutdated(copy, { known })) await copy.discard();
    held.dispose();
    await api.client(CoverService).settle({ application }).catch(() => {}); // If this fails, the agent remounts the managed directories by itself.
  }
  await io.err(
    formatLines(
      removed.map(({ application }) =>
        `warning: "${application}" is down, and only the cluster has its data; repeat this command, or run "hypercore up"`
      ),
    ),
  );
}

async function report(
  { destinations, released, recreates }: MigrationToDocker,
  writing: CopyingProject,
): Promise<void> {
  const { application, known, inventory, compose, node, volumes, together, io } = writing;
  const written = new Set([
    ...destinations.map(({ volume }) => volume),
    ...Object.keys(known.folders?.outdated ?? {}),
  ]);
  const owned = inventory.filter(({ isOwned, isOutdated }) => isOwned && !isOutdated);
  const all = new Set([...owned, ...volumes].map(({ name }) => name));
  const outdated = [...written].filter((each) => !released.includes(each));
  await io.err(formatLines([
    ...Array.from(
      all.difference(written),
      (volume) => `warning: only the cluster has the data in ${volume}; "hypercore volume export" fetches it`,
    ),
    ...(known.home?.node === node ? known.home.folders : []).flatMap(({ folder }) =>
      oldDirectoryText(folder!)
    ),
    ...outdated.length > 0
      ? [
        `the cluster keeps its outdated volumes until "hypercore volume remove" deletes them: ${
          outdated.join(" ")
        }`,
      ]
      : [],
    ...compose?.needsName
      ? [
        `note: Docker has the data under the project name ${compose.config.name}. Give "${commandLine`-p ${compose.config.name}`}" to every ` +
        `command of Compose, or add COMPOSE_PROJECT_NAME=${compose.config.name} to the file .env.`,
      ]
      : [],
  ]));
  const command = startCommand(writing, {
    changesDirectory: released.length > 0 || together.length > 1,
    recreates,
  });
  await io.out(formatLines([`${application} was migrated back to Docker; start it with "${command}"`]));
}
