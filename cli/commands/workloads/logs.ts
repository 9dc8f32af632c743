import { setTimeout as delay } from "node:timers/promises";
import { Code, ConnectError } from "@connectrpc/connect";
import { type Api, apiError, connectApi } from "../../client/mod.ts";
import { expandNames } from "../../client/names.ts";
import { CommandError, exitCode } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import { LogPrinter } from "./log_printer.ts";
import { type LogRequest, RECONNECT_MS, streamLog } from "./log_stream.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { requireId } from "../../workload_id.ts";

/** Options of `hypercore logs`. */
export interface LogsOptions extends ClientOptions {
  follow?: true;
  tail?: number;
  /** Start of the time range to print, in milliseconds since the epoch. */
  since?: number;
  until?: number;
  timestamps?: true;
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
  const ids = given.length === 0 ? [requireId(undefined)] : given.map(requireId);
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
      hasNames: workloads.length > 1 || (isGroup && follow),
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
    tail: options.tail,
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
    streamLog(output.api, { ...request, follow: false, timestamps: true }, output.signal)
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
      for await (const { data, position, writtenMs } of streamLog(output.api, log.request, signal)) {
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
    await delay(SEARCH_INTERVAL_MS, undefined, { signal: output.signal });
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
