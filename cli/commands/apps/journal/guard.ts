/** The cleanup process, which undoes the journaled changes of a deployment whose command has died. */

import { fromJson } from "@bufbuild/protobuf";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { CopyRequestSchema } from "../../../../proto/gen/hypercore/v1/origin_pb.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { type Api, connectApi } from "../../../client/mod.ts";
import { findApplication } from "../../../client/names.ts";
import { CommandError, exitCode } from "../../../exit.ts";
import type { Io } from "../../../io.ts";
import { formatLines } from "../../../output/mod.ts";
import { completeDepartures, removeRemaining } from "../../migration/to_docker/completion.ts";
import type { Changes } from "../deployment/changes.ts";
import { lockLog, readJournal, type StoredJournal } from "./files.ts";
import { LoggedOutput } from "./logged_output.ts";
import { undoChanges } from "./undo.ts";

/** Delay between attempts of the cleanup process, in milliseconds, and the maximum number of attempts. */
const [RETRY_MS, MAX_ATTEMPTS] = [5_000, 720];

/**
 * Runs `hypercore node guard-deployment PATH`. Waits until the deploying command exits, and undoes any
 * changes left in its journal.
 */
export async function guard(path: string, io: Io): Promise<number> {
  for (let attempt = 0; attempt < MAX_ATTEMPTS; attempt++) {
    await settle(path, io).catch(() => {}); // the error has been written to the journal's log
    if (readJournal(path) === undefined) return exitCode.ok;
    await io.sleep(RETRY_MS, new AbortController().signal);
  }
  return exitCode.failed;
}

/**
 * If the journal at `path` concerns this application, waits for its command to exit and tries once to undo
 * the remaining changes. Throws {@linkcode CommandError} if that fails.
 */
export async function awaitJournal(
  path: string,
  { application, io }: { application: string; io: Io },
): Promise<void> {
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
  await settle(path, io).catch(fail);
  // If clients can already reach a migrated application, wait for its rollout to finish. The outcome decides
  // what the next command must do.
  while (readJournal(path)?.changes.takeOvers.length) {
    await io.sleep(RETRY_MS, new AbortController().signal);
    await settle(path, io).catch(fail);
  }
}

async function settle(path: string, io: Io): Promise<void> {
  using log = await lockLog(path);
  const journal = readJournal(path);
  if (journal === undefined) return;
  const output = new LoggedOutput({ ...io, environment: () => ({ ...io.environment(), ...journal.env }) });
  output.logTo(log);
  try {
    await undoStored(journal, { path, io: output.io });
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

async function undoStored(journal: StoredJournal, { path, io }: { path: string; io: Io }): Promise<void> {
  const { options, changes } = journal;
  const api = connectApi(options, io);
  const save = () => io.writePrivateFile(`${path}.json`, JSON.stringify(journal));
  if (await mayComplete(changes, api)) return;
  await removeRemaining(changes.departures, { options, api, io });
  const outcome = await undoChanges({ changes, save }, { options, api, io });
  if (outcome === "rolling out") return;
  for (const request of changes.copies) {
    await api.client(AppService).cancelCopy(fromJson(CopyRequestSchema, request), { timeoutMs: 0 })
      .catch(api.failure("Cannot delete the unused copies"))
      .catch((error) => io.err(formatLines([`warning: ${error.message}`])));
  }
  const hasLeft = await completeDepartures(changes.departures, { options, api, io, save });
  await io.err(
    outcome === "serving" || hasLeft ? "the deployment has succeeded\n" : "the deployment was interrupted\n",
  );
  await Deno.remove(`${path}.json`);
}

/**
 * Whether the last rollout of a migration from Docker is still running and already reachable by clients. Such
 * a migration is undone only if the rollout fails.
 */
async function mayComplete({ takeOvers, covers }: Changes, api: Api): Promise<boolean> {
  if (takeOvers.length < covers.length || !takeOvers.some(({ isExposed }) => isExposed)) return false;
  return (await findApplication(api, takeOvers.at(-1)!.application))?.status === "rolling out";
}
