/**
 * The logs of applications, services and workloads from all nodes, including those of removed containers. Lines stay on the node that
 * has written them. A call resolves its names (selection.ts), lists the logs on the nodes that have any (log_tag.ts, survey.ts), merges
 * their lines by time (history.ts), and then follows the running containers (follow.ts).
 */

import type { HandlerContext } from "@connectrpc/connect";
import {
  LogResumptionSchema,
  LogService,
  NodeLogService,
  type ReadLogsRequest,
  ReadLogsRequestSchema,
} from "../../../proto/gen/hypercore/v1/log_pb.ts";
import { applicationOf } from "../../../runtime/io/log_owner.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { clientApi, peerApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { scopeOf } from "../../rpc/principal.ts";
import { all, rules } from "../../rpc/scope.ts";
import { followLogs } from "./follow.ts";
import { History } from "./history.ts";
import { NodeReader } from "./node_reader.ts";
import { checkNames, Selection } from "./selection.ts";
import { listLocalLogs, surveyLogs } from "./survey.ts";
import type { LogEvent, LogsOptions } from "./types.ts";

/** Opens the services for logs, and deletes the logs of applications once these are removed. */
export function openLogs(options: LogsOptions): Feature {
  options.apps.watch((name) => void removeLogsOfEarlier(name, options));
  return {
    clientApis: [clientApi(LogService, {
      methods: {
        async *read(request, context) {
          for await (const event of readLogs(request, context, options)) yield { event };
        },
      },
      // Logs can contain secrets.
      access: {
        read: {
          role: "operate",
          scope: "request",
          instead: "POST /cluster.services.api.ClusterService/Logs",
        },
      },
      fields: [
        rules(ReadLogsRequestSchema, {
          names: ({ names }, scope) => checkNames(names, { scope, apps: options.apps }),
          resume: "nested",
          ...all("free", "follow tail sinceMs untilMs"),
        }),
        rules(LogResumptionSchema, all("free", "followingMs positions")),
      ],
    })],
    peerApis: [peerApi(NodeLogService, {
      methods: { list: (request) => ({ logs: listLocalLogs(request, options.engine) }) },
    })],
  };
}

async function* readLogs(
  request: ReadLogsRequest,
  context: HandlerContext,
  options: LogsOptions,
): AsyncGenerator<LogEvent> {
  const atMs = BigInt(Date.now()), { signal } = context;
  const selection = await Selection.resolve(request.names, { ...options, scope: scopeOf(context) });
  const { logs, missing } = await surveyLogs(selection, { ...options, signal });
  const found = new Set(logs.map(({ name }) => name));
  const unreached = new Set(missing.flatMap(({ names }) => names));
  const names = [...new Set([...selection.currentNames(), ...found, ...unreached])].sort();
  if (missing.length === 0) selection.requireEachIn(names);
  const withoutLog = names.filter((name) => !found.has(name) && !unreached.has(name));
  yield { case: "start", value: { names, withoutLog, isGroup: selection.isGroup } };
  for (const value of missing) yield { case: "missing", value };
  const reader = new NodeReader({ ...options, context });
  const history = new History(request, reader);
  yield* history.read(logs);
  if (!request.follow) return;
  yield { case: "following", value: { atMs } };
  const reported = missing.filter(({ names }) => names.length > 0).map(({ node }) => node);
  yield* followLogs(selection, { ...options, request, reader, starts: history.rests, reported, signal });
}

/** Deletes the logs of removed containers that belong to an application which is gone, or to an earlier one of its name. */
async function removeLogsOfEarlier(name: string, { apps, engine, log }: LogsOptions): Promise<void> {
  try {
    const isGone = !apps.names.has(name);
    await engine.removeLogs((kept) => {
      if (applicationOf(kept) !== name) return false;
      // Without ids, the revision has not arrived yet.
      const ids = apps.idsOf(name);
      return isGone || (ids.length > 0 && kept.applicationId !== "" && !ids.includes(kept.applicationId));
    });
  } catch (error) {
    log.warn("cannot delete the logs of a removed application", { name, reason: reasonOf(error) });
  }
}
