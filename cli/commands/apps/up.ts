import { withDependencies } from "../../../agent/scheduling/apps/core/releases.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { connectApi } from "../../client/mod.ts";
import type { ComposeApplication } from "../../compose/types.ts";
import { UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { DeployOptions, ProjectSource } from "./deployment/deployment.ts";
import { hasBarrier, liftUnneededBarrier } from "../migration/docker/barrier.ts";
import { isMigrated } from "../migration/from_docker/present.ts";
import { confirmFormerVersions } from "../migration/docker/versions.ts";
import { barDocker, planBarrier } from "../migration/coexistence/writers.ts";
import { CommandJournal } from "./journal/mod.ts";
import { checkChoices } from "./mounts/kept.ts";
import { readSettled } from "./mounts/known_folders.ts";
import { reportCovers } from "./data/covering.ts";
import { readProject, selectServices } from "./project/read_project.ts";
import { carryOut, tryOut, warn } from "./steps/carry_out.ts";
import { confirm, deploymentOf, plan } from "./steps/plan.ts";
import { projectForUp } from "./project/up_flags.ts";

/**
 * Runs `hypercore deploy [SERVICE…]` and `up`. Asks for consent to what the Compose files reach outside the project or the application, builds the images
 * and creates the volumes that they require, then calls `AppService.Deploy` and follows the rollout.
 */
export async function deploy(given: readonly string[], options: DeployOptions, io: Io): Promise<number> {
  const read = () => readProject({ ...options, services: given }, io);
  const project = await (options.printRequest ? read() : readSettled(read, { options, io }));
  checkChoices(project.application.services, options);
  const named = selectServices(project.application, given).map(({ name }) => name);
  const needed = options.deps === false ? named : withDependencies(project.application.services, named);
  const services = given.length === 0 ? [] : needed;
  const run = options.printRequest ? (await import("./print_request.ts")).printRequest : deployProject;
  const wanted = options.isUp ? await projectForUp(project, { options, io }) : project;
  return await run(wanted, { ...options, services, recreated: options.forceRecreate ? named : [] }, io);
}

/** Deploys a project that was read. `services` and `recreated` are as in `DeployRequest`. */
export async function deployProject(
  project: ComposeApplication,
  { services, recreated, ...options }: DeployOptions & { services: string[]; recreated?: string[] },
  io: Io,
): Promise<number> {
  if (options.with?.length && !options.fromDocker) throw new UsageError("--with: it needs --from-docker");
  await using journal = new CommandJournal({ project, options, io });
  const { output } = journal;
  const command = { services, recreated, journal, api: connectApi(options, output.io) };
  try {
    const own = await deploymentOf(project, { ...command, options, io: output.io });
    if (options.fromDocker && await isMigrated(own)) {
      await io.err(
        `note: "${project.application.name}" is migrated already, so it keeps its data and nothing is copied from Docker\n`,
      );
      return await deploy([], { ...options, fromDocker: undefined, with: undefined }, io);
    }
    const unbarred = own.isAtHome && !options.fromDocker ? await planBarrier(own) : [];
    const read = async ({ options, io }: ProjectSource) =>
      await deploymentOf(await readProject({ ...options, services }, io), { ...command, options, io });
    const plans = options.fromDocker
      ? await (await import("../migration/from_docker/joint_move.ts")).planJointMove(own, { read, plan })
      : [await plan(own)];
    await confirm(plans, own);
    await using afterwards = new AsyncDisposableStack();
    if (unbarred.length > 0 && !own.isDryRun) {
      // If the deployment is rejected, remove the Docker block that it created, but keep a block from an
      // earlier deployment.
      const hasRun = own.known.isDeployed || await hasBarrier(project.application.name, own.io);
      if (!hasRun) await confirmFormerVersions(own);
      await barDocker(unbarred, own);
      afterwards.defer(() => liftUnneededBarrier(project.application.name, { ...own, hasRun }));
    }
    if (!own.isDryRun) afterwards.defer(() => reportCovers(plans).catch(warn(own.io)));
    const code = await (own.isDryRun ? tryOut(plans) : carryOut(plans, journal));
    for (const { notes } of plans) await notes.summarize();
    return code;
  } catch (error) {
    output.log(`hypercore: ${reasonOf(error)}\n`);
    throw error;
  }
}
