import { create } from "@bufbuild/protobuf";
import type { HandlerContext, ServiceImpl } from "@connectrpc/connect";
import {
  type AttachRequest,
  type ExecRequest,
  type ExecStart,
  type ExecSyncRequest,
  type ForwardPortRequest,
  type InspectRequest,
  InspectResponseSchema,
  type StreamLogsRequest,
  type WatchEventsRequest,
  WorkloadService,
} from "../../proto/gen/hypercore/v1/workload_pb.ts";
import type { ContainerEngine, ExecOptions } from "../../runtime/engine.ts";
import { afterPause } from "../../runtime/io/after_pause.ts";
import { MAX_EVENT_READERS } from "../../runtime/lib/channel.ts";
import { cannot } from "../../runtime/lib/errors.ts";
import { Slots } from "../../runtime/lib/locks.ts";
import type { ClusterView } from "../cluster/state/cluster_view.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import type { StateFetcher } from "../cluster/state/state_fetcher.ts";
import type { PeerNetwork } from "../cluster/peer/mod.ts";
import { redactSpec } from "../spec/redaction.ts";
import type { Placer } from "../scheduling/placement/placer.ts";
import { takeStart, withFirst } from "../rpc/first_message.ts";
import { clientName, forwarded, principalOf, scopeOf, slotHolder } from "../rpc/principal.ts";
import { streamProgress } from "../rpc/progress.ts";
import type { ReportState } from "./report_state.ts";
import type { ScheduleStates } from "../scheduling/cron/schedule_states.ts";
import { parseArgs, parseEnv } from "../spec/container_options.ts";
import { pullProgress, workloadState } from "../workloads/convert.ts";
import { logOwner, type WorkloadManager } from "../workloads/manager.ts";
import { isRoutine, type Workload } from "../workloads/workload.ts";
import type { LocalCalls } from "./cluster_calls.ts";
import { collectOutput, commandTimeoutMs } from "./exec_sync.ts";
import { clusterLogs, type LogSearch } from "./log_search.ts";
import { forwardPort, MAX_FORWARDED } from "./port_forward.ts";
import { bridge, requestsOf, windowSize } from "./session.ts";
import { formatPosition, restsAfter } from "./log_position.ts";
import { withListing } from "../spec/labels.ts";
import type { ScopedEvents } from "../cluster/state/scoped_events.ts";
import type { PoolRecords } from "../scheduling/pools/pool_records.ts";
import { poolState } from "../scheduling/pools/pool_states.ts";
import { requireEnterable } from "../workloads/unclaimed_members.ts";

const SESSION = { action: "open the session" };

/** Maximum number of concurrent exec and attach sessions. Further ones get `resource_exhausted`. */
export const MAX_SESSIONS = 128;
/** Maximum number of concurrent log streams. Further ones get `resource_exhausted`. */
export const MAX_LOG_STREAMS = 256;
/** Maximum length of the user name and of the working directory in an exec request, in characters. */
const MAX_EXEC_FIELD = 4_096;

export interface WorkloadApiOptions {
  localCalls: Pick<LocalCalls, "node">;
  manager: WorkloadManager;
  engine: ContainerEngine;
}

/** Workload service for the workloads of one node. It has no `spawn`, because the placer selects the node. */
export type LocalWorkloads = Omit<ServiceImpl<typeof WorkloadService>, "spawn">;

/** Implements the workload service for this node's workloads: inspect, restart, logs, exec, attach and events. */
export class WorkloadApi {
  readonly #sessions = new Slots("exec and attach sessions", MAX_SESSIONS);
  readonly #forwarded = new Slots("forwarded connections", MAX_FORWARDED);
  readonly #logStreams = new Slots("log streams", MAX_LOG_STREAMS);
  readonly #eventStreams = new Slots("streams of events", MAX_EVENT_READERS);
  readonly #options: WorkloadApiOptions;

  constructor(options: WorkloadApiOptions) {
    this.#options = options;
  }

