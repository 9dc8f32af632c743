import type { ReadLogsRequest } from "../../../proto/gen/hypercore/v1/log_pb.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { precedes } from "../../calls/log_position.ts";
import { mergeByTime } from "./merge.ts";
import { type Lines, type NodeReader, offsetOn } from "./node_reader.ts";
import { failureReason } from "./survey.ts";
import type { ListedLog, LogEvent, LogRange, Missing } from "./types.ts";

/**
 * How long to wait for the next existing lines of a log, in milliseconds. After this timeout, the call gives
 * up on all logs of that node.
 */
export const NEXT_LINES_MS = 10_000;
/** Maximum number of replicas whose last log lines one call counts concurrently. */
const CONCURRENT_COUNTS = 16;

const NEWLINE = 10;

/** Reads the log lines that already exist when a call begins. */
export class History {
  /**
   * For each log, the position from which to follow it after its existing lines have been read, oldest log
   * first. If the log's container was removed, a later container with the same id is followed.
   */
  readonly rests = new Map<ListedLog, LogRange>();
  readonly #request: ReadLogsRequest;
  readonly #reader: Pick<NodeReader, "read" | "nodeName" | "signal">;
  /**
   * One abort controller per node, by node id. It aborts all reads of that node's logs if the node is too
   * slow.
   */
  readonly #nodes = new Map<string, AbortController>();
  /** Notices about logs that could not be read from their nodes. They have yet to be sent to the client. */
  readonly #missing: Missing[] = [];
  readonly #failed = new Set<ListedLog>();

  constructor(request: ReadLogsRequest, reader: Pick<NodeReader, "read" | "nodeName" | "signal">) {
    this.#request = request;
    this.#reader = reader;
  }

