/** The cleanup process, which undoes the journaled changes of a deployment whose command has died. */

import { dirname } from "node:path";
import { fromJson } from "@bufbuild/protobuf";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { CopyRequestSchema } from "../../../../proto/gen/hypercore/v1/origin_pb.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { syncDirectory } from "../../../../runtime/lib/files.ts";
import { connectApi } from "../../../client/mod.ts";
import { CommandError, exitCode } from "../../../exit.ts";
import type { Io } from "../../../io.ts";
import { formatLines } from "../../../output/mod.ts";
import type { Changes, Journal } from "../deployment/changes.ts";
import { lockLog, readJournal, type StoredJournal } from "./files.ts";
import { LoggedOutput } from "./logged_output.ts";
import { type Undo, undoChanges, type Undoing } from "./undo.ts";

/** Delay between attempts of the cleanup process, in milliseconds, and the maximum number of attempts. */
const [RETRY_MS, MAX_ATTEMPTS] = [5_000, 720];

/** Rolls back or completes the steps of an interrupted migration from or to Docker. */
export interface MigrationRecovery {
  undo: Undo;
  /**
   * Completes each migration back to Docker that has already removed its application. Returns whether there
   * was one.
   */
  complete(journal: Pick<Journal, "changes" | "save">, undoing: Undoing): Promise<boolean>;
}

/**
 * What is needed to undo or complete the changes that an interrupted command has left in its undo journal.
 */
export interface Recovering {
  /**
   * Loads the code that recovers an interrupted migration from or to Docker. Called only if the undo journal
   * belongs to such a migration.
   */
  loadRecovery(): Promise<MigrationRecovery>;
  io: Io;
}

/**
 * Runs `hypercore node guard-deployment PATH`. Waits until the deploying command exits, and undoes any
 * changes left in its journal.
 */
export async function runCleanupProcess(path: string, recovering: Recovering): Promise<number> {
  const { io } = recovering;
  for (let attempt = 0; attempt < MAX_ATTEMPTS; attempt++) {
    await settle(path, recovering).catch(() => {}); // If undoing the deployment's changes fails, the loop tries again. The error has already been logged.
    if (readJournal(path) === undefined) return exitCode.ok;
    await io.sleep(RETRY_MS, new AbortController().signal);
  }
  return exitCode.failed;
}

/**
 * Waits for an earlier deployment of this application, if the journal at `path` records one. Once that
 * command has exited, tries once to undo the changes that it has left behind. Throws {@linkcode CommandError}
 * if that fails.
 */
export async function awaitJournal(
  path: string,
  { application, ...recovering }: Recovering & { application: string },
): Promise<void> {
  const { io } = recovering;
  if (!readJournal(path)?.applications.includes(application)) return;
  await io.err(`waiting for an earlier deployment of "${application}"; its output is in ${path}.log\n`);
  const fail = (cause: unknown): never => {
    throw new CommandError(
      `Cannot undo the earlier deployment of "${application}": ${
        reasonOf(cause)
      }; to leave it as it is, delete ${path}.json`,
      exitCode.failed,
      { cause },
    );
  };
  await settle(path, recovering).catch(fail);
  // If clients can already reach an application that was migrated from Docker, the migration cannot simply be
  // undone. Wait for its rollout to finish, because the outcome decides what the next command must do.
  while (readJournal(path)?.changes.takeOvers.length) {
    await io.sleep(RETRY_MS, new AbortController().signal);
    await settle(path, recovering).catch(fail);
  }
}

async function settle(path: string, { loadRecovery, io }: Recovering): Promise<void> {
  using log = await lockLog(path);
  const journal = readJournal(path);
  if (journal === undefined) return;
  const output = new LoggedOutput({ ...io, environment: () => ({ ...io.environment(), ...journal.env }) });
  output.logTo(log);
  try {
    await undoStored(journal, { path, loadRecovery, io: output.io });
  } catch (error) {
    output.log(
      formatLines([
        `the interrupted deployment could not be completed or rolled back yet: ${reasonOf(error)}`,
      ]),
    );
    throw error;
  } finally {
    await output.flushed;
  }
}

async function undoStored(
  journal: StoredJournal,
  { path, loadRecovery, io }: Recovering & { path: string },
): Promise<void> {
  const { options, changes } = journal;
  const api = connectApi(options, io);
  const save = () => io.writePrivateFile(`${path}.json`, JSON.stringify(journal));
  const migration = isMigration(changes) ? await loadRecovery() : undefined;
  const undo = migration?.undo ?? undoChanges;
  const outcome = await undo({ changes, save }, { options, api, io });
  if (outcome === "rolling out") return;
  for (const request of changes.copies) {
    await api.client(AppService).cancelCopy(fromJson(CopyRequestSchema, request), { timeoutMs: 0 })
      .catch(api.failure("Cannot delete the unused copies"))
      .catch((error) => io.err(formatLines([`warning: ${error.message}`])));
  }
  const hasLeft = await migration?.complete({ changes, save }, { options, api, io });
  await io.err(
    outcome === "serving" || hasLeft ? "the deployment has succeeded\n" : "the deployment was interrupted\n",
  );
  await Deno.remove(`${path}.json`);
  // If a power cut brought the journal back, it would undo what the user has done since.
  await syncDirectory(dirname(path));
}

/**
 * Reports whether a deployment's undo journal belongs to a migration from or to Docker, judging by the kinds
 * of changes that it records.
 */
function isMigration(
  { images, covers, stoppedProjects, takeOvers, liftedBarriers, departures }: Changes,
): boolean {
  return [images, covers, stoppedProjects, takeOvers, liftedBarriers, departures].some(({ length }) =>
    length > 0
  );
}
