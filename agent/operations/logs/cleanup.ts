import { applicationOf } from "../../../runtime/contract/logs.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { onFailure } from "../../../runtime/lib/log.ts";
import { poolOfMember } from "../../spec/pool_members.ts";
import type { LogsOptions } from "./types.ts";

type Options = Pick<LogsOptions, "apps" | "engine" | "manager" | "log">;

/** How many logs of a pool's removed members a node keeps. More would displace the logs of other workloads. */
export const MAX_POOL_LOGS = 16;

/**
 * Deletes the retained logs of an application when it is removed, as `docker compose down` does. Runs until
 * the result is disposed. Also watches stopping workloads, because a node that was down learns of the removal
 * first and stops its replicas later. Deletes the older logs of pools too.
 */
export function removeLogsWithApplications(options: Options): AsyncDisposable {
  const { apps, engine, manager, log } = options;
  const closed = new AbortController();
  apps.watch((name) => void removeLogsOfEarlier(name, options));
  const watching = (async () => {
    for await (const { type, id } of manager.watch(closed.signal)) {
      const kept = type === "stopped" ? engine.listLogs().findLast((each) => each.id === id) : undefined;
      const application = kept && applicationOf(kept);
      if (application !== undefined) await removeLogsOfEarlier(application, options);
      const pool = kept && poolOfMember(kept.name);
      if (pool !== undefined) await removeOlderLogs(pool, options);
    }
  })().catch(onFailure(log).error("cannot watch for logs to delete"));
  return {
    async [Symbol.asyncDispose]() {
      closed.abort();
      await watching;
    },
  };
}

async function removeOlderLogs(pool: string, { engine, log }: Options): Promise<void> {
  const older = engine.listLogs().filter(({ name, removedMs }) => removedMs && poolOfMember(name) === pool)
    .sort((a, b) => (b.removedMs ?? 0) - (a.removedMs ?? 0)).slice(MAX_POOL_LOGS);
  await engine.removeLogs((kept) => older.some(({ id }) => id === kept.id))
    .catch(onFailure(log).warn("cannot delete the older logs of a pool", { pool }));
}

/**
 * Deletes the logs of removed containers that belong to a removed application, or to an earlier application
 * with the same name.
 */
async function removeLogsOfEarlier(name: string, { apps, engine, log }: Options): Promise<void> {
  try {
    let ids: string[] | undefined;
    await engine.removeLogs((kept) => {
      if (applicationOf(kept) !== name) return false;
      if (!apps.names.has(name)) return true;
      ids ??= apps.idsOf(name);
      // An empty `ids` means that the application's revision has not reached this node yet. It is then
      // unknown whether the log belongs to an earlier application with the same name, so keep it.
      return ids.length > 0 && kept.applicationId !== "" && !ids.includes(kept.applicationId);
    });
  } catch (error) {
    log.warn("cannot delete the logs of a removed application", { name, reason: reasonOf(error) });
  }
}
