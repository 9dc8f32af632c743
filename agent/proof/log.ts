import { MAX_LOG_BYTES } from "./compact.ts";
import { DAMAGED_SUFFIX, DRAFT_SUFFIX, ProofLog, readLines } from "./log_file.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { makeDirectory } from "../../runtime/lib/files.ts";

/** Name of the directory with the proof logs, in the data directory. */
export const PROOFS_DIR = "proofs";
/** Retention of a stopped workload's proof log, milliseconds. It is one day, the same as for the workload's tombstone. */
export const STOPPED_LOG_RETENTION_MS = 24 * 3_600_000;
/** Maximum total size of the proof logs of stopped workloads, bytes; the oldest are removed first. */
export const MAX_STOPPED_LOG_BYTES = 256 << 20;

const SUFFIX = ".jsonl";
const ID = /^[A-Za-z0-9]+(?:[._-][A-Za-z0-9]+)*$/;
const MAX_ID_LENGTH = 76;

/** Proof logs of this node, one file per workload. */
export class ProofLogs {
  readonly dir: string;
  readonly #log: Log;
  readonly #maxLogBytes: number;

  constructor(options: { dir: string; log: Log; maxLogBytes?: number }) {
    this.dir = options.dir;
    this.#log = options.log;
    this.#maxLogBytes = options.maxLogBytes ?? MAX_LOG_BYTES;
  }

  /** Opens or creates the proof log of a workload. Throws `invalid` for an invalid workload id. */
  async open(id: string): Promise<ProofLog> {
    const path = this.#path(id);
    await makeDirectory(this.dir, { mode: 0o700 });
    return await ProofLog.open(path, {
      maxBytes: this.#maxLogBytes,
      onTorn: (bytes) => this.#log.warn("the end of a proof log was torn and is cut off", { path, bytes }),
    });
  }

  /** Returns the complete lines of a workload's proof log; empty if there is none. Does not repair the file. */
  async lines(id: string): Promise<string[]> {
    return await readLines(this.#path(id));
  }

  /** Returns the ids of all workloads that have a proof log. */
  async ids(): Promise<string[]> {
    return [...new Set((await this.#list()).map(({ id }) => id))];
  }

  /**
   * Removes proof logs of stopped workloads: those that have expired, and the oldest ones if the total size exceeds the limit. Logs
   * of the workloads in `live` are kept. Returns the number of removed logs.
   */
  async sweep(
    live: ReadonlySet<string>,
    options: { nowMs: number; retentionMs?: number; maxBytes?: number },
  ): Promise<number> {
    const { nowMs, retentionMs = STOPPED_LOG_RETENTION_MS, maxBytes = MAX_STOPPED_LOG_BYTES } = options;
    const stopped = (await this.#list()).filter(({ id }) => !live.has(id)).sort((a, b) =>
      b.changedMs - a.changedMs
    );
    let bytes = 0;
    let removed = 0;
    for (const { path, size, changedMs } of stopped) {
      bytes += size;
      if (bytes <= maxBytes && nowMs - changedMs <= retentionMs) continue;
      await Deno.remove(path).catch((error) => {
        if (!(error instanceof Deno.errors.NotFound)) throw error;
      });
      removed++;
    }
    return removed;
  }

  async #list() {
    const found: { id: string; path: string; size: number; changedMs: number }[] = [];
    try {
      for await (const { name, isFile } of Deno.readDir(this.dir)) {
        // A crash during a compaction can leave a temporary file behind.
        const base = [DRAFT_SUFFIX, DAMAGED_SUFFIX].find((end) => name.endsWith(`${SUFFIX}${end}`)) ?? "";
        const id = name.slice(0, name.length - base.length - SUFFIX.length);
        if (!isFile || name !== `${id}${SUFFIX}${base}` || !isId(id)) continue;
        const path = `${this.dir}/${name}`;
        const { size, mtime } = await Deno.stat(path);
        found.push({ id, path, size, changedMs: mtime?.getTime() ?? 0 });
      }
    } catch (error) {
      if (!(error instanceof Deno.errors.NotFound)) throw error;
    }
    return found;
  }

  #path(id: string): string {
    if (isId(id)) return `${this.dir}/${id}${SUFFIX}`;
    throw new RuntimeError(
      "invalid",
      `Cannot find proofs of "${id.slice(0, MAX_ID_LENGTH)}": it is no workload id`,
    );
  }
}

function isId(id: string): boolean {
  return id.length <= MAX_ID_LENGTH && ID.test(id);
}
