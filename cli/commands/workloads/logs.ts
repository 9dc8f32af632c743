import { create } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import {
  LogResumptionSchema,
  LogService,
  type MissingLogs,
  type ReadLogsRequest,
  ReadLogsRequestSchema,
  type ReadLogsResponse,
} from "../../../proto/gen/hypercore/v1/log_pb.ts";
import { firstOf } from "../../../runtime/lib/wording/repeats.ts";
import { type Api, apiError, connectApi } from "../../client/mod.ts";
import { exitCode, UsageError } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import { type ClientOptions, requireId } from "../../options/mod.ts";
import { printable } from "../../output/mod.ts";
import { resolveNames } from "../../current_project/mod.ts";
import { LogPrinter } from "./log_printer.ts";
import { formatRequests } from "./request_log.ts";

export interface LogsOptions extends ClientOptions {
  follow?: true;
  requests?: true;
  tail?: number;
  /** Start of the time range to print, in milliseconds since the epoch. */
  since?: number;
  until?: number;
  timestamps?: true;
  logPrefix: boolean;
  json?: true;
}

/** Maximum number of node names to list in one message. */
const MAX_NAMED_NODES = 10;
const MAX_NOTE_LENGTH = 1_000;

/** Timeout for reconnecting to an agent while logs are followed, in milliseconds. Longer than a restart of the agent takes. */
const RECONNECT_MS = 60_000;
const RECONNECT_DELAY_MS = 500;

/** gRPC codes of non-retryable errors. */
const FINAL = new Set([
  Code.InvalidArgument,
  Code.NotFound,
  Code.PermissionDenied,
  Code.Unauthenticated,
  Code.FailedPrecondition,
  Code.Unimplemented,
]);

/**
 * Runs `hypercore logs ID…`. Prints a single log unchanged. Merges several logs by time, with the workload's
 * name before each line. With `--json`, prints one object per line. Fails if the log of a current container
 * is missing; missing logs of earlier containers are not an error.
 */
export async function logs(given: readonly string[], options: LogsOptions, io: Io): Promise<number> {
  const resolved = await resolveNames(given, { options, io, isReadOnly: true });
  const names = resolved.length === 0 ? [requireId(undefined)] : resolved.map(requireId);
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  const { signal } = interrupt;
  const request = create(ReadLogsRequestSchema, {
    names,
    follow: options.follow === true,
    tail: options.tail === Infinity ? undefined : options.tail,
    sinceMs: options.since === undefined ? undefined : BigInt(options.since),
    untilMs: options.until === undefined ? undefined : BigInt(options.until),
  });
  if (options.requests && names.length > 1) {
    throw new UsageError(
      "Cannot list the requests of several names: give one application, service or workload",
    );
  }
  try {
    if (options.requests) return await printRequests(request, { api, options, io, signal });
    return await print(readLogs(request, { api, io, signal }), options, io);
  } catch (error) {
    if (signal.aborted) return exitCode.interrupted;
    throw apiError(`Cannot read the log of "${names.join('", "')}"`, api, error);
  }
}

/** Prints the failed and slow requests, with notes about the nodes whose entries are missing. */
async function printRequests(
  { names: [name], tail, sinceMs, untilMs }: ReadLogsRequest,
  { api, options, io, signal }: { api: Api; options: LogsOptions; io: Io; signal: AbortSignal },
): Promise<number> {
  const { requests, missing, omitted } = await api.client(LogService)
    .listRequests({ name, tail, sinceMs, untilMs }, { signal });
  await io.out(formatRequests(requests, options));
  const notes = [...Map.groupBy(missing, ({ reason }) => reason)].map(([reason, group]) =>
    `The requests to ${firstOf(group.map(({ node }) => node), MAX_NAMED_NODES)} are missing: ${reason}`
  );
  if (omitted > 0) notes.push(`Older entries are left out (${omitted}); list them with --until`);
  if (requests.length === 0) notes.push(`Found no failed or slow requests of "${name}"`);
  for (const note of notes) await io.err(`hypercore: ${printable(note, MAX_NOTE_LENGTH)}\n`);
  return exitCode.ok;
}