  service(): LocalWorkloads {
    return {
      inspect: (request) => this.#inspect(request),
      restart: async ({ id, graceMs }) => {
        await this.#options.manager.restart(id, { graceMs });
        return {};
      },
      suspend: async ({ id, graceMs }) => {
        await this.#options.manager.suspend(id, { graceMs });
        return {};
      },
      resume: async ({ id, appliesEdits }) => {
        await this.#options.manager.resume(id, { appliesEdits });
        return {};
      },
      extend: async ({ id, ttlSeconds }) => ({
        expiresAtMs: BigInt(await this.#options.manager.extend(id, ttlSeconds || undefined)),
      }),
      forwardPort: (requests, context) => this.#forwardPort(requests, context),
      streamLogs: (request, context) => this.#streamLogs(request, context),
      exec: (requests, context) => this.#exec(requests, context),
      execSync: (request, context) => this.#execSync(request, context),
      attach: (requests, context) => this.#attach(requests, context),
      watchEvents: (request, context) => this.#watchEvents(request, context),
    };
  }

  async #inspect({ id }: InspectRequest) {
    const { localCalls, engine, manager } = this.#options;
    const workload = manager.get(id);
    const [info, spec, replacedMounts] = await Promise.all([
      engine.get(workload.id),
      engine.spec(workload.id),
      engine.replacedMounts(workload.id),
    ]);
    return {
      workload: workloadState(workload, manager.url(workload), manager.restoreNotice(workload)),
      node: localCalls.node,
      address: info.address ?? "",
      pid: info.pid,
      imageDigest: info.imageDigest,
      runtime: info.runtime,
      vm: info.vm,
      logPath: info.logPath,
      specJson: JSON.stringify(redactSpec(spec, workload.record.request)),
      replacedMounts,
    };
  }

  async *#streamLogs(request: StreamLogsRequest, context: HandlerContext) {
    using _slot = this.#logStreams.take(slotHolder(context));
    const { signal } = context;
    const { engine, manager } = this.#options;
    const { follow, tail, after, sinceMs, untilMs, timestamps } = request;
    const owner = await logOwner(request.id, this.#options);
    // Sends an empty chunk to confirm that the stream is open. The client can then distinguish a connection that is lost later from
    // a failed connection attempt.
    if (follow) yield { data: new Uint8Array(), position: after };
    const removedMs = Number(request.removedMs) || undefined;
    const rests = after === ""
      ? [{ removedMs }]
      : restsAfter(after, { logs: engine.listLogs().filter(({ id }) => id === owner), removedMs });
    for (const rest of rests) {
      const chunks = engine.logs(owner, {
        ...rest,
        follow,
        tail,
        sinceMs: sinceMs === undefined ? undefined : Number(sinceMs),
        untilMs: untilMs === undefined ? undefined : Number(untilMs),
        hasTimes: timestamps,
        signal,
        writerEnded: manager.find(owner)?.ended.signal,
      });
      for await (const { data, end, writtenMs } of chunks) {
        yield {
          data,
          position: formatPosition(end, writtenMs),
          writtenMs: writtenMs === undefined ? undefined : BigInt(Math.round(writtenMs)),
        };
      }
    }
    // If the agent is stopping, fails with an error, because a normal end would mean that the log is complete.
    if (follow) signal.throwIfAborted();
  }

  async *#exec(requests: AsyncIterable<ExecRequest>, context: HandlerContext) {
    using _slot = this.#sessions.take(slotHolder(context));
    const { signal } = context;
    const { engine, manager } = this.#options;
    const { start, rest } = await takeStart(requests, SESSION);
    const command = commandOf(start);
    const id = active("exec in", manager.get(start.id));
    using awake = new DisposableStack();
    awake.use(await manager.keepAwake(id));
    if (start.detached) {
      const { pid, exitCode } = await afterPause(
        () => engine.exec(id, { ...command, isDetached: true, signal }),
        signal,
      );
      const kept = awake.move();
      const release = () => kept.dispose();
      exitCode.then(release, release);
      yield { response: { case: "started" as const, value: pid } };
      return;
    }
    const options = {
      ...command,
      tty: start.tty,
      stdin: start.stdin,
      window: start.window && windowSize(start.window),
      signal,
    };
    const session = await afterPause(() => engine.exec(id, options), signal);
    const output = bridge(session, requestsOf(rest), signal);
    try {
      yield { response: { case: "started" as const, value: session.pid } };
      let next = await output.next();
      for (; !next.done; next = await output.next()) {
        yield { response: { case: next.value.stream, value: next.value.data as Uint8Array<ArrayBuffer> } };
      }
      // The process has exited and its output is sent, so the client need not wait until containerd has deleted it.
      if (next.value !== undefined) yield { response: { case: "exitCode" as const, value: next.value } };
    } finally {
      await output.return(0);
      await session[Symbol.asyncDispose]();
    }
  }

  async #execSync(request: ExecSyncRequest, context: HandlerContext) {
    using _slot = this.#sessions.take(slotHolder(context));
    const { signal } = context;
    const { stdin } = request;
    const { engine, manager } = this.#options;
    const options = { ...commandOf(request), stdin: stdin !== "", endsGroup: true, signal };
    const timeoutMs = commandTimeoutMs(request.timeoutMs);
    const id = active("exec in", manager.get(request.id));
    using _awake = await manager.keepAwake(id);
    await using session = await afterPause(() => engine.exec(id, options), signal);
    return await collectOutput(session, { stdin, timeoutMs, signal });
  }

  async *#attach(requests: AsyncIterable<AttachRequest>, context: HandlerContext) {
    using _slot = this.#sessions.take(slotHolder(context));
    const { signal } = context;
    const { engine, manager } = this.#options;
    const { start, rest } = await takeStart(requests, SESSION);
    const workload = manager.get(start.id);
    // The output of an attached job is kept for its client, so the client can attach even after the job has ended.
    const id = workload.spec.job?.isAttached ? workload.id : active("attach to", workload);
    using _awake = await manager.keepAwake(id);
    const session = await engine.attach(id, {
      stdin: start.stdin,
      window: start.window && windowSize(start.window),
      tail: start.tail,
      signal,
    });
    const output = bridge(session, requestsOf(rest), signal);
    try {
      yield { response: { case: "tty" as const, value: session.tty } };
      let next = await output.next();
      for (; !next.done; next = await output.next()) {
        const kind = next.value.stream === "stderr" ? "errorOutput" as const : "output" as const;
        yield { response: { case: kind, value: next.value.data as Uint8Array<ArrayBuffer> } };
      }
      // Release the container's streams first, because the client may remove the container next.
      await session[Symbol.asyncDispose]();
      if (next.value !== undefined) yield { response: { case: "exitCode" as const, value: next.value } };
    } finally {
      await output.return(0);
      await session[Symbol.asyncDispose]();
    }
  }

  async *#forwardPort(requests: AsyncIterable<ForwardPortRequest>, context: HandlerContext) {
    using _slot = this.#forwarded.take(slotHolder(context));
    const { manager } = this.#options;
    const { start: { id, port }, rest } = await takeStart(requests, SESSION);
    const workload = manager.get(id);
    using _awake = await manager.keepAwake(active("connect to", workload));
    yield* forwardPort(workload, { port, requests: requestsOf(rest), signal: context.signal });
  }

  async *#watchEvents({ id }: WatchEventsRequest, context: HandlerContext) {
    using _slot = this.#eventStreams.take(slotHolder(context));
    const { signal } = context;
    const { manager } = this.#options;
    const wanted = id === "" ? undefined : manager.get(id).id;
    for await (const event of manager.watch(signal)) {
      if (wanted === undefined ? !isRoutine(event) : event.id === wanted) {
        yield { ...event, atMs: BigInt(event.atMs) };
      }
    }
  }
}

