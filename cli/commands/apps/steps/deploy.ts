/**
 * The final steps of `hypercore up`: call `AppService.Deploy`, and follow the rollout. The agent performs the
 * rollout, which therefore continues if the command exits.
 */

import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { exitCode } from "../../../exit.ts";
import { awaitManagedDirectories } from "../data/managed_directories.ts";
import { commitOf } from "../plan/commit.ts";
import { type Attempt, attemptOf, type Planned } from "../plan/planned.ts";
import { withChangeConsent } from "../rollout/change_consent.ts";
import { followRollout, type Rollout } from "../rollout/rollout.ts";
import { checkAll } from "./prepare.ts";

/**
 * Returns the call of `AppService.Deploy` for a planned deployment. The request is sent when {@linkcode
 * follow} starts to read the response.
 */
export function deploy({ project, request, json, options, isDryRun, action, notes, api }: Attempt): Rollout {
  return {
    api,
    application: project.application.name,
    action,
    call: (callOptions) => api.client(AppService).deploy(request, callOptions),
    json: options.json,
    notes,
    isDryRun,
    isUndone: request.takeOver !== undefined,
    fields: json,
  };
}

/**
 * Prints the progress of a rollout, and then waits until the new managed directories are mounted. Returns the
 * exit code.
 */
export async function follow(rollout: Rollout, attempt: Attempt): Promise<number> {
  if (!attempt.isDryRun) attempt.request.commit = await commitOf(attempt.project.folder);
  const code = await withChangeConsent((consent) => {
    Object.assign(attempt.request, consent);
    return followRollout(rollout, attempt.io);
  }, attempt);
  if (code === exitCode.ok && !attempt.isDryRun) await awaitManagedDirectories(attempt);
  return code;
}

/**
 * Performs `up --dry-run` after planning: instead of deploying, has the agent check the request and report
 * what it would change. Returns the exit code.
 */
export async function dryRun(planned: Planned): Promise<number> {
  const attempt = attemptOf(planned);
  await checkAll([attempt]);
  const code = await follow(deploy(attempt), attempt);
  await planned.notes.summarize();
  return code;
}
