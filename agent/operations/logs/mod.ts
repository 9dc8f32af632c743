/**
 * Reads the logs of applications, services and workloads from all nodes, including the logs of removed
 * containers. Log lines stay on the node that wrote them. A call resolves the requested names (selection.ts),
 * lists the logs on the nodes that have any (log_tag.ts, survey.ts), merges the lines by time (history.ts),
 * and then follows the running containers (follow.ts). A search instead asks each node to scan its own logs (search.ts, scan.ts).
 * requests.ts has the log of failed and slow requests.
 */

import type { HandlerContext } from "@connectrpc/connect";
import {
  ListRequestsRequestSchema,
  LogResumptionSchema,
  LogService,
  NodeLogService,
  type ReadLogsRequest,
  ReadLogsRequestSchema,
  SearchLogsRequestSchema,
} from "../../../proto/gen/hypercore/v1/log_pb.ts";
import { onFailure } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import type { Calls } from "../../calls/mod.ts";
import type { ClusterSubsystem } from "../../cluster/mod.ts";
import { clientApi, peerApi, READ_LOGS } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { scopeOf } from "../../rpc/principal.ts";
import { all, rules } from "../../rpc/scope.ts";
import type { NodeContext } from "../../subsystem.ts";
import type { WorkloadsSubsystem } from "../../workloads/mod.ts";
import { removeLogsWithApplications } from "./cleanup.ts";
import { followLogs } from "./follow.ts";
import { History } from "./history.ts";
import { NodeReader } from "./node_reader.ts";
import { listRequests, NodeRequests, TAKE_REQUESTS_MS } from "./requests.ts";
import { LogScanner } from "./scan.ts";
import { searchLogs } from "./search.ts";
import { checkNames, Selection } from "./selection.ts";
import { listLocalLogs, surveyLogs } from "./survey.ts";
import type { LogEvent, LogsOptions } from "./types.ts";

/** Opens the logs, and returns what {@linkcode readLogs} needs. */
export function openLogs(
  { nodeId, stack, log }: NodeContext,
  { engine, proxy, cluster, workloads, desired, calls }: {
    proxy: LogsOptions["proxy"];
    engine: LogsOptions["engine"];
    cluster: ClusterSubsystem;
    workloads: WorkloadsSubsystem;
    desired: Pick<LogsOptions, "apps" | "schedules">;
    calls: Calls;
  },
): LogsOptions {
  const options = {
    nodeId,
    core: cluster.core,
    changes: cluster.changes,
    enrolled: cluster.members.enrolled,
    network: cluster.network,
    engine,
    proxy,
    manager: workloads.manager,
    apps: desired.apps,
    schedules: desired.schedules,
    search: calls.logs,
    local: calls.localWorkloads,
    log,
  };
  stack.add(serveLogs(options, cluster.signal));
  return options;
}

/**
 * Opens the API services for logs, and starts deleting the logs of applications that are removed. Once
 * started, collects the proxy's failed and slow requests until `signal` aborts.
 */
export function serveLogs(options: LogsOptions, signal?: AbortSignal): Feature {
  const scanner = new LogScanner(options.engine);
  const own = new NodeRequests(options);
  return {
    ...removeLogsWithApplications(options),
    start() {
      const onError = onFailure(options.log).warn("cannot collect the failed and slow requests");
      repeat(() => own.update(), { pauseMs: TAKE_REQUESTS_MS, onError, signal });
    },
    clientApis: [clientApi(LogService, {
      methods: {
        async *read(request, context) {
          for await (const event of readLogs(request, context, options)) yield { event };
        },
        search: (request, context) =>
          searchLogs(request, { ...options, scanner, scope: scopeOf(context), signal: context.signal }),
        listRequests: (request, context) =>
          listRequests(request, { ...options, own, scope: scopeOf(context), signal: context.signal }),
      },
      access: {
        read: { ...READ_LOGS, instead: "POST /cluster.services.api.ClusterService/Logs" },
        search: READ_LOGS,
        listRequests: READ_LOGS,
      },
      fields: [
        rules(ListRequestsRequestSchema, {
          name: ({ name }, scope) => checkNames([name], { scope, apps: options.apps }),
          ...all("free", "tail sinceMs untilMs"),
        }),
        rules(ReadLogsRequestSchema, {
          names: ({ names }, scope) => checkNames(names, { scope, apps: options.apps }),
          resume: "nested",
          ...all("free", "follow awaitsUpdates tail sinceMs untilMs"),
        }),
        rules(SearchLogsRequestSchema, {
          names: ({ names }, scope) => checkNames(names, { scope, apps: options.apps }),
          ...all("free", "text untilMs before"),
        }),
        rules(LogResumptionSchema, all("free", "followingMs positions")),
      ],
    })],
    peerApis: [peerApi(NodeLogService, {
      methods: {
        list: (request) => ({ logs: listLocalLogs(request, options.engine) }),
        scan: (request, { signal }) => scanner.scan(request, signal),
        listRequests: async ({ owners }) => ({ requests: await own.list(owners) }),
      },
    })],
  };
}

/**
 * Streams the logs of the requested applications, services and workloads from all nodes. Implements
 * `LogService.Read`.
 */
export async function* readLogs(
  request: ReadLogsRequest,
  context: HandlerContext,
  options: LogsOptions,
): AsyncGenerator<LogEvent> {
  const atMs = BigInt(Date.now());
  const { signal } = context;
  const selection = await Selection.resolve(request.names, { ...options, scope: scopeOf(context) });
  const { logs, missing } = await surveyLogs(selection, { ...options, signal });
  const found = new Set(logs.map(({ name }) => name));
  const unreached = new Set(missing.flatMap(({ names }) => names));
  const names = [...new Set([...selection.currentNames(), ...found, ...unreached])].sort();
  if (missing.length === 0) selection.requireEachIn(names);
  const withoutLog = names.filter((name) => !found.has(name) && !unreached.has(name));
  yield { case: "start", value: { names, withoutLog, isGroup: selection.isGroup } };
  // If the client is resuming a log stream, do not report unreachable nodes here. This agent may have just
  // restarted, and then wrongly sees other nodes as down. `followLogs` reports them later if they really are.
  const reported = request.resume === undefined ? missing : [];
  for (const value of reported) yield { case: "missing", value };
  const reader = new NodeReader({ ...options, context });
  const history = new History(request, reader);
  yield* history.read(logs);
  if (!request.follow) return;
  yield { case: "following", value: { atMs } };
  yield* followLogs(selection, { ...options, request, reader, starts: history.rests, reported, signal });
}
