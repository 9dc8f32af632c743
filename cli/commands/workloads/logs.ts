import { Buffer } from "node:buffer";
import { Code, ConnectError } from "@connectrpc/connect";
import { type LogChunk, WorkloadService } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { type Api, apiError, connectApi } from "../../client/mod.ts";
import { expandNames } from "../../client/names.ts";
import { CommandError, exitCode } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import { type ClientOptions, requireId } from "../../options/mod.ts";
import { resolveNames } from "../project.ts";

export interface LogsOptions extends ClientOptions {
  follow?: true;
  tail?: number;
  /** Start of the time range to print, in milliseconds since the epoch. */
  since?: number;
  until?: number;
  timestamps?: true;
  logPrefix: boolean;
  json?: true;
}

/** Interval at which `logs --follow` looks for new replicas of an application, in milliseconds. */
const SEARCH_INTERVAL_MS = 1_000;

/** Workload log to print. */
interface Log {
  name: string;
  index: number;
  request: LogRequest;
  /** Whether an error of this log was printed, such as an unreachable node. */
  isReported?: true;
}

/** Parameters and state that all printed logs share. */
interface Output {
  api: Api;
  io: Io;
  printer: LogPrinter;
  signal: AbortSignal;
  /**
   * Whether the command's arguments include an application or service. If so, a missing log is only reported, and the other logs
   * are still printed. Otherwise, a missing log ends the command.
   */
  isGroup: boolean;
  /**
   * Logs that could not be read: of replicas that have not started, for example because they wait for another service, expired ones,
   * and those of unreachable nodes. While logs are followed, they are tried again.
   */
  missing: Set<Log>;
}

/**
 * Runs `hypercore logs ID…`. Prints a single log unchanged. Merges several logs by time, with the workload's name before each line.
 * With `--json`, prints one object per line.
 */
export async function logs(given: readonly string[], options: LogsOptions, io: Io): Promise<number> {
  const names = await resolveNames(given, { options, io, isReadOnly: true });
  const ids = names.length === 0 ? [requireId(undefined)] : names.map(requireId);
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  const { signal } = interrupt;
  const follow = options.follow === true;
  try {
    const { workloads, isGroup } = await expandNames(api, ids, signal);
    if (workloads.length === 0) {
      throw new CommandError(`Cannot read the log of "${ids[0]}": it has no replicas`);
    }
    const printer = new LogPrinter(io, workloads.map(({ name }) => name), {
      json: options.json === true,
      hasTimes: options.timestamps === true,
      hasNames: options.logPrefix && (workloads.length > 1 || (isGroup && follow)),
    });
    const missing = new Set<Log>();
    const output = { api, io, printer, signal, isGroup, missing };
    const requests = workloads.map(({ id, name }, index): Log => ({
      name,
      index,
      request: request(id, options),
    }));
    if (requests.length > 1) await printInOrder(requests, output);
    if (requests.length === 1 || follow) {
      await Promise.all([
        printAsWritten(requests, output),
        ...(isGroup && follow ? [followNew(ids, { known: requests, options, output })] : []),
      ]);
    }
    await printer.end();
    for (const { name, isReported } of follow ? [] : missing) {
      if (!isReported) await io.err(`hypercore: ${name} has no log\n`);
    }
    return requests.some(({ isReported }) => isReported) ? exitCode.failed : exitCode.ok;
  } catch (error) {
    if (signal.aborted) return exitCode.interrupted;
    throw apiError(`Cannot read the log of "${ids.join('", "')}"`, api, error);
  }
}

function request(id: string, options: LogsOptions): LogRequest {
  return {
    id,
    follow: options.follow === true,
    tail: options.tail === Infinity ? undefined : options.tail,
    sinceMs: options.since === undefined ? undefined : BigInt(options.since),
    untilMs: options.until === undefined ? undefined : BigInt(options.until),
    timestamps: options.timestamps === true,
  };
}

/**
 * Prints the existing lines of all logs, merged by time. Updates each log's `request`, so that the next read continues after the
 * last printed line.
 */
async function printInOrder(logs: readonly Log[], output: Output): Promise<void> {
  const streams = logs.map(({ request }) =>
    streamLog(output, { ...request, follow: false, timestamps: true }, output.signal)
  );
  const read = async (at: number) => {
    try {
      return await streams[at].next();
    } catch (error) {
      await reportMissing(logs[at], error, output);
      return { done: true, value: undefined } as const;
    }
  };
  const next = await Promise.all(logs.map((_, at) => read(at)));
  for (;;) {
    let first = -1;
    for (const [at, { done, value }] of next.entries()) {
      if (!done && (first < 0 || value.writtenMs! < next[first].value!.writtenMs!)) first = at;
    }
    if (first < 0) return;
    const { data, position, writtenMs } = next[first].value!;
    await output.printer.print(logs[first].index, { data, writtenMs: Number(writtenMs) });
    Object.assign(logs[first].request, { after: position, tail: undefined });
    next[first] = await read(first);
  }
}

