import type { MessageInitShape } from "@bufbuild/protobuf";
import {
  NodeLogService,
  type SearchLogsRequest,
  type SearchLogsResponseSchema,
} from "../../../proto/gen/hypercore/v1/log_pb.ts";
import { AbortScope, allDone } from "../../../runtime/lib/async.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { MAX_SEARCH_LENGTH } from "../../../runtime/lib/wording/log_text.ts";
import type { Scope } from "../../rpc/scope.ts";
import { formatPosition } from "../../calls/log_position.ts";
import { firstPage, isFull, type LogScanner, type Match, type Scan } from "./scan.ts";
import { Selection } from "./selection.ts";
import { failureReason, NODE_IS_SLOW, surveyLogs } from "./survey.ts";
import type { ListedLog, LogsOptions, Missing } from "./types.ts";

/** Timeout for the scan of one log, in milliseconds. After it, the call gives up on the remaining logs of that node. */
export const SCAN_MS = 30_000;
/** Maximum number of logs that one call searches concurrently. */
const CONCURRENT_LOGS = 8;
/** An offset beyond the end of any log. */
const END = BigInt(Number.MAX_SAFE_INTEGER);

type Options = LogsOptions & { scanner: LogScanner; scope?: Scope; signal: AbortSignal };
type Response = MessageInitShape<typeof SearchLogsResponseSchema>;

/** Returns a page of the stored lines that contain a text, from all nodes. Implements `LogService.Search`. */
export async function searchLogs(request: SearchLogsRequest, options: Options): Promise<Response> {
  const { names, text, before, untilMs = Infinity } = request;
  if (text.length > MAX_SEARCH_LENGTH || /[\r\n]/.test(text)) {
    const reason = `the text must be one line of at most ${MAX_SEARCH_LENGTH} characters`;
    throw cannot("search the log", "invalid", reason);
  }
  const followingMs = BigInt(Date.now());
  const selection = await Selection.resolve(names, options);
  const { logs, missing } = await surveyLogs(selection, options);
  if (missing.length === 0) {
    selection.requireEachIn([
      ...selection.currentNames(),
      ...logs.map(({ name }) => name),
    ]);
  }
  const isFirstPage = Object.keys(before).length === 0;
  const wanted = logs.filter((log) => log.createdMs <= untilMs && (isFirstPage || keyOf(log) in before));
  const page = new SearchPage(request, options);
  const places = new Semaphore(CONCURRENT_LOGS);
  await allDone(wanted.toReversed().map((log) => places.run(() => page.add(log), options.signal)));
  return {
    lines: page.lines(),
    missing: [...missing, ...page.missing.values()],
    older: page.older(),
    resume: isFirstPage ? { followingMs, positions: page.positions } : undefined,
  };
}

/** The newest matches in several logs. */
class SearchPage {
  /** The nodes on which a scan has failed, by node id. */
  readonly missing = new Map<string, Missing>();
  /** Where the scan of each existing container's log has ended; see `LogResumption`. */
  readonly positions: Record<string, string> = {};
  readonly #request: SearchLogsRequest;
  readonly #options: Options;
  /** Newest first. */
  #matches: (Match & { log: ListedLog })[] = [];
  /** For each log, the offset at which its search has ended, and the offset of its oldest match if that is known. */
  readonly #extents = new Map<ListedLog, { end: bigint; oldest?: bigint }>();

  constructor(request: SearchLogsRequest, options: Options) {
    this.#request = request;
    this.#options = options;
  }

  /** Merges the matches in a log into the page. */
  async add(log: ListedLog): Promise<void> {
    const before = this.#request.before[keyOf(log)] ?? END;
    if (isFull(this.#matches) && (log.removedMs ?? Infinity) < this.#matches.at(-1)!.writtenMs) {
      this.#extents.set(log, { end: before });
      return;
    }
    const scan = await this.#scan(log, before);
    if (scan === undefined) return;
    const { lines, end } = scan;
    if (log.removedMs === undefined) this.positions[log.id] = `${log.nodeId}/${formatPosition(Number(end))}`;
    this.#extents.set(log, { end, oldest: isFull(lines) ? undefined : lines.at(-1)?.offset ?? end });
    // A page must have the newest lines of each log without a gap, even if the node's clock was set back.
    let newerMs = END;
    const matches = lines.map((line) => {
      if (line.writtenMs < newerMs) newerMs = line.writtenMs;
      return { ...line, writtenMs: newerMs, log };
    });
    this.#matches = firstPage(
      [...this.#matches, ...matches].sort((a, b) =>
        Number(b.writtenMs - a.writtenMs) || b.log.createdMs - a.log.createdMs
      ),
    );
  }

  lines(): Response["lines"] {
    return this.#matches.toReversed().map(({ log, text, writtenMs }) => (
      { name: log.name, node: this.#nodeName(log), text, writtenMs }
    ));
  }

  /** Returns the offset before which the next page lies, for each log that may have more matches. */
  older(): Record<string, bigint> {
    const shown = new Map(this.#matches.map(({ log, offset }) => [log, offset]));
    const older: Record<string, bigint> = {};
    for (const [log, { end, oldest = 0n }] of this.#extents) {
      const before = shown.get(log) ?? end;
      if (before > oldest) older[keyOf(log)] = before;
    }
    return older;
  }

  /** Scans a log on its node. Returns undefined if the log is gone, or if the node is added to `missing`. */
  async #scan(log: ListedLog, before: bigint): Promise<Scan | undefined> {
    const { nodeId, scanner, network } = this.#options;
    const { text, untilMs } = this.#request;
    const request = { workloadId: log.id, removedMs: BigInt(log.removedMs ?? 0), text, untilMs, before };
    if (!this.missing.has(log.nodeId)) {
      using scope = new AbortScope([this.#options.signal], { timeoutMs: SCAN_MS });
      const { signal } = scope;
      try {
        return log.nodeId === nodeId
          ? await scanner.scan(request, signal)
          : await network.client(NodeLogService, log.nodeId).scan(request, { signal, timeoutMs: SCAN_MS });
      } catch (error) {
        this.#options.signal.throwIfAborted();
        if (error instanceof RuntimeError && error.code === "not-found") return undefined;
        const reason = signal.aborted ? NODE_IS_SLOW : failureReason(error);
        this.missing.set(
          log.nodeId,
          this.missing.get(log.nodeId) ?? { node: this.#nodeName(log), reason, names: [] },
        );
      }
    }
    if (log.removedMs === undefined) this.missing.get(log.nodeId)!.names.push(log.name);
  }

  #nodeName({ nodeId }: ListedLog): string {
    return this.#options.core.nodeName(nodeId) ?? nodeId;
  }
}

/** Identifies a log across pages, even if its container is removed in between. */
function keyOf({ nodeId, id, createdMs, removedMs = 0 }: ListedLog): string {
  // Some file systems record no creation time.
  return `${nodeId}/${id}/${createdMs || removedMs}`;
}