/** Returns the workload's id. Throws `precondition` if the workload is stopped or unclaimed, or has ended permanently. */
function active(verb: string, workload: Workload): string {
  const { id, record: { outcome }, phase, reason } = workload;
  requireEnterable(verb, workload);
  if (phase === "stopped") throw cannot(`${verb} workload "${id}"`, "precondition", "it is stopped");
  if (outcome === undefined) return id;
  throw cannot(`${verb} workload "${id}"`, "precondition", `it has ${outcome}, ${reason}`);
}

/** Validates and returns the command of an exec request. Throws `invalid` if it is malformed. */
function commandOf(request: ExecStart | ExecSyncRequest): ExecOptions {
  const args = parseArgs(request.args);
  if (args.length === 0) throw cannot('accept args ""', "invalid", "a command is needed");
  return {
    args,
    env: parseEnv(request.env),
    workingDirectory: textField("working_directory", request.workingDirectory),
    user: textField("user", request.user),
  };
}

function textField(field: string, text: string): string | undefined {
  if (text.length > MAX_EXEC_FIELD || text.includes("\0")) {
    throw cannot(`accept ${field}`, "invalid", "it is too long, or it contains a NUL character");
  }
  return text === "" ? undefined : text;
}

export interface ClusterWorkloadsOptions {
  view: Pick<ClusterView, "locate" | "unreachable">;
  logs: Pick<LogSearch, "locate" | "locateNext">;
  core: Pick<ClusterCore, "nodes" | "list">;
  network: Pick<PeerNetwork, "client">;
  placer: Pick<Placer, "spawn">;
  states: Pick<StateFetcher, "catchUp">;
  scheduleStates: Pick<ScheduleStates, "find">;
  pools: Pick<PoolRecords, "find">;
  events: Pick<ScopedEvents, "watch">;
  reportState: ReportState;
}

type Workloads = ServiceImpl<typeof WorkloadService>;

