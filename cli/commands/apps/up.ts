/**
 * The commands `hypercore up` and `hypercore deploy`, which deploy a Compose project. {@linkcode up} runs the
 * steps of a deployment, which are implemented in steps/.
 */

import { exitCode, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { withdrawUnusedGrants } from "./consent/withdrawal.ts";
import type { DeployOptions } from "./deployment/deployment.ts";
import { loadChecksIfDockerIsInstalled, loadMigration, loadRecovery } from "./docker.ts";
import { CommandJournal } from "./journal/mod.ts";
import { withChangeConsent } from "./rollout/change_consent.ts";
import { deploy, dryRun, follow } from "./steps/deploy.ts";
import { Execution } from "./steps/execution.ts";
import { deploymentOf, type LoadedProject, loadProject } from "./steps/load.ts";
import { ask, plan } from "./steps/plan.ts";
import { prepareImagesAndData } from "./steps/prepare.ts";

/**
 * Deploys the `given` services of a Compose project, or all services if none is given. Returns the exit code.
 * A caller that has read the Compose files already passes the result as `loaded`.
 */
export async function up(
  given: readonly string[],
  { loaded, ...options }: DeployOptions & { loaded?: LoadedProject },
  io: Io,
): Promise<number> {
  // First step of a deployment: load the project, and what the cluster and this machine's Docker know about
  // it.
  loaded ??= await loadProject(given, options, io);
  await using journal = new CommandJournal({ ...loaded, options, io, loadRecovery });
  try {
    const checks = await loadChecksIfDockerIsInstalled(io);
    const dockerShares = checks?.dockerShares;
    const deployment = await deploymentOf(loaded, { options, journal, dockerShares, io: journal.output.io });
    const docker = await checks?.inspectDocker(deployment);

    // Steps 2 and 3 of a deployment: plan it, and ask the user for confirmation. Neither step changes the
    // application.
    const planned = await plan(deployment, docker);
    await ask([planned], deployment);
    if (deployment.isDryRun) return await dryRun(planned);

    await using _dockerBlock = await docker?.blockProject();
    await using execution = new Execution([planned], { journal });
    const code = await execution.runOrRollBack(async ([attempt]) => {
      // Steps 4 to 6 of a deployment: prepare the images and data, deploy, and follow the rollout.
      await prepareImagesAndData(execution);
      const rollout = deploy(attempt);
      return await follow(rollout, attempt);
    });
    if (code === exitCode.ok) {
      await execution.commit();
      await withdrawUnusedGrants(deployment.project.application.name, deployment);
    }
    await execution.report(code);
    return code;
  } catch (error) {
    journal.logFailure(error);
    throw error;
  }
}

/**
 * Runs `hypercore up` or `hypercore deploy`. Two flags replace the steps of {@linkcode up}: `--print-request`
 * and `--from-docker`.
 */
export async function runUp(given: readonly string[], options: DeployOptions, io: Io): Promise<number> {
  if (options.printRequest) {
    const { project, services, recreated = [] } = await loadProject(given, options, io);
    const { printRequest } = await import("./print_request.ts");
    return await printRequest(project, { ...options, services, recreated }, io);
  }
  // The agent may ask for consent to a second writer in a check that precedes the deployment.
  const allowsSharedWrites = Boolean(options.yes || options.dryRun);
  return await withChangeConsent(
    (consent) => upOrMigrate(given, { ...options, allowsSharedWrites, ...consent }, io),
    { action: "Cannot deploy", options, io },
  );
}

async function upOrMigrate(given: readonly string[], options: DeployOptions, io: Io): Promise<number> {
  if (!options.fromDocker) {
    if (options.with?.length) throw new UsageError("--with: it needs --from-docker");
    return await up(given, options, io);
  }
  const result = await (await loadMigration()).migrateFromDocker(given, options, io);
  if (result !== "already migrated") return result;
  return await up([], { ...options, fromDocker: undefined, with: undefined }, io);
}
