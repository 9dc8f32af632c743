import { dirname } from "node:path";
import { cannot } from "../../../runtime/lib/errors.ts";
import { ignoreMissing, makeDirectory, syncDirectory, writeAtomically } from "../../../runtime/lib/files.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { readInto, writeAll } from "../../../runtime/lib/streams.ts";
import type { NodeIdentity } from "../beacon/identity.ts";
import { type CheckpointBody, type ProofTail, ZERO_HASH } from "./body.ts";
import { entryLine, foldHash, MAX_LINE_BYTES, peekLine, type ProofEntry, signBody } from "./entry.ts";
import { tallyOf } from "./tally.ts";

/** Name of the directory with the proof logs, in the data directory. */
export const PROOFS_DIR = "proofs";
/** Retention of a stopped workload's proof log, milliseconds. It is one day, the same as for the workload's tombstone. */
const STOPPED_LOG_RETENTION_MS = 24 * 3_600_000;
/** Maximum total size of the proof logs of stopped workloads, bytes; the oldest are removed first. */
export const MAX_STOPPED_LOG_BYTES = 256 << 20;

const SUFFIX = ".jsonl";
const ID = /^[A-Za-z0-9]+(?:[._-][A-Za-z0-9]+)*$/;
const MAX_ID_LENGTH = 76;

/** What the first proof of a log says about its workload. */
export interface LogOrigin {
  id: string;
  /** The workload's name, such as `shop/web.1`; empty if it has none, or if the proof is damaged. */
  name: string;
  /** Time of the first proof, milliseconds since the epoch; 0 if the proof is damaged. */
  firstAtMs: number;
}

/** Reads the origin of a proof log, without verifying the log. */
export function originOf(id: string, [first = ""]: readonly string[]): LogOrigin {
  const entry = peekLine(first);
  const name = entry !== undefined && "spec" in entry ? entry.spec?.name : undefined;
  return { id, name: typeof name === "string" ? name : "", firstAtMs: entry?.body.at_ms ?? 0 };
}

/** Proof logs of this node, one file per workload. */
export class ProofLogs {
  readonly dir: string;
  readonly #log: Log;
  readonly #maxLogBytes: number;
  readonly #isInCluster: (id: string) => boolean;
  /** The origins that have been read, by workload id. The first proof of a log never changes. */
  #origins = new Map<string, LogOrigin>();

  /** `isInCluster` reports whether a workload still exists, on any node. */
  constructor(
    options: { dir: string; log: Log; maxLogBytes?: number; isInCluster?: (id: string) => boolean },
  ) {
    this.#isInCluster = options.isInCluster ?? (() => false);
    this.dir = options.dir;
    this.#log = options.log;
    this.#maxLogBytes = options.maxLogBytes ?? MAX_LOG_BYTES;
  }

  /** Opens or creates the proof log of a workload. Throws `invalid` for an invalid workload id. */
  async open(id: string): Promise<ProofLog> {
    const path = this.path(id);
    await makeDirectory(this.dir, { mode: 0o700 });
    return await ProofLog.open(path, {
      maxBytes: this.#maxLogBytes,
      onTorn: (bytes) =>
        this.#log.warn("removed an incomplete entry from the end of a proof log", { path, bytes }),
    });
  }

  /** Returns the complete lines of a workload's proof log; empty if there is none. Does not repair the file. */
  async lines(id: string): Promise<string[]> {
    return await readWithRuns(this.path(id));
  }