/** Returns the workload service of the whole cluster, which forwards each call to the workload's node. */
export function clusterWorkloads(
  local: LocalWorkloads,
  options: ClusterWorkloadsOptions,
): Workloads {
  const { view, logs, core, network, placer, scheduleStates, pools, states, events, reportState } = options;
  const remote = (nodeId: string) => network.client(WorkloadService, nodeId);
  const inspect: Workloads["inspect"] = (request, context) => {
    const known = view.unreachable(request.id);
    if (known !== undefined) return known;
    const { id, nodeId } = view.locate(request.id);
    if (nodeId === undefined) return local.inspect({ ...request, id }, context);
    return remote(nodeId).inspect({ id }, { signal: context.signal });
  };
  const rejectSchedule = (verb: string, idOrName: string) => {
    if (scheduleStates.find(idOrName) === undefined) return;
    const reason = "it is a schedule, whose runs start only when they are due; " +
      '"hypercore run" starts a job now, and "hypercore stop" ends a run by its name';
    throw cannot(`${verb} "${idOrName}"`, "precondition", reason);
  };
  return {
    async *spawn(request, context) {
      const options = { signal: context.signal, by: clientName(context) };
      for await (
        const event of streamProgress((report) =>
          placer.spawn(withListing(request, principalOf(context)), { ...options, ...report })
        )
      ) {
        yield event.case === "pull"
          ? { event: { case: event.case, value: pullProgress(event.value) } }
          : { event };
      }
    },
    async inspect(request, context) {
      const schedule = scheduleStates.find(request.id);
      if (schedule !== undefined) return { workload: schedule };
      const pool = pools.find(request.id);
      if (pool !== undefined) {
        return { workload: poolState(pool, core), imageDigest: pool.request.imageDigest };
      }
      const response = create(InspectResponseSchema, await inspect(request, context));
      return { ...response, workload: response.workload && reportState(response.workload) };
    },
    restart(request, context) {
      rejectSchedule("restart", request.id);
      const { id, nodeId } = view.locate(request.id);
      if (nodeId === undefined) return local.restart({ ...request, id }, context);
      return remote(nodeId).restart({ ...request, id }, forwarded(context));
    },
    suspend(request, context) {
      rejectSchedule("kill", request.id);
      const { id, nodeId } = view.locate(request.id);
      if (nodeId === undefined) return local.suspend({ ...request, id }, context);
      return remote(nodeId).suspend({ ...request, id }, forwarded(context));
    },
    resume(request, context) {
      rejectSchedule("start", request.id);
      const { id, nodeId } = view.locate(request.id);
      const located = { ...request, id, appliesEdits: true };
      if (nodeId === undefined) return local.resume(located, context);
      return remote(nodeId).resume(located, forwarded(context));
    },
    async extend(request, context) {
      const { id, nodeId } = view.locate(request.id);
      if (nodeId === undefined) return local.extend({ ...request, id }, context);
      const response = await remote(nodeId).extend({ ...request, id }, forwarded(context));
      // Fetch the other node's state, so that this node knows the workload's new expiry time even if that
      // node fails.
      await states.catchUp(nodeId);
      return response;
    },
    streamLogs: (request, context) => clusterLogs(request, context, { logs, core, network, local }),
    exec: (requests, context) =>
      session(requests, context, {
        view,
        local: local.exec,
        remote: (nodeId, sent) => remote(nodeId).exec(sent, forwarded(context)),
      }),
    execSync(request, context) {
      const { id, nodeId } = view.locate(request.id);
      if (nodeId === undefined) return local.execSync({ ...request, id }, context);
      return remote(nodeId).execSync({ ...request, id }, forwarded(context));
    },
    attach: (requests, context) =>
      session(requests, context, {
        view,
        local: local.attach,
        remote: (nodeId, sent) => remote(nodeId).attach(sent, forwarded(context)),
      }),
    forwardPort: (requests, context) =>
      session(requests, context, {
        view,
        local: local.forwardPort,
        remote: (nodeId, sent) => remote(nodeId).forwardPort(sent, forwarded(context)),
      }),
    async *watchEvents(request, context) {
      const scope = scopeOf(context);
      if (request.id === "" && scope !== undefined) {
        for await (const { event } of events.watch(scope, context.signal)) {
          if (event?.case === "workload") yield event.value;
        }
        return;
      }
      const { id, nodeId } = request.id === "" ? { id: "", nodeId: undefined } : view.locate(request.id);
      if (nodeId === undefined) yield* local.watchEvents({ ...request, id }, context);
      else yield* remote(nodeId).watchEvents({ ...request, id }, forwarded(context));
    },
  };
}

/** Forwards a session to the workload's node. The first message names the workload. */
async function* session<R extends ExecRequest | AttachRequest | ForwardPortRequest, A>(
  requests: AsyncIterable<R>,
  context: HandlerContext,
  to: {
    view: ClusterWorkloadsOptions["view"];
    local: (requests: AsyncIterable<R>, context: HandlerContext) => AsyncIterable<A>;
    remote: (nodeId: string, requests: AsyncIterable<R>) => AsyncIterable<A>;
  },
): AsyncGenerator<A> {
  const { first, start, rest } = await takeStart(requests, SESSION);
  const { id, nodeId } = to.view.locate(start.id);
  start.id = id;
  const sent = withFirst(first, rest);
  yield* nodeId === undefined ? to.local(sent, context) : to.remote(nodeId, sent);
}