/** Prints the log lines that the agent streams, with notes about missing logs. Returns the exit code. */
async function print(
  responses: AsyncIterable<ReadLogsResponse>,
  options: LogsOptions,
  io: Io,
): Promise<number> {
  const { follow, logPrefix, json = false, timestamps: hasTimes = false } = options;
  let printer: LogPrinter | undefined;
  let isFollowing = false;
  const notes = new MissingNotes(io);
  for await (const { event } of responses) {
    if (event.case === "start" && printer === undefined) {
      const { names, withoutLog, isGroup } = event.value;
      const hasNames = logPrefix && (names.length > 1 || (isGroup && follow === true));
      printer = new LogPrinter(io, names, { json, hasTimes, hasNames });
      for (const name of follow ? [] : withoutLog) await io.err(`hypercore: ${name} has no log\n`);
    }
    if (event.case === "lines") await printer!.print(event.value);
    if (event.case === "missing") notes.add(event.value);
    // When following logs, hold back the notes about missing logs until the existing lines have been printed,
    // so that the notes do not scroll out of sight.
    isFollowing ||= event.case === "following";
    if (isFollowing && event.case !== "lines") await notes.flush();
  }
  await printer?.end();
  await notes.flush();
  return notes.isCurrentMissing ? exitCode.failed : exitCode.ok;
}

/**
 * Collects notes about logs that could not be fetched from their nodes, and prints them to standard error.
 */
class MissingNotes {
  /** Whether the log of a container that still exists could not be fetched from its node. */
  isCurrentMissing = false;
  readonly #io: Io;
  readonly #pending: MissingLogs[] = [];

  constructor(io: Io) {
    this.#io = io;
  }

  add(missing: MissingLogs): void {
    this.#pending.push(missing);
    this.isCurrentMissing ||= missing.names.length > 0;
  }

  async flush(): Promise<void> {
    const pending = this.#pending.splice(0);
    const notes = new Set(
      pending.flatMap(({ node, reason, names }) =>
        names.map((name) => `The log of ${name} on ${node} is missing: ${reason}`)
      ),
    );
    const earlier = pending.filter(({ names }) => names.length === 0);
    for (const [reason, group] of Map.groupBy(earlier, ({ reason }) => reason)) {
      const nodes = [...new Set(group.map(({ node }) => node))].sort();
      const list = firstOf(nodes, MAX_NAMED_NODES);
      notes.add(`Earlier lines on ${list} may be missing: ${reason}`);
    }
    for (const note of notes) await this.#io.err(`hypercore: ${printable(note, MAX_NOTE_LENGTH)}\n`);
  }
}

/**
 * Calls `LogService.Read`. While it follows, reconnects if the connection to the agent breaks, such as during a restart of the agent, and
 * resumes after the last received lines.
 */
async function* readLogs(
  request: ReadLogsRequest,
  { api, io, signal }: { api: Api; io: Io; signal: AbortSignal },
): AsyncGenerator<ReadLogsResponse> {
  const positions: Record<string, string> = {};
  let followingMs: bigint | undefined;
  /** Time of the first failure since a response was last received. */
  let failingSinceMs: number | undefined;
  for (;;) {
    try {
      const resume = followingMs === undefined
        ? undefined
        : create(LogResumptionSchema, { followingMs, positions });
      for await (
        const response of api.client(LogService).read({ ...request, resume }, { signal, timeoutMs: 0 })
      ) {
        const { event } = response;
        failingSinceMs = undefined;
        if (event.case === "following") followingMs ??= event.value.atMs;
        if (event.case === "lines") positions[event.value.workloadId] = event.value.position;
        yield response;
      }
      return;
    } catch (error) {
      const nowMs = performance.now();
      const { code } = ConnectError.from(error);
      // Retry an authentication error while reconnecting. A call that starts just before the agent is back
      // carries no token, because the CLI sends the local token only to a running agent; see `connectApi`.
      const isEarly = failingSinceMs !== undefined && code === Code.Unauthenticated;
      failingSinceMs ??= nowMs;
      const isFinal = (FINAL.has(code) && !isEarly) || nowMs - failingSinceMs > RECONNECT_MS;
      if (followingMs === undefined || isFinal || signal.aborted) throw error;
      await io.sleep(RECONNECT_DELAY_MS, signal);
    }
  }
}
