import { useEffect, useState } from "preact/hooks";
import type { MissingLogs } from "../../../../proto/gen/hypercore/v1/log_pb.ts";
import { api, isDenied, isUnreachable, reasonOf } from "../api.ts";
import type { Cluster } from "../cluster.ts";
import { type LogLine, LogLines } from "./log_lines.ts";

/** Number of past log lines that are fetched from each replica. */
const TAIL = 500;
/** Minimum interval between two renderings of new log lines, in milliseconds. */
const DRAW_MS = 200;
/** Delay before reconnecting after a connection loss, in milliseconds. */
const RETRY_MS = 1_000;

export interface LogQuery {
  /** Whose log to read: `APP`, `APP/SERVICE`, or the id of a workload. */
  name: string;
  /**
   * Reads the last lines before this time, in milliseconds since the epoch. If absent, the log is followed
   * live.
   */
  untilMs?: number;
}

export interface Log {
  status: "loading" | "loaded" | "denied";
  lines: readonly LogLine[];
  /** The nodes whose logs could not be fetched. */
  missing: readonly MissingLogs[];
  problem: string;
}

const LOADING: Log = { status: "loading", lines: [], missing: [], problem: "" };

/**
 * Hook that returns a log merged from all nodes, including past lines. The log is read again after a
 * connection loss, and when a node comes back online.
 */
export function useLog(query: LogQuery, { connections, returns, isPaused }: Cluster): Log {
  const [log, setLog] = useState(LOADING);
  useEffect(() => setLog(LOADING), [query.name, query.untilMs]);
  useEffect(() => {
    if (isPaused) return;
    const abort = new AbortController();
    const { signal } = abort;
    const follow = async () => {
      while (!signal.aborted) {
        try {
          return await read(query, { signal, show: setLog });
        } catch (error) {
          if (signal.aborted) return;
          setLog((log) => ({
            ...log,
            status: isDenied(error) ? "denied" : "loaded",
            problem: reasonOf(error),
          }));
          if (!isUnreachable(error)) return;
          await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
        }
      }
    };
    void follow();
    return () => abort.abort();
  }, [query.name, query.untilMs, connections, returns, isPaused]);
  return log;
}

/**
 * Reads a log stream to the end, and passes the lines received so far to `show`. Throws if the call fails.
 */
async function read(
  { name, untilMs }: LogQuery,
  { signal, show }: { signal: AbortSignal; show: (log: Log) => void },
): Promise<void> {
  const log = new LogLines();
  const missing = new Map<string, MissingLogs>();
  const draw = () => {
    timer = undefined;
    if (!signal.aborted) {
      show({ status: "loaded", lines: log.lines, missing: [...missing.values()], problem: "" });
    }
  };
  let timer: ReturnType<typeof setTimeout> | undefined;
  const period = untilMs === undefined ? { follow: true } : { untilMs: BigInt(untilMs) };
  try {
    for await (const { event } of api.logs.read({ names: [name], tail: TAIL, ...period }, { signal })) {
      if (event.case === "start") continue;
      if (event.case === "missing") missing.set(event.value.node, event.value);
      if (event.case === "lines") {
        const { name, node, data, writtenMs } = event.value;
        const replica = name.includes("/") ? `${name.split("/")[1]} ` : "";
        log.add(data, { atMs: Number(writtenMs), source: `${replica}${node}` });
      }
      timer ??= setTimeout(draw, DRAW_MS);
    }
  } finally {
    clearTimeout(timer);
  }
  draw();
}
