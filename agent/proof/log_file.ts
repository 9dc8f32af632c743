import { dirname } from "node:path";
import type { NodeIdentity } from "../beacon/identity.ts";
import { compact, MAX_LOG_BYTES } from "./compact.ts";
import { entryLine, MAX_LINE_BYTES, peekLine, type ProofEntry } from "./entry.ts";
import type { ProofTail } from "./next_body.ts";
import { syncDirectory, writeAtomically } from "../../runtime/lib/files.ts";

/** Suffix of the temporary file to which a compacted proof log is written. */
export const DRAFT_SUFFIX = ".new";
/** Suffix of a proof log that exceeds its limit and is too damaged to be compacted. */
export const DAMAGED_SUFFIX = ".damaged";

const NEWLINE = 0x0a;
/** Number of bytes read from the end of a log to find its newest proof: two lines of maximum length. */
const TAIL_BYTES = 2 * MAX_LINE_BYTES;

/**
 * Append-only file with the proofs of one workload, one per line. Opening it removes an incomplete last line, which a crash can
 * leave behind. {@linkcode ProofLog.append} resolves after fsync, so that a published proof is never lost. A file that would exceed
 * its size limit is compacted and replaced atomically.
 */
export class ProofLog {
  readonly path: string;
  readonly #limit: number;
  #size = 0;
  #tail?: ProofTail;
  #signature = "";

  private constructor(path: string, limit: number) {
    this.path = path;
    this.#limit = limit;
  }

  /**
   * Opens or creates a log. Removes incomplete or invalid lines at its end, and calls `onTorn` with the number of removed bytes.
   */
  static async open(
    path: string,
    options: { maxBytes?: number; onTorn?: (bytes: number) => void } = {},
  ): Promise<ProofLog> {
    const log = new ProofLog(path, options.maxBytes ?? MAX_LOG_BYTES);
    await log.#readTail(options.onTorn);
    return log;
  }

  /** The newest proof in the log, with its hash. */
  get tail(): ProofTail | undefined {
    return this.#tail;
  }

  /** The newest proof in the log, with its hash and signature. */
  get newest(): Omit<ProofEntry, "spec" | "key"> | undefined {
    return this.#tail && { ...this.#tail, signature: this.#signature };
  }

  /** Size of the file in bytes. */
  get size(): number {
    return this.#size;
  }

  /** Appends a proof; resolves when it is on disk. A failure leaves the log unchanged. */
  async append(entry: ProofEntry, options: { identity: NodeIdentity; nowMs: number }): Promise<void> {
    const line = new TextEncoder().encode(`${entryLine(entry)}\n`);
    if (line.length > MAX_LINE_BYTES) {
      throw new Error(`Cannot append to "${this.path}": the proof is too long`);
    }
    if (this.#size + line.length > this.#limit) await this.#makeRoom(line.length, options);
    const openOptions = { write: true, create: true, mode: 0o600 };
    // Opening an existing file does not wait for the disk, and is cheaper without a change of threads.
    using file = this.#size > 0
      ? Deno.openSync(this.path, openOptions)
      : await Deno.open(this.path, openOptions);
    try {
      file.seekSync(this.#size, Deno.SeekMode.Start);
      await writeAll(file, line);
      await file.syncData();
      if (this.#size === 0) await syncDirectory(dirname(this.path));
    } catch (error) {
      await file.truncate(this.#size).catch(() => {}); // if this fails, the next opening removes the partial line
      throw error;
    }
    this.#size += line.length;
    this.#tail = { body: entry.body, hash: entry.hash };
    this.#signature = entry.signature;
  }

  /** Returns all complete lines. */
  async lines(): Promise<string[]> {
    return await readLines(this.path);
  }

  /**
   * Compacts the log to make room for `bytes` more bytes. If the log is too damaged to be compacted, renames the file and starts a
   * new log. The new log fails verification, because the earlier proofs are missing.
   */
  async #makeRoom(bytes: number, options: { identity: NodeIdentity; nowMs: number }): Promise<void> {
    await this.#compact(options);
    if (this.#size + bytes <= this.#limit) return;
    await Deno.rename(this.path, `${this.path}${DAMAGED_SUFFIX}`);
    this.#size = 0;
  }

  async #compact({ identity, nowMs }: { identity: NodeIdentity; nowMs: number }): Promise<void> {
    const lines = compact(await this.lines(), { identity, nowMs, keptBytes: this.#limit / 2 });
    const bytes = new TextEncoder().encode(lines.map((line) => `${line}\n`).join(""));
    await writeAtomically(this.path, bytes, { draft: `${this.path}${DRAFT_SUFFIX}` });
    this.#size = bytes.length;
  }

  /** Finds the newest valid proof in the file, and truncates the file after it. */
  async #readTail(onTorn?: (bytes: number) => void): Promise<void> {
    let bytes: Uint8Array;
    try {
      using file = await Deno.open(this.path, { read: true });
      this.#size = (await file.stat()).size;
      const fromByte = Math.max(0, this.#size - TAIL_BYTES);
      await file.seek(fromByte, Deno.SeekMode.Start);
      bytes = await readAll(file, this.#size - fromByte);
    } catch (error) {
      if (error instanceof Deno.errors.NotFound) return;
      throw error;
    }
    const size = this.#size;
    while (bytes.length > 0) {
      const end = bytes.lastIndexOf(NEWLINE);
      const start = bytes.subarray(0, Math.max(0, end)).lastIndexOf(NEWLINE) + 1;
      const isLast = end === bytes.length - 1;
      const entry = isLast ? peekLine(decode(bytes.subarray(start, end))) : undefined;
      if (entry !== undefined && entry.body.kind !== "checkpoint") {
        this.#tail = { body: entry.body, hash: entry.hash };
        this.#signature = entry.signature;
        break;
      }
      // Removes an incomplete or invalid line, or a checkpoint at the end of the log.
      const kept = isLast ? start : end + 1;
      this.#size -= bytes.length - kept;
      bytes = bytes.subarray(0, kept);
    }
    if (this.#size === size) return;
    onTorn?.(size - this.#size);
    await Deno.truncate(this.path, this.#size);
  }
}

/** Reads the complete lines of a log; empty if the file does not exist. */
export async function readLines(path: string): Promise<string[]> {
  let bytes: Uint8Array;
  try {
    bytes = await Deno.readFile(path);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return [];
    throw error;
  }
  return decode(bytes.subarray(0, bytes.lastIndexOf(NEWLINE) + 1)).split("\n").slice(0, -1);
}

/** Decodes UTF-8. Invalid bytes become replacement characters (U+FFFD), so that the line fails verification. */
function decode(bytes: Uint8Array): string {
  return new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
}

async function readAll(file: Deno.FsFile, length: number): Promise<Uint8Array> {
  const bytes = new Uint8Array(length);
  let at = 0;
  while (at < length) {
    const read = await file.read(bytes.subarray(at));
    if (read === null) break;
    at += read;
  }
  return bytes.subarray(0, at);
}

async function writeAll(file: Deno.FsFile, bytes: Uint8Array): Promise<void> {
  for (let rest = bytes; rest.length > 0;) rest = rest.subarray(await file.write(rest));
}
