/**
 * The workload calls that every node handles: spawn, stop, list, logs, exec, files and stats. Each service
 * has two halves. One handles this node's workloads, and is also offered to other members. The other is for
 * clients, and forwards each call to the workload's node. query_answers.ts answers the gossip queries of the
 * upstream Go implementation.
 */

import type { ServiceImpl } from "@connectrpc/connect";
import {
  ClusterService,
  VmLogsRequestSchema,
  VmStopRequestSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  FileService,
  ReadFilesRequestSchema,
  SingleFileService,
  StatFileRequestSchema,
  WriteFilesRequestSchema,
  WriteFilesStartSchema,
} from "../../proto/gen/hypercore/v1/files_pb.ts";
import { FindNameRequestSchema, NameService } from "../../proto/gen/hypercore/v1/name_pb.ts";
import { ReadStatsRequestSchema, StatsService } from "../../proto/gen/hypercore/v1/stats_pb.ts";
import { TerminalInputSchema, TerminalService } from "../../proto/gen/hypercore/v1/terminal_pb.ts";
import {
  AttachRequestSchema,
  AttachStartSchema,
  ExecRequestSchema,
  ExecStartSchema,
  ExecSyncRequestSchema,
  ExtendRequestSchema,
  ForwardPortRequestSchema,
  ForwardPortStartSchema,
  InspectRequestSchema,
  RestartRequestSchema,
  ResumeRequestSchema,
  StreamLogsRequestSchema,
  SuspendRequestSchema,
  WatchEventsRequestSchema,
  WindowSizeSchema,
  WorkloadService,
} from "../../proto/gen/hypercore/v1/workload_pb.ts";
import type { ContainerEngine } from "../../runtime/engine.ts";
import type { ClusterSubsystem } from "../cluster/mod.ts";
import type { SchedulingSubsystem } from "../scheduling/mod.ts";
import type { NodeContext } from "../subsystem.ts";
import type { TrustSubsystem } from "../trust/mod.ts";
import {
  type AccessRule,
  type ClientApi,
  clientApi,
  peerApi,
  READ_LOGS,
  type Recorded,
} from "../rpc/access.ts";
import type { Audit } from "../rpc/audit_entry.ts";
import { polledMetrics } from "../rpc/metrics.ts";
import type { Feature } from "../rpc/mod.ts";
import { clientName, principalOf, scopeOf } from "../rpc/principal.ts";
import { all, ownWorkload, rules } from "../rpc/scope.ts";
import type { ReportState } from "./report_state.ts";
import type { ScheduleRecords } from "../scheduling/cron/schedule_records.ts";
import { ScheduleStates } from "../scheduling/cron/schedule_states.ts";
import { newId, type WorkloadsSubsystem } from "../workloads/mod.ts";
import { awakeFiles } from "./awake_files.ts";
import { ClusterCalls, LocalCalls } from "./cluster_calls.ts";
import { clusterFiles, fileCopies, localFiles } from "./file_service.ts";
import { LogSearch } from "./log_search.ts";
import { usesOfName } from "./name_uses.ts";
import { QueryAnswers } from "./query_answers.ts";
import { SingleFiles } from "./single_files.ts";
import { SPAWN_FIELDS } from "./spawn_scope.ts";
import { clusterStats, localStats } from "./stats_service.ts";
import { terminalService } from "./terminal_service.ts";
import { clusterWorkloads, type LocalWorkloads, WorkloadApi } from "./workload_service.ts";
import { withListing } from "../spec/labels.ts";
import { withUpstreamState } from "../spec/upstream_fields.ts";
import { ScopedEvents } from "../cluster/state/scoped_events.ts";
import type { PoolRecords } from "../scheduling/pools/pool_records.ts";

const SPAWN: AccessRule = { role: "operate", scope: "request", recorded: { fields: ["name"] } };
const CHANGE: AccessRule = { role: "operate", scope: "request", recorded: { fields: ["id"] } };
const INSPECT: AccessRule = { role: "read", scope: "request" };
const ENTER = { role: "operate", scope: "request", entersWorkload: true } as const;
const SESSION: Recorded = { fields: ["id"], isSession: true };
const COMMAND: Recorded = { fields: ["id"], isSlow: true };
const CONNECTION: Recorded = { fields: ["id", "port"], isSession: true };
const FILE_READ: Recorded = { fields: ["id", "path"] };
const FILE_WRITE: Recorded = { fields: ["id", "path"], isSession: true };

/**
 * Plain HTTP clients cannot use streaming calls. These constants name the non-streaming calls to suggest to
 * such clients.
 */
const BY_EXEC_SYNC = { instead: "POST /hypercore.v1.WorkloadService/ExecSync" };
const BY_LOGS = { instead: "POST /cluster.services.api.ClusterService/Logs" };
const FILE_PATH = "/files?id=NAME&path=PATH on the HTTP port";

const SESSION_INPUT = { ...all("nested", "start resize"), ...all("free", "stdin stdinClosed signal detach") };
const EXEC_FIELDS = [
  rules(ExecRequestSchema, SESSION_INPUT),
  rules(ExecStartSchema, {
    id: ownWorkload,
    window: "nested",
    ...all("free", "args env workingDirectory user tty stdin detached"),
  }),
  rules(WindowSizeSchema, all("free", "columns rows")),
];