  /** Returns the ids of all workloads that have a proof log. */
  async ids(): Promise<string[]> {
    return [...new Set((await this.#files()).map(({ id }) => id))];
  }

  /** Returns the origin of each proof log. */
  async origins(): Promise<LogOrigin[]> {
    const origins: LogOrigin[] = [];
    for (const id of await this.ids()) {
      origins.push(this.#origins.get(id) ?? originOf(id, await this.lines(id)));
    }
    this.#origins = new Map(origins.filter(({ firstAtMs }) => firstAtMs > 0).map((each) => [each.id, each]));
    return origins;
  }

  /**
   * Removes the proof logs of stopped workloads that have expired, and the oldest such logs if the total size
   * exceeds the limit. Logs of the workloads in `live` are kept. The log of a workload that has moved to another
   * node does not age until that workload is removed. A log that was written within `sparedMs` is always kept.
   * Returns the number of removed logs.
   */
  async sweep(
    live: ReadonlySet<string>,
    options: { nowMs: number; retentionMs?: number; maxBytes?: number; sparedMs?: number },
  ): Promise<number> {
    const { nowMs, retentionMs = STOPPED_LOG_RETENTION_MS, maxBytes = MAX_STOPPED_LOG_BYTES } = options;
    const stopped = await withSizeAndTime((await this.#files()).filter(({ id }) => !live.has(id)));
    const sparedAfterMs = nowMs - (options.sparedMs ?? -Infinity);
    const spared = new Set(stopped.filter(({ changedMs }) => changedMs > sparedAfterMs).map(({ id }) => id));
    for (const moved of stopped.filter(({ id }) => this.#isInCluster(id))) {
      await Deno.utime(moved.path, new Date(nowMs), new Date(nowMs)).catch(ignoreMissing);
      moved.changedMs = nowMs;
    }
    // The files of a log expire together.
    for (const files of Map.groupBy(stopped, ({ id }) => id).values()) {
      const changedMs = Math.max(...files.map((file) => file.changedMs));
      for (const file of files) file.changedMs = changedMs;
    }
    stopped.sort((a, b) => b.changedMs - a.changedMs);
    let bytes = 0;
    let removed = 0;
    for (const { id, path, size, changedMs } of stopped) {
      bytes += size;
      if (spared.has(id) || (bytes <= maxBytes && nowMs - changedMs <= retentionMs)) continue;
      await Deno.remove(path).catch(ignoreMissing);
      this.#origins.delete(id);
      removed++;
    }
    return removed;
  }

  async #files(): Promise<LogFile[]> {
    const found: LogFile[] = [];
    try {
      for await (const { name, isFile } of Deno.readDir(this.dir)) {
        // Also list a proof log's temporary file, which a crash during a compaction can leave behind, its
        // file of runs, and logs that were marked as damaged.
        const base =
          [DRAFT_SUFFIX, RUNS_SUFFIX, DAMAGED_SUFFIX].find((end) => name.endsWith(`${SUFFIX}${end}`)) ?? "";
        const id = name.slice(0, name.length - base.length - SUFFIX.length);
        if (!isFile || name !== `${id}${SUFFIX}${base}` || !isId(id)) continue;
        found.push({ id, path: `${this.dir}/${name}` });
      }
    } catch (error) {
      if (!(error instanceof Deno.errors.NotFound)) throw error;
    }
    return found;
  }

  /** Returns the path of a workload's proof log. Throws `invalid` for an invalid workload id. */
  path(id: string): string {
    if (isId(id)) return `${this.dir}/${id}${SUFFIX}`;
    throw cannot(`find proofs of "${id.slice(0, MAX_ID_LENGTH)}"`, "invalid", "it is not a workload id");
  }
}

function isId(id: string): boolean {
  return id.length <= MAX_ID_LENGTH && ID.test(id);
}

/** Suffix of the temporary file to which a compacted proof log is written. */
const DRAFT_SUFFIX = ".new";
/**
 * Suffix of the file that has a log's checkpoint with `runs`. The log itself has the plain checkpoint, so that
 * release 0.5.0 can still verify and continue it.
 */
const RUNS_SUFFIX = ".runs";
/**
 * File name suffix for a workload's log of signed usage reports (proofs) that was set aside. A log is renamed
 * with this suffix if it reaches the size limit and is too damaged to be compacted.
 */
export const DAMAGED_SUFFIX = ".damaged";

const NEWLINE = 0x0a;
/**
 * Number of bytes that are read from the end of a log to find the newest proof: two lines of maximum length.
 */
const TAIL_BYTES = 2 * MAX_LINE_BYTES;

/**
 * Append-only file with the proofs of one workload, one per line. Opening the file removes an incomplete last
 * line, which a crash can leave behind. {@linkcode ProofLog.append} resolves after fsync, so that a published
 * proof is never lost. A file that would exceed the size limit is compacted and replaced atomically.
 */
export class ProofLog {
  readonly path: string;
  readonly #limit: number;
  #size = 0;
  #tail?: ProofTail;

  private constructor(path: string, limit: number) {
    this.path = path;
    this.#limit = limit;
  }

  /**
   * Opens or creates a proof log. Removes incomplete or invalid lines from the end, and calls `onTorn` with
   * the number of removed bytes.
   */
  static async open(
    path: string,
    options: { maxBytes?: number; onTorn?: (bytes: number) => void } = {},
  ): Promise<ProofLog> {
    const log = new ProofLog(path, options.maxBytes ?? MAX_LOG_BYTES);
    await log.#readTail(options.onTorn);
    return log;
  }

  /** The newest proof in the log, with the proof's hash. */
  get tail(): ProofTail | undefined {
    return this.#tail;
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
    if (this.#size + line.length > this.#limit) await this.#makeSpace(line.length, options);
    const openOptions = { write: true, create: true, mode: 0o600 };
    // An existing file is opened synchronously, because that does not wait for the disk and avoids a thread
    // switch.
    using file = this.#size > 0
      ? Deno.openSync(this.path, openOptions)
      : await Deno.open(this.path, openOptions);
    try {
      file.seekSync(this.#size, Deno.SeekMode.Start);
      await writeAll(file, line);
      await file.syncData();
      if (this.#size === 0) await syncDirectory(dirname(this.path));
    } catch (error) {
      await file.truncate(this.#size).catch(() => {}); // Remove the partly written line. If that fails too, the line is removed the next time that the log is opened.
      throw error;
    }
    this.#size += line.length;
    this.#tail = { body: entry.body, hash: entry.hash };
  }

  /** Returns all complete lines of the proof log file. */
  async lines(): Promise<string[]> {
    return await readWithRuns(this.path);
  }

  /**
   * Compacts the log so that `bytes` more bytes fit. If the log is too damaged to be compacted, renames the
   * file and starts a new log. The new log fails verification, because the earlier proofs are missing.
   */
  async #makeSpace(bytes: number, options: { identity: NodeIdentity; nowMs: number }): Promise<void> {
    await this.#compact(options);
    if (this.#size + bytes <= this.#limit) return;
    await Deno.rename(this.path, `${this.path}${DAMAGED_SUFFIX}`);
    this.#size = 0;
  }

  async #compact({ identity, nowMs }: { identity: NodeIdentity; nowMs: number }): Promise<void> {
    const before = await this.lines();
    const [first, checkpoint, ...kept] = compact(before, { identity, nowMs, keptBytes: this.#limit / 2 });
    if (checkpoint === before[1]) return;
    const { runs: _, ...plain } = peekLine(checkpoint)!.body as CheckpointBody;
    const bytes = encodeLines([first, entryLine(signBody(plain, identity)), ...kept]);
    const draft = `${this.path}${DRAFT_SUFFIX}`;
    // The previous checkpoint stays in the file of runs, in case the log is not replaced because of a crash.
    const checkpoints = [before[1], checkpoint].filter((line) => throughOf(line) !== undefined);
    await writeAtomically(`${this.path}${RUNS_SUFFIX}`, encodeLines(checkpoints), { draft });
    await writeAtomically(this.path, bytes, { draft });
    this.#size = bytes.length;
  }

  /** Finds the newest valid entry in the proof log file, and truncates the file after that entry. */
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
        break;
      }
      // Remove the proof log's last line. It is incomplete or invalid, or it is a checkpoint (a summary of
      // old proofs) that no proof follows.
      const kept = isLast ? start : end + 1;
      this.#size -= bytes.length - kept;
      bytes = bytes.subarray(0, kept);
    }
    if (this.#size === size) return;
    onTorn?.(size - this.#size);
    await Deno.truncate(this.path, this.#size);
  }
}

/** Reads the lines of a log from `fromByte`, without an incomplete last line; empty if the file does not exist. */
export async function readLines(path: string, fromByte = 0): Promise<string[]> {
  using file = await Deno.open(path, { read: true }).catch(ignoreMissing);
  if (file === undefined) return [];
  await file.seek(fromByte, Deno.SeekMode.Start);
  const bytes = await readAll(file, Math.max(0, (await file.stat()).size - fromByte));
  return decode(bytes.subarray(0, bytes.lastIndexOf(NEWLINE) + 1)).split("\n").slice(0, -1);
}

/** Reads the lines of a log, and replaces its plain checkpoint with the matching one from the file of runs. */
async function readWithRuns(path: string): Promise<string[]> {
  const lines = await readLines(path);
  const through = throughOf(lines[1]);
  if (through === undefined) return lines;
  const checkpoints = await readLines(`${path}${RUNS_SUFFIX}`);
  return lines.with(1, checkpoints.findLast((line) => throughOf(line) === through) ?? lines[1]);
}

/** Returns the hash of the last proof that a line replaces; undefined if the line is not a checkpoint. */
function throughOf(line = ""): string | undefined {
  const body = peekLine(line)?.body;
  return body?.kind === "checkpoint" ? body.through : undefined;
}

function encodeLines(lines: readonly string[]): Uint8Array {
  return new TextEncoder().encode(lines.map((line) => `${line}\n`).join(""));
}

/** Decodes UTF-8. Invalid bytes become replacement characters (U+FFFD), so that the line fails verification. */
function decode(bytes: Uint8Array): string {
  return new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
}

/** Reads `length` bytes from the position of a file, or fewer at its end. */
export async function readAll(file: Deno.FsFile, length: number): Promise<Uint8Array> {
  const bytes = new Uint8Array(length);
  return bytes.subarray(0, await readInto(file, bytes));
}

/**
 * Maximum size of a proof log, in bytes. A larger log is compacted, which removes the proofs between the
 * first proof and the newest proofs.
 */
export const MAX_LOG_BYTES = 1 << 20;
/** Maximum total size of the newest proofs that a compaction keeps, bytes. */
const KEPT_BYTES = MAX_LOG_BYTES / 2;

/**
 * Compacts a log of proofs (signed reports of a workload's resource use). Keeps the first proof, and the
 * newest proofs up to a total of `keptBytes`. A checkpoint replaces the proofs in between. Returns the lines
 * unchanged if any line is invalid or there is nothing to remove.
 */
export function compact(
  lines: readonly string[],
  options: { identity: NodeIdentity; nowMs: number; keptBytes?: number },
): string[] {
  const { identity, nowMs } = options;
  const entries = lines.map(peekLine);
  const [first] = entries;
  if (first === undefined || first.body.kind === "checkpoint" || entries.includes(undefined)) {
    return [...lines];
  }
  const hasCheckpoint = entries[1]?.body.kind === "checkpoint";
  const older = hasCheckpoint ? entries[1]!.body as CheckpointBody : undefined;
  const from = hasCheckpoint ? 2 : 1;
  const keepFrom = firstKept(lines, { from, keptBytes: options.keptBytes ?? KEPT_BYTES });
  const dropped = entries.slice(from, keepFrom) as ProofEntry[];
  const last = dropped.at(-1);
  if (last === undefined) return [...lines];
  const body: CheckpointBody = {
    v: 1,
    kind: "checkpoint",
    workload: first.body.workload,
    node: identity.nodeId,
    prev: first.hash,
    from_seq: older?.from_seq ?? dropped[0].body.seq,
    to_seq: last.body.seq,
    through: last.hash,
    dropped: dropped.reduce((folded, { hash }) => foldHash(folded, hash), older?.dropped ?? ZERO_HASH),
    at_ms: Math.max(nowMs, last.body.at_ms),
    runs: tallyOf(entries.slice(0, keepFrom + 1).map((entry) => entry!)).replaced,
  };
  return [lines[0], entryLine(signBody(body, identity)), ...lines.slice(keepFrom)];
}

/**
 * Returns the index of the first line to keep when a proof log is compacted, so that the kept lines fit into
 * `keptBytes`. Always keeps the last line.
 */
function firstKept(lines: readonly string[], options: { from: number; keptBytes: number }): number {
  let bytes = 0;
  for (let i = lines.length - 1; i > options.from; i--) {
    bytes += lines[i].length + 1;
    if (bytes > options.keptBytes) return Math.min(i + 1, lines.length - 1);
  }
  return options.from;
}

/** One of the files of a workload's proof log. */
interface LogFile {
  id: string;
  path: string;
}

/** Leaves out the files that no longer exist. */
async function withSizeAndTime(
  files: readonly LogFile[],
): Promise<(LogFile & { size: number; changedMs: number })[]> {
  const found = [];
  for (const file of files) {
    const info = await Deno.stat(file.path).catch(ignoreMissing);
    if (info !== undefined) found.push({ ...file, size: info.size, changedMs: info.mtime?.getTime() ?? 0 });
  }
  return found;
}
