import { Buffer } from "node:buffer";
import { dirname } from "node:path";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { type AttributedLine, fairShare, sizeOf } from "../../../runtime/lib/fair_share.ts";
import {
  readIfExists,
  removeAll,
  syncDirectory,
  syncFile,
  writeAtomically,
} from "../../../runtime/lib/files.ts";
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
import { entryOf, keyOf, REPEAT_PERIOD_MS, Repeats, type Tally } from "./repeats.ts";

/** File name of the audit log in the data directory. */
export const AUDIT_FILE = "audit.jsonl";
/** Name of the file with the current period's counts of repeated calls, from which they are recovered after a crash. */
export const TALLY_FILE = "audit-repeats.jsonl";
/** Maximum number of distinct refused calls that are counted separately for one client. All others share one entry. */
export const MAX_REFUSAL_KINDS = 64;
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
 * background, so that a slow disk does not delay calls. Identical calls share one entry a minute.
 */
export class AuditLog implements Audit, AsyncDisposable {
  /** Called once for each entry that the log gets or is going to get, but not for the further calls that share it. */
  onEntry: (entry: NewEntry) => void = () => {};
  readonly #path: string;
  readonly #tallyPath: string;
  readonly #options: Required<AuditLogOptions>;
  readonly #calls = new Repeats();
  readonly #refusals = new Repeats(MAX_REFUSAL_KINDS);
  /** The tallies that have changed since they were last appended to the {@linkcode TALLY_FILE}. */
  readonly #unsaved = new Set<Tally>();
  /** Whether the log or its queue has all repeats that the {@linkcode TALLY_FILE} counts. */
  #isTallyObsolete = false;
  #queue: Line[] = [];
  #queuedBytes = 0;
  #writing: Promise<void> | undefined;
  #timer: ReturnType<typeof setTimeout> | undefined;

  private constructor(dataDir: string, options: AuditLogOptions) {
    this.#path = `${dataDir}/${AUDIT_FILE}`;
    this.#tallyPath = `${dataDir}/${TALLY_FILE}`;
    this.#options = { maxBytes: MAX_AUDIT_BYTES, nowMs: Date.now, ...options };
  }

  /** Opens the log in the data directory. Throws an Error with the file's path on failure. */
  static async open(dataDir: string, options: AuditLogOptions): Promise<AuditLog> {
    const log = new AuditLog(dataDir, options);
    try {
      await endLastLine(log.#path);
      const tallies = await readIfExists(log.#tallyPath);
      // The last line of each call has its highest count.
      const entries = tallies?.split("\n").flatMap((line) => parseEntry(line) ?? []);
      const latest = new Map(entries?.map((entry) => [keyOf(entry), entry]));
      if (tallies !== undefined) log.#settle([...latest.values()]);
    } catch (error) {
      throw new Error(`Cannot open the audit log "${log.#path}": ${reasonOf(error)}`, { cause: error });
    }
    return log;
  }

  record(entry: NewEntry): void {
    const tally = this.#count(this.#calls, entry);
    if (tally.count === 0) return;
    this.#unsaved.add(tally);
    this.#writing ??= this.#write();
  }

  refused(entry: NewEntry): void {
    this.#count(this.#refusals, entry);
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
    const pending = this.#calls.pending().filter(({ atMs }) => atMs >= sinceMs);
    return [...newest.reverse(), ...pending].sort((a, b) => a.atMs - b.atMs).slice(-limit);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#endPeriod();
    clearTimeout(this.#timer);
    await this.#writing;
  }

  #count(repeats: Repeats, entry: NewEntry): Tally {
    const tally = repeats.add(this.#options.nowMs(), truncated(entry));
    if (tally.count === 0) this.#enqueue(entryOf(tally));
    if (tally.count <= 1) this.onEntry(entry);
    this.#timer ??= setTimeout(() => this.#endPeriod(), REPEAT_PERIOD_MS);
    return tally;
  }

  #endPeriod(): void {
    clearTimeout(this.#timer);
    this.#settle([...this.#calls.endPeriod(), ...this.#refusals.endPeriod()]);
    const isIdle = this.#calls.isEmpty && this.#refusals.isEmpty;
    this.#timer = isIdle ? undefined : setTimeout(() => this.#endPeriod(), REPEAT_PERIOD_MS);
  }

  /** Writes the entries for all repeats that were counted, and then deletes the {@linkcode TALLY_FILE}. */
  #settle(entries: readonly AuditEntry[]): void {
    for (const entry of entries) this.#enqueue(entry);
    this.#unsaved.clear();
    this.#isTallyObsolete = true;
    this.#writing ??= this.#write();
  }

  #enqueue(entry: AuditEntry): void {
    const line = this.#publish(entry);
    this.#queue.push(line);
    this.#queuedBytes += sizeOf([line]);
    if (this.#queuedBytes > MAX_QUEUED_AUDIT_BYTES) {
      this.#queue = this.#trim(this.#queue, MAX_QUEUED_AUDIT_BYTES);
      this.#queuedBytes = sizeOf(this.#queue);
    }
    this.#writing ??= this.#write();
  }

  /** Writes an audit entry to the agent's ordinary log, and returns the line to append to the audit file. */
  #publish({ atMs, ...given }: AuditEntry): Line {
    const entry = truncated(given);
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
      const atMs = this.#options.nowMs();
      return this.#publish({ atMs, who: NOBODY, from: NOBODY, call: "audit/trim", object, result: "ok" });
    });
    return [...kept, ...notes];
  }

  /** Writes the queued entries, and the tallies that have changed. */
  async #write(): Promise<void> {
    while (this.#queue.length > 0 || this.#unsaved.size > 0 || this.#isTallyObsolete) {
      const [lines, isTallyObsolete] = [this.#queue, this.#isTallyObsolete];
      const tallies = Array.from(this.#unsaved, (tally) => `${entryLine(entryOf(tally))}\n`).join("");
      this.#queue = [];
      this.#queuedBytes = 0;
      this.#unsaved.clear();
      this.#isTallyObsolete = false;
      try {
        if (lines.length > 0) await this.#append(lines);
        if (isTallyObsolete) await removeAll(this.#tallyPath);
        if (tallies !== "") await Deno.writeTextFile(this.#tallyPath, tallies, { append: true, mode: 0o600 });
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

  async #append(lines: readonly Line[]): Promise<void> {
    const text = lines.map((line) => `${line.text}\n`).join("");
    await Deno.writeTextFile(this.#path, text, { append: true, mode: 0o600 });
    await syncFile(this.#path);
    const { size } = await Deno.stat(this.#path);
    if (size === Buffer.byteLength(text)) await syncDirectory(dirname(this.#path)); // If the file is new, sync its directory too.
    if (size > this.#options.maxBytes) await this.#shrink();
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