export interface CallsOptions {
  engine: ContainerEngine;
  cluster: ClusterSubsystem;
  workloads: WorkloadsSubsystem;
  trust: TrustSubsystem;
  scheduling: SchedulingSubsystem;
  desired: { schedules: ScheduleRecords; pools: PoolRecords };
  scheduleClock: () => number;
  reportState: ReportState;
  audit: Audit;
}

/** Operations on the workloads of all nodes. */
export interface Calls extends Feature {
  workloads: ClusterCalls;
  singleFiles: SingleFiles;
  logs: LogSearch;
  localWorkloads: LocalWorkloads;
  answers: QueryAnswers;
  stats: ServiceImpl<typeof StatsService>;
}

/** Opens the API services for workloads. */
export function openCalls(
  { config: { nodeName }, registry, log }: NodeContext,
  options: CallsOptions,
): Calls {
  const { engine, scheduleClock, audit, workloads: { manager }, desired: { schedules, pools } } = options;
  const reportState: ReportState = (state) => withUpstreamState(options.reportState(state));
  const { attestations, clusterProofs: { queries: proofs } } = options.trust;
  const { membership, core, driver, view, states, network, members: { enrolled } } = options.cluster;
  const { local, placer, policies } = options.scheduling.placement;
  const localCalls = new LocalCalls({ manager, engine, membership, driver, local });
  const logs = new LogSearch({ core, view, membership, engine, states, manager });
  const scheduleStates = new ScheduleStates({ schedules, core, scheduleClock });
  const calls = new ClusterCalls({
    localCalls,
    view,
    membership,
    network,
    states,
    driver,
    placer,
    logs,
    schedules,
    pools,
    core,
    scheduleStates,
    reportState,
  });
  const answers = new QueryAnswers({
    nodeName,
    local,
    localCalls,
    manager,
    membership,
    enrolled,
    attestations,
    policies,
    proofs,
    audit,
    newId,
    log,
  });
  const { gauge, counter } = polledMetrics(registry);
  gauge("hypercore_queries_in_work", "Queries of other nodes in progress", () => answers.inWork);
  counter(
    "hypercore_queries_dropped_total",
    "Queries of other nodes dropped at the limit",
    () => answers.dropped,
  );
  const workloads = new WorkloadApi({ localCalls, manager, engine }).service();
  const forwarded = clusterWorkloads(workloads, {
    events: new ScopedEvents(options.cluster.events),
    view,
    logs,
    core,
    network,
    placer,
    scheduleStates,
    pools,
    states,
    reportState,
  });
  const copies = fileCopies();
  const awake = awakeFiles(engine.files, manager);
  const files = localFiles({ engine: { files: awake }, copies });
  const singleFiles = new SingleFiles({ files: awake, copies, view, network });
  const stats = localStats({ nodeName, manager, engine });
  const allStats = clusterStats({ local: stats, core, view, network });
  return {
    stats: allStats,
    workloads: calls,
    singleFiles,
    logs,
    localWorkloads: workloads,
    answers,
    clientApis: [
      clusterApi(calls),
      nameApi(calls),
      workloadApi(forwarded),
      terminalApi(terminalService(forwarded.exec)),
      fileApi(clusterFiles({ local: files, view, network })),
      statsApi(allStats),
    ],
    peerApis: [
      peerApi(ClusterService, {
        methods: {
          stop: ({ id, graceMs, removeVolumes }) => localCalls.stop(id, { graceMs, removeVolumes }),
          logs: async ({ id, tail }, { signal }) => ({
            logs: await localCalls.logs(id, { tail: tail || undefined, signal }),
          }),
        },
        recorded: { stop: { fields: ["id"] } },
      }),
      peerApi(WorkloadService, {
        methods: workloads,
        recorded: {
          restart: { fields: ["id"] },
          suspend: { fields: ["id"] },
          resume: { fields: ["id"] },
          extend: { fields: ["id"] },
          forwardPort: CONNECTION,
          exec: SESSION,
          execSync: COMMAND,
          attach: SESSION,
        },
      }),
      peerApi(FileService, { methods: files, recorded: { read: FILE_READ, write: FILE_WRITE } }),
      peerApi(SingleFileService, {
        methods: singleFiles.service(),
        recorded: { get: FILE_READ, put: FILE_WRITE },
      }),
      peerApi(StatsService, { methods: stats }),
    ],
  };
}

