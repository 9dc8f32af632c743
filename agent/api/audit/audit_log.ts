import { Buffer } from "node:buffer";
import { dirname } from "node:path";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { type AttributedLine, fairShare, sizeOf } from "../../../runtime/lib/fair_share.ts";
import { readIfExists, syncDirectory, syncFile, writeAtomically } from "../../../runtime/lib/files.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import {
  accountOf,
  type Audit,
  type AuditEntry,
  entryLine,
  type NewEntry,
  NOBODY,
  parseEntry,
  truncated,
} from "../../rpc/audit_entry.ts";

/** File name of the audit log in the data directory. */
export const AUDIT_FILE = "audit.jsonl";
/** Maximum size of the audit log, bytes. Beyond it, {@linkcode fairShare} trims the log to three quarters of this size. */
export const MAX_AUDIT_BYTES = 8 << 20;
/**
 * Maximum size of the queue of unwritten entries, in bytes. Beyond it, {@linkcode fairShare} trims the queue to three quarters
 * of this size.
 */
export const MAX_QUEUED_AUDIT_BYTES = 1 << 20;
/** Size to which a full log or queue is trimmed, as a fraction of its maximum size. */
const KEPT = 0.75;

export interface AuditLogOptions {
  /** The agent's ordinary log, to which each audit entry is also written. */
  log: Log;
  /** Maximum size of the audit log file, in bytes. {@linkcode MAX_AUDIT_BYTES} by default. */
  maxBytes?: number;
  nowMs?: () => number;
}

interface Line extends AttributedLine {
  atMs: number;
}

/**
 * Audit log of a node: a file of JSON lines with mode 0600 and bounded size. Entries are written and synced in the
 * background, so that a slow disk does not delay calls.
 */
export class AuditLog implements Audit, AsyncDisposable {
  readonly #path: string;
  readonly #options: Required<AuditLogOptions>;
  readonly #refusals = new Refusals();
  #queue: Line[] = [];
  #queuedBytes = 0;
  #writing: Promise<void> | undefined;
  #timer: ReturnType<typeof setTimeout> | undefined;

  private constructor(path: string, options: AuditLogOptions) {
    this.#path = path;
    this.#options = { maxBytes: MAX_AUDIT_BYTES, nowMs: Date.now, ...options };
  }

  /** Opens the log in the data directory. Throws an Error with the file's path on failure. */
  static async open(dataDir: string, options: AuditLogOptions): Promise<AuditLog> {
    const path = `${dataDir}/${AUDIT_FILE}`;
    try {
      await endLastLine(path);
    } catch (error) {
      throw new Error(`Cannot open the audit log "${path}": ${reasonOf(error)}`, { cause: error });
    }
    return new AuditLog(path, options);
  }

  record(entry: NewEntry): void {
    const line = this.#publish(entry);
    this.#queue.push(line);
    this.#queuedBytes += sizeOf([line]);
    if (this.#queuedBytes > MAX_QUEUED_AUDIT_BYTES) {
      this.#queue = this.#trim(this.#queue, MAX_QUEUED_AUDIT_BYTES);
      this.#queuedBytes = sizeOf(this.#queue);
    }
    this.#writing ??= this.#write();
  }

  refused(entry: NewEntry): void {
    const first = this.#refusals.add(this.#options.nowMs(), truncated(entry));
    if (first !== undefined) this.record(first);
    this.#timer ??= setTimeout(() => this.#checkRefusals(), REFUSAL_PERIOD_MS);
  }

