/**
 * Implements `up --from-docker` for one or more projects. Runs the same steps as `up`, and between them
 * imports Docker's images and stops Docker's containers.
 */

import { connectApi } from "../../../client/mod.ts";
import { CommandError, exitCode } from "../../../exit.ts";
import type { Io } from "../../../io.ts";
import type { DeployOptions, ProjectSource } from "../../apps/deployment/deployment.ts";
import { CommandJournal } from "../../apps/journal/mod.ts";
import { type Attempt, attemptOf } from "../../apps/plan/planned.ts";
import { readProject } from "../../apps/project/read_project.ts";
import { deploy, follow } from "../../apps/steps/deploy.ts";
import { Execution } from "../../apps/steps/execution.ts";
import { deploymentOf, loadProject } from "../../apps/steps/load.ts";
import { ask } from "../../apps/steps/plan.ts";
import { checkAll, prepareImagesAndData } from "../../apps/steps/prepare.ts";
import { addDockerBlocks } from "../../apps/docker_engine/docker_block.ts";
import { bindSourcesInDocker } from "../../apps/docker_engine/bind_sources.ts";
import { dockerShares } from "../../apps/docker_engine/shares.ts";
import { recovery, undoMigration } from "../recovery.ts";
import { noteDockerBlocks, noteTakeOver, stopDocker, takeImages } from "./docker_move.ts";
import { planGroupMigration } from "./group_migration.ts";
import { checkMove } from "./mod.ts";
import type { MigrationContext } from "./plan.ts";
import { isMigrated } from "./present.ts";

/**
 * Migrates the project in the working directory from Docker, together with the projects that the user adds.
 * Returns the exit code, or "already migrated" if an earlier command has completed the migration. The caller
 * then deploys the project as usual.
 */
export async function migrateFromDocker(
  given: readonly string[],
  options: DeployOptions,
  io: Io,
): Promise<number | "already migrated"> {
  const loaded = await loadProject(given, { ...options, bindSourcesInDocker }, io);
  await using journal = new CommandJournal({
    ...loaded,
    options,
    io,
    loadRecovery: () => Promise.resolve(recovery),
  });
  const api = connectApi(options, journal.output.io);
  const deploymentFor = (project: typeof loaded.project, { options, io }: ProjectSource) => {
    checkMove({ ...loaded, project, options, api });
    return deploymentOf({ ...loaded, project }, { options, journal, api, io, dockerShares });
  };
  const read = async (source: ProjectSource) => {
    const readOptions = { ...source.options, services: loaded.services, bindSourcesInDocker };
    return await deploymentFor(await readProject(readOptions, source.io), source);
  };
  try {
    const own = await deploymentFor(loaded.project, { options, io: journal.output.io });
    if (await isMigrated(own)) {
      await io.err(
        `note: "${own.project.application.name}" is migrated already, so it keeps its data and nothing is copied from Docker\n`,
      );
      return "already migrated";
    }
    const plans = await planGroupMigration(own, read);
    await ask(plans, own);
    return await (own.isDryRun ? dryRunAll(plans) : execute(plans, journal));
  } catch (error) {
    journal.logFailure(error);
    throw error;
  }
}

/**
 * Copies the images and data, stops Docker's projects, and deploys their replacements. If that fails, Docker
 * runs the projects again.
 */
async function execute(plans: readonly MigrationContext[], journal: CommandJournal): Promise<number> {
  await using execution = new Execution(plans, { journal, undo: undoMigration });
  const code = await execution.runOrRollBack(async (attempts) => {
    // Cleanup that should wait until the migration's downtime is over. It runs after the rollouts have ended,
    // but before a rollback restarts Docker's containers.
    await using afterDowntime = new AsyncDisposableStack();
    await prepareImagesAndData(execution, {
      afterLocking: () => noteDockerBlocks(attempts),
      async beforeCopying(interrupt) {
        for (const each of attempts) await takeImages(each, interrupt);
      },
      beforeFinalPass: (interrupt) => stopDocker(attempts, { interrupt, afterDowntime }),
    });
    return await deployInOrder(attempts);
  });
  if (code === exitCode.ok) {
    const isBlocked = await addDockerBlocks(journal.changes.covers, plans[0].io);
    await execution.commit();
    if (!isBlocked) throw notBlockedError(plans);
  }
  await execution.report(code);
  return code;
}

async function dryRunAll(plans: readonly MigrationContext[]): Promise<number> {
  const attempts = plans.map(attemptOf);
  await checkAll(attempts);
  const code = await deployInOrder(attempts);
  for (const { notes } of plans) await notes.summarize();
  return code;
}

/**
 * Deploys one application after the other, and stops at the first rollout that fails. Returns the exit code.
 */
async function deployInOrder(attempts: readonly (MigrationContext & Attempt)[]): Promise<number> {
  for (const attempt of attempts) {
    const { project, isDryRun, options, io } = attempt;
    if (attempts.length > 1 && !options.json) await io.out(`${project.application.name}:\n`);
    if (!isDryRun) await noteTakeOver(attempt);
    const code = await follow(deploy(attempt), attempt);
    if (code !== exitCode.ok) return code;
  }
  return exitCode.ok;
}

function notBlockedError(plans: readonly MigrationContext[]): CommandError {
  const names = plans.map(({ project }) => `"${project.application.name}"`).join(", ");
  return new CommandError(
    `Cannot block ${names} in Docker: see the warning above. The migration is complete, so do not start the project in Docker; ` +
      'fix the cause, and run "hypercore up" as root on this machine',
  );
}
