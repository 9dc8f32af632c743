import type { ReadLogsRequest } from "../../../proto/gen/hypercore/v1/log_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { Alarm } from "../../../runtime/lib/changes.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { FanIn } from "./merge.ts";
import { type NodeReader, offsetOn } from "./node_reader.ts";
import type { Selection } from "./selection.ts";
import { failureReason, NODE_IS_DOWN } from "./survey.ts";
import type { ListedLog, LogEvent, LogRange, LogsOptions, LogSource, Missing } from "./types.ts";

/**
 * Minimum time between two searches for new containers and lost connections, in milliseconds. A call searches
 * only after the cluster has changed, a read has ended, or a deadline has passed.
 */
export const SEARCH_INTERVAL_MS = 250;
/**
 * How long a log may be unreadable before the client is told, in milliseconds. An agent restart takes less.
 */
export const SILENT_OUTAGE_MS = 10_000;

export interface FollowOptions extends Pick<LogsOptions, "nodeId" | "core" | "changes"> {
  request: ReadLogsRequest;
  reader: Pick<NodeReader, "read" | "nodeName">;
  /** Where to continue reading each log whose existing lines have already been sent. */
  starts: ReadonlyMap<ListedLog, LogRange>;
  /** The missing logs that have already been reported to the client. */
  reported: readonly Missing[];
  signal: AbortSignal;
}

/** The state of following one workload's log on one node. */
interface Follower {
  source: LogSource;
  /** The part of the log that has not been sent yet. */
  range: LogRange;
  /**
   * `due`: the log is to be read as soon as its node is reachable. `ended`: the log has been read to its end.
   */
  state: "due" | "reading" | "ended";
  /** Timestamp of the last log lines that were sent, in milliseconds since the epoch. */
  lastMs?: bigint;
  /** Set while the log cannot be read: since when (in monotonic milliseconds), and why. */
  outage?: { sinceMs: number; reason: string; isReported: boolean };
}

/**
 * Yields new log lines of the selected workloads as they arrive, including those of containers that start
 * later. Reconnects to nodes without losing or repeating lines. Ends at the request's `untilMs`, or when all
 * selected workloads and replicas have ended. Throws if `signal` aborts.
 */
export async function* followLogs(selection: Selection, options: FollowOptions): AsyncGenerator<LogEvent> {
  await using following = new Following(selection, options);
  using _changes = options.changes.listen(() => following.searchSoon());
  using scope = new AbortScope([options.signal]);
  scope.signal.addEventListener("abort", () => following.events.wake());
  for (;;) {
    // If the agent is stopping, fail the call. A normal end would tell the client that the logs are
    // complete.
    options.signal.throwIfAborted();
    if (following.isSearchDue) yield* following.search();
    if (following.isOver()) return;
    yield* following.events.receive();
  }
}