  /** Returns the newest entries since `sinceMs`, at most `limit`, in chronological order. */
  async read({ sinceMs, limit }: { sinceMs: number; limit: number }): Promise<AuditEntry[]> {
    await this.#writing;
    const newest: AuditEntry[] = [];
    for (const line of (await readIfExists(this.#path) ?? "").split("\n").reverse()) {
      const entry = parseEntry(line);
      if (entry !== undefined && entry.atMs >= sinceMs) newest.push(entry);
      if (newest.length >= limit) break;
    }
    return newest.reverse();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    clearTimeout(this.#timer);
    for (const entry of this.#refusals.due(this.#options.nowMs(), { isFinal: true })) this.record(entry);
    await this.#writing;
  }

  #checkRefusals(): void {
    for (const entry of this.#refusals.due(this.#options.nowMs())) this.record(entry);
    this.#timer = this.#refusals.isPending
      ? setTimeout(() => this.#checkRefusals(), REFUSAL_PERIOD_MS)
      : undefined;
  }

  /** Writes an audit entry to the agent's ordinary log, and returns the line to append to the audit file. */
  #publish(given: NewEntry): Line {
    const entry = truncated(given);
    const atMs = this.#options.nowMs();
    this.#options.log.info("audit", entry);
    return { ...accountOf(entry), atMs, text: entryLine({ atMs, ...entry }) };
  }

  /**
   * Shortens the audit log, or its write queue, when it is full. Returns the lines that are kept, plus one
   * line for each API client whose entries were dropped, which says how many.
   */
  #trim(lines: readonly Line[], maxBytes: number): Line[] {
    const { kept, removed } = fairShare(lines, maxBytes * KEPT);
    const notes = Array.from(Map.groupBy(removed, ({ party }) => party), ([party, lost]) => {
      const [first, last] = [lost[0], lost.at(-1)!].map(({ atMs }) => new Date(atMs).toISOString());
      const object = `${lost.length} entries of ${party}, ${first} to ${last}`;
      return this.#publish({ who: NOBODY, from: NOBODY, call: "audit/trim", object, result: "ok" });
    });
    return [...kept, ...notes];
  }

  /** Appends the queued entries to the audit log file, and syncs it to disk. */
  async #write(): Promise<void> {
    while (this.#queue.length > 0) {
      const lines = this.#queue;
      this.#queue = [];
      this.#queuedBytes = 0;
      const text = lines.map((line) => `${line.text}\n`).join("");
      try {
        await Deno.writeTextFile(this.#path, text, { append: true, mode: 0o600 });
        await syncFile(this.#path);
        const { size } = await Deno.stat(this.#path);
        if (size === Buffer.byteLength(text)) await syncDirectory(dirname(this.#path)); // If the file is new, sync its directory too.
        if (size > this.#options.maxBytes) await this.#shrink();
      } catch (error) {
        this.#options.log.error("cannot write the audit log", {
          file: this.#path,
          lost: lines.length,
          error: reasonOf(error),
        });
      }
    }
    // There must be no `await` between the last check of the queue and this line. Otherwise, an entry recorded in between would
    // stay in the queue.
    this.#writing = undefined;
  }

  async #shrink(): Promise<void> {
    const lines = (await Deno.readTextFile(this.#path)).split("\n").flatMap((text) => {
      const entry = parseEntry(text);
      return entry === undefined ? [] : [{ ...accountOf(entry), atMs: entry.atMs, text }];
    });
    const kept = this.#trim(lines, this.#options.maxBytes);
    await writeAtomically(this.#path, kept.map(({ text }) => `${text}\n`).join(""));
  }
}

/** Terminates an incomplete last line, which a crash can leave behind, so that the next entry starts on a new line. */
async function endLastLine(path: string): Promise<void> {
  const text = await readIfExists(path) ?? "";
  if (text !== "" && !text.endsWith("\n")) await Deno.writeTextFile(path, "\n", { append: true });
}

/** Minimum time between two audit log entries for identical refused calls, in milliseconds. */
export const REFUSAL_PERIOD_MS = 60_000;
/**
 * Maximum number of distinct kinds of refused calls that are counted separately for one client. All further
 * kinds share one audit entry.
 */
export const MAX_REFUSAL_KINDS = 64;
/**
 * Placeholder for the address and the call name in the audit entry that aggregates all refusals beyond
 * {@linkcode MAX_REFUSAL_KINDS}.
 */
const OTHERS = "others";

/**
 * A period, starting at `sinceMs`, in which identical refused API calls are combined into one audit log
 * entry. `count` is the number of calls that have not been logged yet.
 */
interface Period {
  entry: NewEntry;
  sinceMs: number;
  count: number;
}

/**
 * Aggregates refused calls for the audit log. The first refusal is reported immediately, and identical
 * repeats are summarized once a minute.
 */
export class Refusals {
  /**
   * The periods during which identical refused calls are being counted, by client name and then by the fields
   * of the audit entry.
   */
  readonly #clients = new Map<string, Map<string, Period>>();

  /**
   * Counts a refused API call. Returns the entry to write to the audit log now, or undefined if the call is
   * only added to the count of similar refusals.
   */
  add(nowMs: number, refused: NewEntry): NewEntry | undefined {
    const periods = this.#clients.getOrInsert(refused.who, new Map<string, Period>());
    const hasCapacity = periods.has(keyOf(refused)) || periods.size < MAX_REFUSAL_KINDS;
    // Repeated refusals are normally summarized in one audit entry per client and kind of call, with a limit
    // on the number of kinds. Beyond that limit, a refused call that names its target gets its own entry,
    // because it reached the service and may have had an effect. The token's rate limits bound the number of
    // these entries.
    if (!hasCapacity && refused.object) return refused;
    const entry = hasCapacity ? refused : { ...refused, from: OTHERS, call: OTHERS };
    const known = periods.get(keyOf(entry));
    if (known !== undefined) return void known.count++;
    periods.set(keyOf(entry), { entry, sinceMs: nowMs, count: 0 });
    return entry;
  }

  /**
   * Returns the summary entries of all aggregation periods that have elapsed. With `isFinal`, unfinished
   * periods are included.
   */
  due(nowMs: number, { isFinal = false } = {}): NewEntry[] {
    const due: NewEntry[] = [];
    for (const [who, periods] of this.#clients) {
      for (const [key, { entry, sinceMs, count }] of periods) {
        // Refused calls are counted for a fixed period, and then logged as one entry. If the clock was set
        // back to before the period's start, treat the period as over.
        const isRunning = nowMs >= sinceMs && nowMs - sinceMs < REFUSAL_PERIOD_MS;
        if (isRunning && !isFinal) continue;
        if (count === 0) periods.delete(key);
        else {
          due.push(count > 1 ? { ...entry, count } : entry);
          periods.set(key, { entry, sinceMs: nowMs, count: 0 });
        }
      }
      if (periods.size === 0) this.#clients.delete(who);
    }
    return due;
  }

  /**
   * Whether refused calls are still being counted for a later summary entry in the audit log. If so,
   * {@linkcode due} must be called again after a minute.
   */
  get isPending(): boolean {
    return this.#clients.size > 0;
  }
}

function keyOf({ from, call, object, result }: NewEntry): string {
  return JSON.stringify([from, call, object, result]);
}