/** Prints the lines of all logs as they arrive, until all logs have ended. */
async function printAsWritten(logs: readonly Log[], output: Output): Promise<void> {
  const failed = new AbortController();
  const signal = AbortSignal.any([output.signal, failed.signal]);
  await Promise.all(logs.map(async (log) => {
    output.missing.delete(log); // it may exist by now
    try {
      for await (const { data, position, writtenMs } of streamLog(output, log.request, signal)) {
        const times = writtenMs === undefined ? {} : { writtenMs: Number(writtenMs) };
        await output.printer.print(log.index, { data, ...times });
        Object.assign(log.request, { after: position, tail: undefined });
      }
    } catch (error) {
      await reportMissing(log, error, output).catch((reason) => {
        failed.abort();
        throw reason;
      });
    }
  }));
}

/** Notes a missing log of an application's replica, or prints why it could not be read. For other workloads, rethrows the error. */
async function reportMissing(log: Log, error: unknown, output: Output): Promise<void> {
  if (!output.isGroup || output.signal.aborted) throw error;
  output.missing.add(log);
  if (log.isReported || ConnectError.from(error).code === Code.NotFound) return;
  log.isReported = true;
  await output.io.err(
    `hypercore: ${apiError(`The log of ${log.name} is missing`, output.api, error).message}\n`,
  );
}

/** Follows the logs of replicas that start while the command runs. Ends at `--until`, or when the application is removed. */
async function followNew(
  ids: readonly string[],
  { known, options, output }: { known: readonly Log[]; options: LogsOptions; output: Output },
): Promise<void> {
  const logs = new Map(known.map((log) => [log.request.id, log]));
  const printed: Promise<void>[] = [];
  let foundMs = performance.now();
  do {
    await output.io.sleep(SEARCH_INTERVAL_MS, output.signal);
    const found = await expandNames(output.api, ids, output.signal).catch((error) => {
      if (output.signal.aborted || performance.now() - foundMs > RECONNECT_MS) throw error;
    });
    if (found === undefined) continue; // the agent may be restarting
    foundMs = performance.now();
    const { workloads, isGroup } = found;
    if (!isGroup) break;
    const added = workloads.flatMap(({ id, name }) => {
      const earlier = logs.get(id);
      if (earlier !== undefined && !output.missing.has(earlier)) return [];
      const log = earlier ?? { name, index: output.printer.add(name), request: request(id, options) };
      if (!log.isReported) log.request.tail = undefined;
      logs.set(id, log);
      return log;
    });
    // Rejects only after an interrupt, because missing logs are reported instead of thrown.
    if (added.length > 0) printed.push(printAsWritten(added, output).catch(() => {}));
  } while (Date.now() < (options.until ?? Infinity));
  await Promise.all(printed);
}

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

/** Selects a workload's log, and the part of it to read; see `StreamLogsRequest`. */
interface LogRequest {
  id: string;
  follow: boolean;
  tail?: number;
  after?: string;
  sinceMs?: bigint;
  untilMs?: bigint;
  timestamps: boolean;
}

/**
 * Streams the log of a workload. With `follow`, reconnects if the connection to the agent breaks, such as during a
 * restart of the agent, and resumes after the last received line.
 */
async function* streamLog(
  { api, io }: Output,
  request: LogRequest,
  signal: AbortSignal,
): AsyncGenerator<LogChunk> {
  const wanted = { ...request };
  /** Time of the first failure since data was last received. */
  let failingSinceMs: number | undefined;
  let wasOpen = false;
  for (;;) {
    try {
      for await (const chunk of api.client(WorkloadService).streamLogs(wanted, { signal, timeoutMs: 0 })) {
        failingSinceMs = undefined;
        wasOpen = true;
        if (chunk.data.length === 0) continue;
        wanted.after = chunk.position;
        wanted.tail = undefined;
        yield chunk;
      }
      return;
    } catch (error) {
      const nowMs = performance.now(), { code } = ConnectError.from(error);
      // A call that begins just before the agent is back has no token: see `connectApi`.
      const isEarly = failingSinceMs !== undefined && code === Code.Unauthenticated;
      failingSinceMs ??= nowMs;
      const isFinal = (FINAL.has(code) && !isEarly) || nowMs - failingSinceMs > RECONNECT_MS;
      if (!request.follow || !wasOpen || isFinal || signal.aborted) throw error;
      await io.sleep(RECONNECT_DELAY_MS, signal);
    }
  }
}

