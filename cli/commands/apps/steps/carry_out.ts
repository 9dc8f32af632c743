/**
 * Runs the steps of a deployment that follow the confirmation prompt. Any change that must be undone even if
 * the command dies has to be recorded in the journal.
 */

import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { CommandError, exitCode } from "../../../exit.ts";
import { untilInterrupted } from "../../../interrupt.ts";
import type { Io } from "../../../io.ts";
import { formatLines } from "../../../output/mod.ts";
import { printForecast } from "../../cluster/check.ts";
import { awaitCopies } from "../data/await_copies.ts";
import { cancelCopy } from "../mounts/copy_record.ts";
import { raiseBarriers } from "../../migration/docker/barrier.ts";
import { isMoving, noteTakeOver, reportMove } from "../../migration/from_docker/docker_move.ts";
import { takeFirstBackup, volumesToBackUp } from "../data/first_backup.ts";
import { offerHttps } from "../plan/https_offer.ts";
import type { CommandJournal } from "../journal/mod.ts";
import { undoChanges } from "../journal/undo.ts";
import { allowPaths, createPaths, recordDeclaredPaths } from "../mounts/real_paths.ts";
import { recordDisks } from "../mounts/replaced.ts";
import { recordProjectFolder } from "../mounts/home.ts";
import { rememberUserHome } from "../consent/user_home.ts";
import { awaitCovers, withdrawUnusedConsents } from "../data/covering.ts";
import { type Attempt, attemptOf, type Planned } from "../plan/planned.ts";
import { followRollout } from "../rollout/rollout.ts";
import { showProgress } from "../../../client/operations.ts";
import { checkAll, fillVolumes } from "./data.ts";

/** Performs a dry run of the planned deployments. Returns the exit code. */
export async function tryOut(plans: readonly Planned[]): Promise<number> {
  const attempts = plans.map(attemptOf);
  await checkAll(attempts);
  return await rollOutAll(attempts);
}

/**
 * Carries out confirmed plans: prepares images and data, rolls out, and waits until the data is protected.
 * Undoes the changes on failure. Returns the exit code.
 */
export async function carryOut(plans: readonly Planned[], journal: CommandJournal): Promise<number> {
  const [{ options, api, io }] = plans;
  const attempts = plans.map(attemptOf);
  if (options.fromDocker || plans.some(({ cover }) => cover.stoppedServices.length > 0)) {
    await journal.begin(plans);
  }
  const application = plans.map(({ project }) => project.application.name);
  await using _progress = showProgress(api, { io, application });
  using copyLocks = new DisposableStack();
  let code: number = exitCode.failed;
  try {
    for (const each of plans) await offerHttps(each);
    await using allowed = new AsyncDisposableStack();
    for (const each of plans) allowed.defer(await allowPaths(each.mounts.allowances, each));
    const checked = await checkAll(attempts);
    for (const each of plans) await createPaths(each.mounts.missing, each);
    await using afterDowntime = new AsyncDisposableStack();
    await fillVolumes(checked, { copyLocks, afterDowntime });
    // Keep the new allowlist entries from here on, because replicas that need them may keep running after a
    // failure.
    allowed.move();
    for (const each of plans) await recordProjectFolder(each);
    for (const each of plans) await rememberUserHome(each);
    for (const each of plans) await recordDeclaredPaths(each.mounts.rows, each);
    for (const each of plans) await recordDisks(each.mounts.rows, each);
    code = await rollOutAll(attempts);
  } finally {
    if (code !== exitCode.ok) await undo(attempts, journal);
  }
  copyLocks.dispose();
  if (code === exitCode.ok) {
    const isBlocked = await raiseBarriers(journal.changes.covers, io);
    await finish(plans, journal);
    for (const deployment of plans) await awaitCopies(deployment);
    if (!isBlocked) {
      throw new CommandError(
        `Cannot block "${
          application.join('", "')
        }" in Docker: see the warning above. The migration is complete, so do not start the project in Docker; ` +
          'fix the cause, and run "hypercore up" as root on this machine',
      );
    }
  }
  for (const { project, notes } of plans) {
    await printForecast(project.application.name, { api, io, notes, hasFailed: code !== exitCode.ok });
    if (code === exitCode.ok) await notes.remember();
  }
  return code;
}

/**
 * Runs the final steps after all rollouts have succeeded: closes the journal, reports migrations, and takes
 * first backups.
 */
async function finish(plans: readonly Planned[], journal: CommandJournal): Promise<void> {
  await journal.end("succeeded");
  for (const each of plans) {
    if (isMoving(each)) await reportMove(each);
    const volumes = await volumesToBackUp(each);
    if (volumes.length > 0) await takeFirstBackup(volumes, each);
  }
}

/**
 * Rolls back a failed deployment: restarts what was stopped, then deletes the copied data. Anything that
 * cannot be undone yet is left to the cleanup process.
 */
async function undo(plans: readonly Attempt[], journal: CommandJournal): Promise<void> {
  const [deployment] = plans;
  const { io } = deployment;
  // A second Ctrl-C must not abort the command before the services are running again.
  using _ignored = untilInterrupted(io);
  const outcome = await undoChanges(journal, deployment).catch((error) =>
    io.err(
      formatLines([
        `warning: ${reasonOf(error)}; the rollback is retried in the background`,
      ]),
    )
  );
  if (outcome === "serving") return await finish(plans, journal);
  // Keep the copied data: the agent did not respond, so the migration may have succeeded.
  if (outcome === undefined && journal.changes.takeOvers.length > 0) return;
  for (const each of plans.toReversed()) {
    // If this command never got the copy lock, the stored consents may belong to another command.
    if (each.request.application!.sources!.copyId === "") continue;
    await withdrawUnusedConsents(each).catch(warn(io));
    await cancelCopy(each.request.application!, each).catch(warn(io));
  }
  if (outcome === "undone") await journal.end("failed");
}

/** Rolls out the applications in order, and stops at the first failure. Returns the exit code. */
async function rollOutAll(plans: readonly Attempt[]): Promise<number> {
  for (const deployment of plans) {
    const { project, isDryRun, options, io } = deployment;
    if (plans.length > 1 && !options.json) await io.out(`${project.application.name}:\n`);
    if (isMoving(deployment) && !isDryRun) await noteTakeOver(deployment);
    const code = await rollOut(deployment);
    if (code !== exitCode.ok) return code;
    if (!isDryRun) await awaitCovers(deployment);
  }
  return exitCode.ok;
}

/** Calls `AppService.Deploy`, and follows the rollout. Returns the exit code. */
function rollOut(
  { project: { application }, request, json, options, isDryRun, action, notes, api, io }: Attempt,
): Promise<number> {
  return followRollout({
    api,
    application: application.name,
    action,
    call: (callOptions) => api.client(AppService).deploy(request, callOptions),
    json: options.json,
    notes,
    isDryRun,
    isUndone: request.takeOver !== undefined,
    fields: json,
  }, io);
}

/** Returns a handler that prints an error as a warning. */
export function warn(io: Io): (error: unknown) => Promise<void> {
  return (error) => io.err(formatLines([`warning: ${reasonOf(error)}`]));
}
