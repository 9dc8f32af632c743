import { useEffect, useMemo, useState } from "preact/hooks";
import type { LogResumption, MissingLogs } from "../../../../proto/gen/hypercore/v1/log_pb.ts";
import { api, isDenied, isUnreachable, reasonOf } from "../api.ts";
import type { Cluster } from "../cluster.ts";
import { type LogLine, LogLines, MAX_LINES } from "./log_lines.ts";

/** Number of past log lines that are fetched from each replica. */
const TAIL = 500;
/** Minimum number of older lines that are loaded at a time, if the log has them. */
const MIN_OLDER = 100;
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
  /** Text that the lines must contain; empty for all lines. */
  text: string;
}

export interface Log {
  status: "loading" | "loaded" | "denied";
  lines: readonly LogLine[];
  /** The nodes whose logs could not be fetched. */
  missing: readonly MissingLogs[];
  problem: string;
  /** Whether the nodes may store older lines than these. */
  hasOlder: boolean;
  /** Set once older lines were loaded: the index of the line that was the first before. */
  formerFirst?: number;
}

export interface LogControls {
  /** Whether the reader has asked for older lines. New lines are then not added. */
  isBrowsing: boolean;
  loadOlder(): void;
  /** Returns from older lines to the newest. */
  showNewest(): void;
}

const LOADING: Log = { status: "loading", lines: [], missing: [], problem: "", hasOlder: false };

/**
 * Hook that returns a log merged from all nodes, including past lines. The log is read again after a
 * connection loss, and when a node comes back online.
 */
export function useLog(query: LogQuery, { connections, returns, isPaused }: Cluster): Log & LogControls {
  const [visit, setVisit] = useState(0);
  const pages = useMemo(() => new LogPages(query), [query.name, query.untilMs, query.text, visit]);
  // Each state names the pages of its query, so that the lines of one query never appear as the result of another.
  const [shown, setShown] = useState({ pages, log: LOADING });
  const [asked, setAsked] = useState<{ pages: LogPages }>();
  const log = shown.pages === pages ? shown.log : LOADING;
  const isBrowsing = asked?.pages === pages;
  const show = (change: Partial<Log>) =>
    setShown((before) => ({ pages, log: { ...before.pages === pages ? before.log : LOADING, ...change } }));
  const fail = (error: unknown) =>
    show({ status: isDenied(error) ? "denied" : "loaded", problem: reasonOf(error) });

  useEffect(() => {
    if (isPaused || isBrowsing) return;
    const abort = new AbortController();
    const { signal } = abort;
    const follow = async () => {
      while (!signal.aborted) {
        try {
          return await readNewest(query, { signal, show });
        } catch (error) {
          if (signal.aborted) return;
          fail(error);
          if (!isUnreachable(error)) return;
          await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
        }
      }
    };
    void follow();
    return () => abort.abort();
  }, [pages, isBrowsing, connections, returns, isPaused]);

  useEffect(() => {
    if (!isBrowsing) return;
    const abort = new AbortController();
    const { signal } = abort;
    show({ status: "loading" });
    readOlder(pages, { shown: log, signal }).then(
      (older) => signal.aborted || show(older),
      (error) => signal.aborted || fail(error),
    );
    return () => abort.abort();
  }, [pages, asked]);

  return {
    ...log,
    isBrowsing,
    loadOlder: () => setAsked({ pages }),
    showNewest: () => setVisit(isBrowsing ? visit + 1 : visit),
  };
}

/** The stored lines that match a query, fetched page by page from the newest to the oldest. */
class LogPages {
  readonly log: LogLines;
  readonly missing = new Map<string, MissingLogs>();
  /** Number of lines that were fetched. */
  count = 0;
  /** Where the log continues after the newest page. */
  resume?: LogResumption;
  #before: Record<string, bigint> = {};

  constructor(readonly query: LogQuery) {
    this.log = new LogLines(query.text);
  }

  get hasOlder(): boolean {
    return Object.keys(this.#before).length > 0;
  }

  /** Fetches the next older page. */
  async fetch(signal: AbortSignal): Promise<void> {
    const { name, text, untilMs } = this.query;
    const period = untilMs === undefined ? {} : { untilMs: BigInt(untilMs) };
    const page = await api.logs.search({ names: [name], text, before: this.#before, ...period }, { signal });
    this.log.addOlder(page.lines.map((line) => ({ text: line.text, ...originOf(line) })));
    for (const each of page.missing) this.missing.set(each.node, each);
    this.count += page.lines.length;
    this.resume ??= page.resume;
    this.#before = page.older;
  }

  loaded(): Log {
    const { log: { lines }, missing, hasOlder } = this;
    return { status: "loaded", lines, missing: [...missing.values()], problem: "", hasOlder };
  }
}

/** Reads the newest lines and then follows the log, passing the lines so far to `show`. Throws if a call fails. */
async function readNewest(
  query: LogQuery,
  { signal, show }: { signal: AbortSignal; show: (log: Log) => void },
): Promise<void> {
  const { name, text, untilMs } = query;
  const pages = new LogPages(query);
  const { log, missing } = pages;
  const draw = () => {
    timer = undefined;
    const hasOlder = pages.hasOlder || log.lines.length >= (text === "" ? TAIL : MAX_LINES);
    if (!signal.aborted) show({ ...pages.loaded(), hasOlder });
  };
  let timer: ReturnType<typeof setTimeout> | undefined;
  if (text !== "") {
    await pages.fetch(signal);
    draw();
    if (untilMs !== undefined) return;
  }
  const start = text === "" ? { tail: TAIL } : { resume: pages.resume };
  const period = untilMs === undefined ? { follow: true, awaitsUpdates: true } : { untilMs: BigInt(untilMs) };
  try {
    for await (const { event } of api.logs.read({ names: [name], ...start, ...period }, { signal })) {
      if (event.case === "start") continue;
      if (event.case === "missing") missing.set(event.value.node, event.value);
      if (event.case === "lines") log.add(event.value.data, originOf(event.value));
      timer ??= setTimeout(draw, DRAW_MS);
    }
  } finally {
    clearTimeout(timer);
  }
  draw();
}

/** Fetches the lines before those that are shown. The first call has to fetch the shown lines again. */
async function readOlder(
  pages: LogPages,
  { shown, signal }: { shown: Log; signal: AbortSignal },
): Promise<Log> {
  const known = shown.formerFirst === undefined ? shown.lines.length : pages.count;
  do await pages.fetch(signal); while (pages.hasOlder && pages.count < known + MIN_OLDER);
  return { ...pages.loaded(), formerFirst: Math.max(0, pages.count - known) };
}

function originOf(
  { name, node, writtenMs }: { name: string; node: string; writtenMs: bigint },
): Pick<LogLine, "atMs" | "source"> {
  const replica = name.includes("/") ? `${name.split("/")[1]} ` : "";
  return { atMs: Number(writtenMs), source: `${replica}${node}` };
}
