import { Buffer } from "node:buffer";
import { dirname } from "node:path";
import { reasonOf } from "../../../runtime/reason.ts";
import type { Log } from "../../../runtime/log.ts";
import { syncDirectory, syncFile } from "../../../runtime/sync_path.ts";
import { writeAtomically } from "../../../runtime/write_atomically.ts";
import { type AuditEntry, entryLine, parseEntry, partyOf } from "./entry.ts";
import { fairShare, type PartyLine } from "./fair_share.ts";
import { REFUSED_TOKEN_MS, type RefusedTokenCount, RefusedTokens } from "./refused_tokens.ts";

/** File name of the audit log in the data directory. */
export const AUDIT_FILE = "audit.jsonl";
/** Maximum size of the audit log, bytes. Beyond it, {@linkcode fairShare} trims the log to three quarters of this size. */
export const MAX_AUDIT_BYTES = 8 << 20;
/**
 * Maximum size of the queue of unwritten entries, in characters. Beyond it, {@linkcode fairShare} trims the queue to three quarters
 * of this size.
 */
export const MAX_QUEUED_AUDIT_CHARS = 1 << 20;
/** Size to which a full log or queue is trimmed, as a fraction of its maximum size. */
const KEPT = 0.75;

/** Sink for audit log entries. */
export interface Audit {
  record(entry: Omit<AuditEntry, "atMs">): void;
  /** Records a refused token from address `host`. Frequent refusals are aggregated. */
  tokenRefused(host: string): void;
}

/** Options of {@linkcode AuditLog.open}. */
export interface AuditLogOptions {
  log: Log;
  /** {@linkcode MAX_AUDIT_BYTES} by default. */
  maxBytes?: number;
  nowMs?: () => number;
}

/**
 * Audit log of a node: a file of JSON lines with mode 0600 and bounded size. Entries are written and synced in the
 * background, so that a slow disk does not delay calls.
 */
export class AuditLog implements Audit, AsyncDisposable {
  readonly #path: string;
  readonly #options: Required<AuditLogOptions>;
  readonly #refusals = new RefusedTokens();
  #queue: PartyLine[] = [];
  #queuedChars = 0;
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

  record(entry: Omit<AuditEntry, "atMs">): void {
    const text = entryLine({ atMs: this.#options.nowMs(), ...entry });
    this.#queue.push({ party: partyOf(entry), text });
    this.#queuedChars += text.length + 1;
    if (this.#queuedChars > MAX_QUEUED_AUDIT_CHARS) {
      this.#queue = fairShare(this.#queue, MAX_QUEUED_AUDIT_CHARS * KEPT);
      this.#queuedChars = sizeOf(this.#queue);
    }
    this.#writing ??= this.#write();
  }

  tokenRefused(host: string): void {
    const first = this.#refusals.refused(this.#options.nowMs(), host);
    if (first !== undefined) this.#recordRefusals([first]);
    this.#timer ??= setTimeout(() => this.#checkRefusals(), REFUSED_TOKEN_MS);
  }

  /** Returns the newest entries since `sinceMs`, at most `limit`, in chronological order. */
  async read({ sinceMs, limit }: { sinceMs: number; limit: number }): Promise<AuditEntry[]> {
    await this.#writing;
    const newest: AuditEntry[] = [];
    for (const line of (await readIfExists(this.#path)).split("\n").reverse()) {
      const entry = parseEntry(line);
      if (entry !== undefined && entry.atMs >= sinceMs) newest.push(entry);
      if (newest.length >= limit) break;
    }
    return newest.reverse();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    clearTimeout(this.#timer);
    this.#recordRefusals(this.#refusals.due(this.#options.nowMs(), { isFinal: true }));
    await this.#writing;
  }

  #checkRefusals(): void {
    this.#recordRefusals(this.#refusals.due(this.#options.nowMs()));
    this.#timer = this.#refusals.isPending
      ? setTimeout(() => this.#checkRefusals(), REFUSED_TOKEN_MS)
      : undefined;
  }

  #recordRefusals(refusals: readonly RefusedTokenCount[]): void {
    for (const { host, count } of refusals) {
      const result = "unauthenticated";
      this.record({ who: "-", from: host, call: "token", result, ...(count > 1 && { count }) });
    }
  }

  /** Writes the queued entries to the file. */
  async #write(): Promise<void> {
    while (this.#queue.length > 0) {
      const lines = this.#queue;
      this.#queue = [];
      this.#queuedChars = 0;
      const text = lines.map((line) => `${line.text}\n`).join("");
      try {
        await Deno.writeTextFile(this.#path, text, { append: true, mode: 0o600 });
        await syncFile(this.#path);
        const { size } = await Deno.stat(this.#path);
        if (size === Buffer.byteLength(text)) await syncDirectory(dirname(this.#path)); // the file is new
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
      return entry === undefined ? [] : [{ party: partyOf(entry), text }];
    });
    const kept = fairShare(lines, this.#options.maxBytes * KEPT);
    await writeAtomically(this.#path, kept.map(({ text }) => `${text}\n`).join(""));
  }
}

function sizeOf(lines: readonly PartyLine[]): number {
  return lines.reduce((sum, { text }) => sum + text.length + 1, 0);
}

async function readIfExists(path: string): Promise<string> {
  try {
    return await Deno.readTextFile(path);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return "";
    throw error;
  }
}

/** Terminates an incomplete last line, which a crash can leave behind, so that the next entry starts on a new line. */
async function endLastLine(path: string): Promise<void> {
  const text = await readIfExists(path);
  if (text !== "" && !text.endsWith("\n")) await Deno.writeTextFile(path, "\n", { append: true });
}
