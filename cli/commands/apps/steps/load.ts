/**
 * The first step of `hypercore up`: reads the Compose files, and asks the cluster what it knows about the
 * application.
 */

import { withDependencies } from "../../../../agent/apps/core/releases.ts";
import { outdatedProblem } from "../../../../agent/apps/origins/mount_rules.ts";
import { SCHEDULED_SERVICES_LEVEL } from "../../../../agent/apps/validation/schedules.ts";
import { type Api, connectApi } from "../../../client/mod.ts";
import { CommandError } from "../../../exit.ts";
import type { Io } from "../../../io.ts";
import { confirmProject } from "../../../current_project/identity.ts";
import { statePath } from "../../../current_project/stored_consent.ts";
import type { Deployment, ProjectSource } from "../deployment/deployment.ts";
import { NotePrinter } from "../deployment/notes.ts";
import type { CommandJournal } from "../journal/mod.ts";
import { chooseKind } from "../mounts/choice.ts";
import { type DockerShares, mountExternalShares } from "../project/external_shares.ts";
import { planHome } from "../mounts/home.ts";
import { checkChoices } from "../mounts/kept.ts";
import { knownDirectories, readSettled } from "../mounts/known_directories.ts";
import { offerBackup } from "../plan/backup_offer.ts";
import { checkTranslatedRoutes } from "../plan/translated_routes.ts";
import { type ReadOptions, readProject, selectServices } from "../project/read_project.ts";
import { projectForUp } from "../project/up_flags.ts";

/** A Compose project, with the names of the services to deploy and to recreate. */
export type LoadedProject = Pick<Deployment, "project" | "services" | "recreated">;

/**
 * Reads the Compose files, and selects the `given` services with their dependencies. Throws `UsageError` for
 * an invalid project.
 */
export async function loadProject(
  given: readonly string[],
  options: ReadOptions,
  io: Io,
): Promise<LoadedProject> {
  const read = () => readProject({ ...options, services: given }, io);
  const project = await (options.printRequest ? read() : readSettled(read, { options, io }));
  checkChoices(project.application.services, options);
  const named = selectServices(project.application, given).map(({ name }) => name);
  const needed = options.deps === false ? named : withDependencies(project.application.services, named);
  return {
    project: options.isUp ? await projectForUp(project, { options, io }) : project,
    services: given.length === 0 ? [] : needed,
    recreated: options.forceRecreate ? named : [],
  };
}

/**
 * Prepares the deployment of a project: fetches what the cluster knows about its application, and chooses
 * between bind mounts and copies. First waits for earlier commands that deploy the same application. Connects
 * to the agent unless `api` is given.
 */
export async function deploymentOf(
  loaded: LoadedProject,
  { options, journal, io, dockerShares, api = connectApi(options, io) }: ProjectSource & {
    journal: CommandJournal;
    api?: Api;
    dockerShares?: DockerShares;
  },
): Promise<Deployment> {
  const { project } = loaded;
  const { name } = project.application;
  const isDryRun = options.dryRun === true;
  const memoryFile = isDryRun ? undefined : await statePath(project, { kind: "notes", io });
  const action = `Cannot deploy "${name}"`;
  if (!isDryRun) await journal.awaitEarlier(name);
  const known = await knownDirectories(project, { api, action });
  if (
    known.featureLevel < SCHEDULED_SERVICES_LEVEL &&
    project.application.services.some(({ schedule }) => schedule)
  ) {
    throw new CommandError(
      `${action}: a scheduled service needs a newer release of Hypercore; upgrade all nodes`,
    );
  }
  await mountExternalShares({ project, known, action, api, io, dockerShares });
  const notes = new NotePrinter({ io, isVerbose: options.verbose, memoryFile, isOnlyNode: known.isOnlyNode });
  const command = { ...loaded, options, known, action, journal, api, io };
  await checkTranslatedRoutes(command);
  const kind = chooseKind(command);
  project.application.wantsCopies = kind.options.inPlace === false;
  project.application.home = planHome({ ...command, ...kind });
  const leavesNode = known.folders?.home !== undefined && Boolean(options.mountData?.length);
  const identity = await confirmProject(project.names, { ...command, verb: "deploy", leavesNode });
  project.application.identity = identity && { ...identity, internalNetworks: [...project.internalNetworks] };
  project.application.trustsTokens = options.trustTokens;
  const outdated = outdatedProblem(known.folders);
  if (outdated !== undefined) throw new CommandError(`${action}: ${outdated}`);
  const deployment = { ...command, ...kind, isDryRun, notes };
  return {
    ...deployment,
    options: { ...kind.options, backup: options.backup ?? await offerBackup(deployment) },
  };
}