  /**
   * Yields the requested lines of `logs` in time order, and a notice for each node that fails meanwhile.
   * `logs` must be sorted by creation time.
   */
  async *read(logs: readonly ListedLog[]): AsyncGenerator<LogEvent> {
    const { sinceMs = 0n, untilMs = Infinity, resume } = this.#request;
    const inPeriod = logs.filter(({ createdMs, removedMs = Infinity }) =>
      removedMs >= sinceMs && createdMs <= untilMs
    );
    const ranges = resume === undefined
      ? await this.#ranges(inPeriod)
      : resumedRanges(inPeriod, this.#request);
    for (const log of logs) {
      const laterMs = log.removedMs === undefined ? undefined : BigInt(log.removedMs + 1);
      const rest = laterMs === undefined ? ranges.get(log) : { sinceMs: laterMs };
      this.rests.set(log, rest ?? { sinceMs: resume?.followingMs ?? sinceMs });
    }
    const sources = inPeriod.filter((log) => ranges.has(log) && ranges.get(log)!.tail !== 0)
      .map((log) => ({ startMs: log.createdMs, open: () => this.#send(log, ranges.get(log)!) }));
    for await (const value of mergeByTime(sources)) {
      yield* this.#takeMissing();
      yield { case: "lines", value };
    }
    yield* this.#takeMissing();
  }

  #takeMissing(): LogEvent[] {
    return this.#missing.splice(0).map((value) => ({ case: "missing", value }));
  }

  async *#send(log: ListedLog, range: LogRange): AsyncGenerator<Lines> {
    // A client that reconnects resumes each log from the last position that it has received. Send no position
    // if the container was removed before the client began to follow the logs, because a resumed call skips
    // such a container.
    const isPast = log.removedMs !== undefined &&
      log.removedMs < (this.#request.resume?.followingMs ?? Infinity);
    for await (const lines of this.#lines(log, range)) {
      if (log.removedMs === undefined) this.rests.set(log, { after: offsetOn(log.nodeId, lines.position) });
      yield isPast ? { ...lines, position: "" } : lines;
    }
  }

  /**
   * Returns the range to read from each log. If several logs have the same name, the request's `tail` is
   * divided among them.
   */
  async #ranges(logs: readonly ListedLog[]): Promise<Map<ListedLog, LogRange>> {
    const { tail, sinceMs, untilMs } = this.#request;
    const ranges = new Map<ListedLog, LogRange>(logs.map((log) => [log, { tail, sinceMs, untilMs }]));
    if (!tail) return ranges;
    const places = new Semaphore(CONCURRENT_COUNTS);
    const shared = [...Map.groupBy(logs, ({ name }) => name).values()].filter(({ length }) => length > 1);
    await places.map(shared, async (group) => {
      const counts = await this.#countLast(group, tail);
      for (const log of group) ranges.get(log)!.tail = counts.get(log) ?? 0;
    });
    return ranges;
  }

  /**
   * Returns how many of the overall last `tail` lines are in each of these logs. Reads the newest logs first,
   * and skips those that cannot contribute.
   */
  async #countLast(logs: readonly ListedLog[], tail: number): Promise<Map<ListedLog, number>> {
    const { sinceMs, untilMs } = this.#request;
    const endOf = ({ removedMs = Number.MAX_SAFE_INTEGER }: ListedLog) => removedMs;
    /** The chunks that hold the last `tail` lines found so far, newest first. */
    let last: { log: ListedLog; writtenMs: bigint; count: number }[] = [];
    let missing = tail;
    /** Number of lines that were read from each log. */
    const sizes = new Map<ListedLog, number>();
    for (const log of logs.toReversed().sort((a, b) => endOf(b) - endOf(a))) {
      if (missing === 0 && endOf(log) <= last.at(-1)!.writtenMs) break;
      const parts = [];
      for await (const { data, writtenMs } of this.#lines(log, { tail, sinceMs, untilMs })) {
        parts.push({ log, writtenMs, count: countLines(data) });
      }
      sizes.set(log, parts.reduce((sum, { count }) => sum + count, 0));
      missing = tail;
      last = [...last, ...parts.reverse()].sort((a, b) => Number(b.writtenMs - a.writtenMs)).flatMap(
        (part) => {
          if (missing === 0) return [];
          const count = Math.min(part.count, missing);
          missing -= count;
          return { ...part, count };
        },
      );
    }
    const counts = new Map<ListedLog, number>();
    for (const { log, count } of last) counts.set(log, (counts.get(log) ?? 0) + count);
    // If all of a log's lines are wanted, request `tail` lines from it instead of the counted number. The log
    // may have grown since it was counted, and the counted number would then omit its first lines.
    for (const [log, size] of sizes) if ((counts.get(log) ?? 0) === size) counts.set(log, tail);
    return counts;
  }

  /**
   * Yields the lines of a log. If reading fails, records the failure and returns. Throws only if the client
   * has disconnected.
   */
  async *#lines(log: ListedLog, range: LogRange): AsyncGenerator<Lines> {
    if (this.#failed.has(log)) return;
    const node = this.#nodes.getOrInsertComputed(log.nodeId, () => new AbortController());
    const { signal } = node;
    const startTimer = () =>
      setTimeout(() => node.abort(cannot("read a log", "timeout", "timed out")), NEXT_LINES_MS);
    let timer = startTimer();
    try {
      signal.throwIfAborted();
      for await (const lines of this.#reader.read(log, { ...range, removedMs: log.removedMs, signal })) {
        // Pause the timeout while the client consumes the lines.
        clearTimeout(timer);
        yield lines;
        timer = startTimer();
      }
    } catch (error) {
      this.#reader.signal.throwIfAborted();
      if (error instanceof RuntimeError && error.code === "not-found") return; // the log has just been deleted
      this.#failed.add(log);
      const reason = failureReason(signal.aborted ? signal.reason : error);
      const names = log.removedMs === undefined ? [log.name] : [];
      this.#missing.push({ node: this.#reader.nodeName(log.nodeId), reason, names });
    } finally {
      clearTimeout(timer);
    }
  }
}

/** Returns the parts of the logs that the client of a resumed call has not received. */
function resumedRanges(logs: readonly ListedLog[], request: ReadLogsRequest): Map<ListedLog, LogRange> {
  const { followingMs, positions } = request.resume!;
  const { sinceMs = 0n, untilMs } = request;
  const ranges = new Map<ListedLog, LogRange>();
  const recent = logs.filter(({ removedMs = Infinity }) => removedMs >= followingMs);
  for (const [id, group] of Map.groupBy(recent, ({ id }) => id)) {
    const offsetIn = ({ nodeId }: ListedLog) => offsetOn(nodeId, positions[id] ?? "");
    const last = group.findLast((log) => offsetIn(log) !== undefined && !precedes(offsetIn(log)!, log));
    for (const log of group.slice(last === undefined ? 0 : group.indexOf(last))) {
      const start = log === last
        ? { after: offsetIn(log) }
        : { sinceMs: sinceMs > followingMs ? sinceMs : followingMs };
      ranges.set(log, { ...start, untilMs });
    }
  }
  return ranges;
}

/** Returns the number of lines in a chunk, including an incomplete last one. */
function countLines(data: Uint8Array): number {
  let count = data.at(-1) === NEWLINE ? 0 : 1;
  for (let at = data.indexOf(NEWLINE); at >= 0; at = data.indexOf(NEWLINE, at + 1)) count++;
  return count;
}