/** Maximum line length in UTF-16 code units; longer lines are split. */
export const MAX_LINE_LENGTH = 1_048_576;

const NEWLINE = 10;
/** ANSI color codes for the workloads' names. */
const COLORS = [36, 33, 32, 35, 34, 31];

/** Lines of a log, with the time at which they were written, milliseconds since the epoch. */
interface PrintedLines {
  data: Uint8Array;
  writtenMs?: number;
}

interface LogPrinterOptions {
  /** Whether to print one JSON object per line. */
  json: boolean;
  hasTimes: boolean;
  /** Whether each line begins with the name of its workload. */
  hasNames: boolean;
}

/** Prints the lines of one or several logs. Their text remains unchanged, except in JSON output. */
class LogPrinter {
  readonly #io: Io;
  readonly #names: string[] = [];
  readonly #options: LogPrinterOptions;
  readonly #splitters: LineSplitter[] = [];
  readonly #prefixes: string[] = [];
  readonly #width: number;
  /** Resolves when the previous write is complete. Each write waits for the previous one, so that lines are not interleaved. */
  #printed = Promise.resolve();
  /** Time of each log's latest lines, by the log's index. */
  readonly #times: (string | undefined)[] = [];
  /** Index of the log whose last printed line is incomplete. Output of another log then starts on a new line. */
  #open: number | undefined;

  /** `names` are the names of the workloads; {@linkcode print} refers to them by index. */
  constructor(io: Io, names: readonly string[], options: LogPrinterOptions) {
    this.#io = io;
    this.#options = options;
    this.#width = Math.max(...names.map((name) => name.length));
    for (const name of names) this.add(name);
  }

  /** Adds the log of another workload. Returns its index. */
  add(name: string): number {
    const hasColors = this.#io.stdoutIsTerminal && !this.#io.env("NO_COLOR");
    const text = `${name.padEnd(this.#width)} |`;
    const color = COLORS[this.#names.length % COLORS.length];
    const prefix = hasColors ? `\x1b[${color}m${text}\x1b[0m ` : `${text} `;
    this.#prefixes.push(this.#options.hasNames ? prefix : "");
    this.#splitters.push(new LineSplitter());
    return this.#names.push(name) - 1;
  }

  async print(index: number, { data, writtenMs }: PrintedLines): Promise<void> {
    const { json, hasTimes } = this.#options;
    const at = hasTimes && writtenMs !== undefined ? new Date(writtenMs).toISOString() : undefined;
    this.#times[index] = at;
    this.#printed = this.#printed.then(async () => {
      if (json) await this.#printJson(index, this.#splitters[index].push(data));
      else await this.#io.out(this.#withPrefixes(index, data, at));
    });
    await this.#printed;
  }

  /** Flushes incomplete last lines. Only JSON output buffers them. */
  async end(): Promise<void> {
    for (const [index, splitter] of this.#splitters.entries()) await this.#printJson(index, splitter.end());
  }

  async #printJson(index: number, lines: readonly string[]): Promise<void> {
    if (lines.length === 0) return;
    const [id, at] = [this.#names[index], this.#times[index]];
    await this.#io.out(lines.map((line) => `${JSON.stringify({ id, at, line })}\n`).join(""));
  }

  #withPrefixes(index: number, data: Uint8Array, at?: string): Uint8Array {
    const prefix = new TextEncoder().encode(this.#prefixes[index] + (at === undefined ? "" : `${at} `));
    if (prefix.length === 0) return data;
    const parts: Uint8Array[] = [];
    if (this.#open !== undefined && this.#open !== index) parts.push(new Uint8Array([NEWLINE]));
    let isInLine = this.#open === index;
    for (let from = 0; from < data.length;) {
      const newline = data.indexOf(NEWLINE, from);
      const to = newline < 0 ? data.length : newline + 1;
      if (!isInLine) parts.push(prefix);
      parts.push(data.subarray(from, to));
      isInLine = newline < 0;
      from = to;
    }
    this.#open = isInLine ? index : undefined;
    return Buffer.concat(parts);
  }
}

/** Splits a byte stream into lines. Invalid UTF-8 becomes U+FFFD. */
export class LineSplitter {
  readonly #decoder = new TextDecoder();
  #rest = "";

  push(data: Uint8Array): string[] {
    const parts = (this.#rest + this.#decoder.decode(data, { stream: true })).split("\n");
    this.#rest = parts.pop()!;
    if (this.#rest.length > MAX_LINE_LENGTH) {
      parts.push(this.#rest);
      this.#rest = "";
    }
    return parts;
  }

  /** Returns the last line if the stream ended without a line feed. */
  end(): string[] {
    const rest = this.#rest + this.#decoder.decode();
    this.#rest = "";
    return rest === "" ? [] : [rest];
  }
}