/** Returns the `ClusterService` API, which is compatible with the upstream Go implementation. */
function clusterApi(calls: ClusterCalls): ClientApi {
  return clientApi(ClusterService, {
    methods: {
      spawn: (request, context) =>
        calls.spawn(withListing(request, principalOf(context)), {
          signal: context.signal,
          by: clientName(context),
        }),
      stop: ({ id, graceMs, removeVolumes }, context) =>
        calls.stop(id, { graceMs, removeVolumes, by: clientName(context) }),
      list: () => calls.list(),
      logs: async ({ id, tail }, { signal }) => ({
        logs: await calls.logs(id, { tail: tail || undefined, signal }),
      }),
    },
    access: {
      spawn: { ...SPAWN, isOverridable: true },
      stop: { ...CHANGE, isOverridable: true },
      list: { role: "read", scope: "any", filter: (all, scope) => scope.list(all) },
      logs: READ_LOGS,
    },
    fields: [
      ...SPAWN_FIELDS,
      rules(VmStopRequestSchema, { id: ownWorkload, ...all("free", "graceMs removeVolumes") }),
      rules(VmLogsRequestSchema, { id: ownWorkload, tail: "free" }),
    ],
  });
}

function nameApi(calls: ClusterCalls): ClientApi {
  return clientApi(NameService, {
    methods: {
      find({ name }, context) {
        const listed = calls.list();
        return usesOfName(name, scopeOf(context)?.list(listed) ?? listed);
      },
    },
    access: { find: { role: "read", scope: "any" } },
    fields: [rules(FindNameRequestSchema, { name: "free" })],
  });
}

function workloadApi(methods: ServiceImpl<typeof WorkloadService>): ClientApi {
  return clientApi(WorkloadService, {
    methods,
    access: {
      spawn: { ...SPAWN, isOverridable: true, instead: "POST /cluster.services.api.ClusterService/Spawn" },
      inspect: INSPECT,
      restart: CHANGE,
      suspend: CHANGE,
      resume: CHANGE,
      extend: CHANGE,
      forwardPort: { ...ENTER, recorded: CONNECTION },
      streamLogs: { ...READ_LOGS, ...BY_LOGS },
      exec: { ...ENTER, ...BY_EXEC_SYNC, recorded: SESSION },
      execSync: { ...ENTER, recorded: COMMAND },
      attach: { ...ENTER, ...BY_LOGS, recorded: SESSION },
      watchEvents: INSPECT,
    },
    fields: [
      ...SPAWN_FIELDS,
      rules(InspectRequestSchema, { id: ownWorkload }),
      rules(RestartRequestSchema, { id: ownWorkload, graceMs: "free" }),
      rules(SuspendRequestSchema, { id: ownWorkload, graceMs: "free" }),
      rules(ResumeRequestSchema, { id: ownWorkload, appliesEdits: "free" }),
      rules(ExtendRequestSchema, { id: ownWorkload, ttlSeconds: "free" }),
      rules(ForwardPortRequestSchema, { start: "nested", data: "free" }),
      rules(ForwardPortStartSchema, { id: ownWorkload, port: "free" }),
      rules(StreamLogsRequestSchema, {
        id: ownWorkload,
        removedMs: "refused",
        ...all("free", "follow tail after sinceMs untilMs timestamps"),
      }),
      rules(WatchEventsRequestSchema, {
        id: (request, scope) => void (request.id && ownWorkload(request, scope)),
      }),
      ...EXEC_FIELDS,
      rules(ExecSyncRequestSchema, {
        id: ownWorkload,
        ...all("free", "args env workingDirectory user stdin timeoutMs"),
      }),
      rules(AttachRequestSchema, SESSION_INPUT),
      rules(AttachStartSchema, { id: ownWorkload, window: "nested", ...all("free", "stdin tail") }),
    ],
  });
}

function terminalApi(methods: ServiceImpl<typeof TerminalService>): ClientApi {
  return clientApi(TerminalService, {
    methods,
    access: {
      open: { ...ENTER, ...BY_EXEC_SYNC, recorded: SESSION },
      // Sending input to a terminal needs no check of the token's scope, because the service accepts input
      // only from the token that opened the terminal.
      send: { role: "operate", scope: "any" },
    },
    fields: [...EXEC_FIELDS, rules(TerminalInputSchema, { terminal: "free", message: "nested" })],
  });
}

function fileApi(methods: ServiceImpl<typeof FileService>): ClientApi {
  return clientApi(FileService, {
    methods,
    access: {
      stat: ENTER,
      read: { ...ENTER, recorded: FILE_READ, instead: `GET ${FILE_PATH}` },
      write: { ...ENTER, recorded: FILE_WRITE, instead: `PUT ${FILE_PATH}` },
    },
    fields: [
      rules(StatFileRequestSchema, { id: ownWorkload, path: "free" }),
      rules(ReadFilesRequestSchema, { id: ownWorkload, path: "free" }),
      rules(WriteFilesRequestSchema, { start: "nested", data: "free" }),
      rules(WriteFilesStartSchema, { id: ownWorkload, path: "free" }),
    ],
  });
}

function statsApi(methods: ServiceImpl<typeof StatsService>): ClientApi {
  return clientApi(StatsService, {
    methods,
    access: {
      read: {
        ...INSPECT,
        filter: (all, scope) => ({
          ...all,
          workloads: all.workloads.filter(({ name }) => scope.coversWorkload(name)),
        }),
      },
    },
    fields: [rules(ReadStatsRequestSchema, {
      ids(request, scope) {
        request.ids = request.ids.map((id) => scope.workload(id));
      },
    })],
  });
}