class Following implements AsyncDisposable {
  readonly events = new FanIn<LogEvent>();
  readonly #selection: Selection;
  readonly #options: FollowOptions;
  readonly #followers = new Map<string, Follower>();
  readonly #reads = new Set<Promise<void>>();
  readonly #closed = new AbortController();
  /** Whether the selection had ended before the last search, so that the search has found all of its logs. */
  #isSelectionOver = false;
  #isSearchDue = true;
  readonly #alarm = new Alarm(() => {
    this.#isSearchDue = true;
    this.events.wake();
  }, { intervalMs: SEARCH_INTERVAL_MS });

  constructor(selection: Selection, options: FollowOptions) {
    this.#selection = selection;
    this.#options = options;
    for (const [source, range] of options.starts) {
      this.#followers.set(keyOf(source), {
        source,
        range,
        state: source.removedMs === undefined ? "due" : "ended",
      });
    }
    for (const source of selection.sources()) {
      const node = options.reader.nodeName(source.nodeId);
      if (!options.reported.some((each) => each.node === node && each.names.includes(source.name))) continue;
      const range = { ...this.#startOf(source), tail: options.request.tail };
      const outage = { sinceMs: 0, reason: "", isReported: true };
      this.#followers.set(keyOf(source), { source, range, state: "due", outage });
    }
  }

  get isSearchDue(): boolean {
    return this.#isSearchDue;
  }

  searchSoon(): void {
    this.#alarm.set();
  }

  /**
   * Looks for containers whose logs should be followed, and starts reading them. Returns the events that tell
   * the client which logs are currently unavailable.
   */
  search(): LogEvent[] {
    this.#isSearchDue = false;
    if (!this.#hasExpired) this.#alarm.set(Number(this.#options.request.untilMs ?? Infinity) - Date.now());
    this.#isSelectionOver = this.#selection.isOver(this.#options.request);
    for (const source of this.#hasExpired ? [] : this.#selection.sources()) {
      const key = keyOf(source);
      // Also read the log of a container that has already exited, if it has not been read yet. A job, or a
      // container that crashes at once, can exit before this node learns that it exists.
      const isUnread = source.isCurrent && !this.#followers.has(key) &&
        !this.#options.core.isStopped(source.id);
      if (!source.isActive && !isUnread) continue;
      const follower = this.#followers.get(key) ?? { source, range: this.#startOf(source), state: "due" };
      // Read a log again even if it had ended before. The workload can get a new container on the same node,
      // for example after a failed update.
      if (follower.state === "ended") follower.state = "due";
      this.#followers.set(key, follower);
    }
    for (const [key, follower] of this.#followers) {
      if (follower.state === "ended" && this.#options.core.isStopped(follower.source.id)) {
        this.#followers.delete(key);
      } else if (follower.state === "due" && this.#isReachable(follower)) this.#start(follower);
    }
    return [...this.#followers.values()].flatMap((follower) => this.#report(follower));
  }

  /** Returns whether no more log lines can come from reachable nodes. */
  isOver(): boolean {
    const isReading = (follower: Follower) => follower.state === "reading" && this.#isReachable(follower);
    return !this.#followers.values().some(isReading) && (this.#hasExpired || this.#isSelectionOver);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closed.abort();
    this.#alarm[Symbol.dispose]();
    this.events[Symbol.dispose]();
    await Promise.all(this.#reads);
  }

  get #hasExpired(): boolean {
    return Date.now() >= (this.#options.request.untilMs ?? Infinity);
  }

  /**
   * Returns where to start reading a container's log that appeared after the client began to follow the logs.
   */
  #startOf({ id, nodeId }: LogSource): LogRange {
    const { sinceMs, resume } = this.#options.request;
    const after = offsetOn(nodeId, resume?.positions[id] ?? "");
    return after === undefined ? { sinceMs: resume?.followingMs ?? sinceMs } : { after };
  }

  #isReachable({ source: { nodeId } }: Follower): boolean {
    const life = nodeId === this.#options.nodeId ? "live" : this.#options.core.lifeOf(nodeId);
    return life === "live" || life === "stale";
  }

  #report(follower: Follower): LogEvent[] {
    if (follower.state === "ended") return [];
    const isDown = !this.#isReachable(follower);
    if (isDown) follower.outage ??= { sinceMs: performance.now(), reason: NODE_IS_DOWN, isReported: false };
    const { outage, source: { nodeId, name } } = follower;
    if (outage === undefined || outage.isReported) return [];
    const silentMs = outage.sinceMs + SILENT_OUTAGE_MS - performance.now();
    if (silentMs > 0) {
      this.#alarm.set(silentMs);
      return [];
    }
    outage.isReported = true;
    const reason = isDown ? NODE_IS_DOWN : outage.reason;
    return [{
      case: "missing",
      value: { node: this.#options.reader.nodeName(nodeId), reason, names: [name] },
    }];
  }

  #start(follower: Follower): void {
    follower.state = "reading";
    const read = this.#read(follower).finally(() => {
      this.#reads.delete(read);
      this.searchSoon();
      this.events.wake();
    });
    this.#reads.add(read);
  }

  /** Sends the lines of a log until it ends or its connection breaks. Never rejects. */
  async #read(follower: Follower): Promise<void> {
    const { reader, request: { untilMs } } = this.#options;
    const { source } = follower;
    const calledMs = BigInt(Date.now());
    try {
      const wanted = { ...follower.range, untilMs, follow: true, signal: this.#closed.signal };
      for await (const value of reader.read(source, wanted)) {
        follower.outage = undefined;
        // A request for only new lines (`tail: 0`) would, when repeated after a reconnect, skip the lines
        // written during the outage. So from now on, request the lines since the start of this call.
        if (follower.range.tail === 0) follower.range = { sinceMs: calledMs };
        if (value.data.length === 0) continue;
        follower.range = { after: offsetOn(source.nodeId, value.position) };
        follower.lastMs = value.writtenMs;
        await this.events.send({ case: "lines", value });
      }
    } catch (error) {
      if (!(error instanceof RuntimeError && error.code === "not-found")) {
        follower.outage ??= { sinceMs: performance.now(), reason: failureReason(error), isReported: false };
        follower.state = "due";
        return;
      }
    }
    // Switch from a byte offset to a time, because the offset is meaningless in the next container's log.
    const { after } = follower.range;
    if (after !== undefined) {
      follower.range = { sinceMs: follower.lastMs === undefined ? calledMs : follower.lastMs + 1n };
    }
    follower.state = "ended";
  }
}

function keyOf({ id, nodeId }: LogSource): string {
  return `${id} ${nodeId}`;
}
