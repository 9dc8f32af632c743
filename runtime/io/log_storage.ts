import { isDiskFull, RuntimeError } from "../lib/errors.ts";
import type { Log } from "../lib/log.ts";
import { errorFromIo } from "./io_error.ts";
import { decodeBase, encodeBase } from "./log_window.ts";

/**
 * Alignment of the start of a hole, in bytes. The start is rounded down, so that consecutive holes overlap and the file system
 * block at their boundary is freed too.
 */
const HOLE_ALIGNMENT_BYTES = 64 << 10;

/** Timeout for punching a hole, milliseconds. */
const PUNCH_TIMEOUT_MS = 30_000;

/** File operations for trimming a log. Tests replace them to inject failures. */
export interface LogStorage {
  /** Returns the stored base offset, at which the kept data begins; undefined if it is missing or invalid. */
  readBase(): Promise<number | undefined>;
  /** Stores the base offset durably. */
  writeBase(base: number): Promise<void>;
  /** Frees the disk space of the bytes `[from, to)`, which then read as zeros. The file size is unchanged. Idempotent. */
  punch(from: number, to: number): Promise<void>;
}

/**
 * Storage of a log at `path`, with its base offset in a second file. That file is overwritten in place with
 * the same length, so that a log can be trimmed on a full disk.
 */
export class FileLogStorage implements LogStorage {
  readonly #path: string;
  readonly #basePath: string;

  constructor(path: string, basePath: string) {
    this.#path = path;
    this.#basePath = basePath;
  }

  async readBase(): Promise<number | undefined> {
    try {
      return decodeBase(await Deno.readFile(this.#basePath));
    } catch (error) {
      if (error instanceof Deno.errors.NotFound) return undefined;
      throw errorFromIo(error, `read "${this.#basePath}"`);
    }
  }

  async writeBase(base: number): Promise<void> {
    try {
      using file = await Deno.open(this.#basePath, { write: true, create: true, mode: 0o600 });
      await file.write(encodeBase(base));
      await file.syncData();
    } catch (error) {
      throw errorFromIo(error, `write "${this.#basePath}"`);
    }
  }

  punch(from: number, to: number): Promise<void> {
    return punchHole(this.#path, from - from % HOLE_ALIGNMENT_BYTES, to);
  }
}

/**
 * Frees the disk space of a range of a file with `fallocate(1)` from util-linux, which every Debian system
 * has. Throws RuntimeError `precondition` if the file system does not support it.
 */
export async function punchHole(path: string, from: number, to: number): Promise<void> {
  if (to <= from) return;
  const args = ["--punch-hole", "--offset", String(from), "--length", String(to - from), "--", path];
  let output: Deno.CommandOutput;
  try {
    output = await new Deno.Command("fallocate", {
      args,
      stdin: "null",
      stdout: "null",
      stderr: "piped",
      env: { LC_ALL: "C" },
      signal: AbortSignal.timeout(PUNCH_TIMEOUT_MS),
    }).output();
  } catch (error) {
    throw errorFromIo(error, `trim log "${path}"`);
  }
  if (output.success) return;
  const reason = new TextDecoder().decode(output.stderr).trim() || `fallocate ended with ${output.code}`;
  const code = /not supported|unsupported/i.test(reason) ? "precondition" : "failed";
  throw new RuntimeError(code, `Cannot trim log "${path}": ${reason}`);
}

/** Reports whether the file system of the logs supports {@linkcode punchHole}. Logs an error if it does not. */
export async function canPunchHoles({ logDir, log }: { logDir: string; log: Log }): Promise<boolean> {
  const probe = `${logDir}/.probe-${crypto.randomUUID()}`;
  try {
    await Deno.writeFile(probe, new Uint8Array(8192), { mode: 0o600 });
    await punchHole(probe, 0, 4096);
    return true;
  } catch (error) {
    if (isDiskFull(error)) return true; // most file systems do, and trimming frees space
    log.error("logs are kept without limit: the file system cannot free a part of a file", {
      logDir,
      error: String(error),
    });
    return false;
  } finally {
    await Deno.remove(probe).catch(() => {}); // it could not be created
  }
}
