import { Buffer } from "node:buffer";
import { allDone } from "./all_done.ts";
import { RuntimeError } from "./errors.ts";
import { runCommand } from "./command.ts";
import { reasonOf } from "./reason.ts";
import { Semaphore } from "./semaphore.ts";
import { syncDirectory, syncFile } from "./sync_path.ts";

/** Maximum number of files and directories that are synced one by one. */
export const MAX_SINGLE_SYNCS = 256;
/** Number of concurrent syncs. The file system combines them into one commit of its journal. */
const PARALLEL_SYNCS = 16;
/** Maximum length of a path, as in the kernel, bytes. */
const MAX_PATH_BYTES = 4_095;
/** Shell script that prints type and path of the first $2 regular files and directories in $1, and "!" if it cannot list them. */
const LIST = `{ find "$1" -type f,d -printf '%y%p\\0' || printf '!\\0'; } | head -zn "$2"`;
const TIMEOUT_MS = 30 * 60_000;

/**
 * Syncs a directory with everything in it to the disk. Nothing may change it meanwhile. Throws RuntimeError.
 *
 * A small tree is synced file by file. For a large one, it is faster to sync the whole file system, although that also waits for the
 * writes of all other programs.
 */
export async function syncTree(dir: string, signal?: AbortSignal): Promise<void> {
  const entries = await listSmallTree(dir, signal);
  if (entries === undefined) return await syncFileSystem(dir, signal);
  const slots = new Semaphore(PARALLEL_SYNCS);
  try {
    await allDone(entries.map(({ path, isDirectory }) => {
      return slots.run(() => isDirectory ? syncDirectory(path) : syncFile(path), signal);
    }));
  } catch (cause) {
    signal?.throwIfAborted();
    throw new RuntimeError("failed", `Cannot sync "${dir}": ${reasonOf(cause)}`, { cause });
  }
}

/** Syncs the file system that contains `path` to the disk; without a path, all file systems. Throws RuntimeError. */
export async function syncFileSystem(path?: string, signal?: AbortSignal): Promise<void> {
  const args = path === undefined ? [] : ["--file-system", "--", path];
  const { code, stderr } = await runCommand({ program: "sync", args, timeoutMs: TIMEOUT_MS, signal });
  if (code !== 0) throw new RuntimeError("failed", `Cannot sync "${path ?? "/"}": ${stderr.trim()}`);
}

/** Lists regular files and directories; undefined if there are too many, or if Deno could not open one by its name. */
async function listSmallTree(
  dir: string,
  signal?: AbortSignal,
): Promise<{ path: string; isDirectory: boolean }[] | undefined> {
  const { code, stdout } = await runCommand({
    program: "sh",
    args: ["-c", LIST, "sh", dir, `${MAX_SINGLE_SYNCS + 1}`],
    timeoutMs: TIMEOUT_MS,
    signal,
  });
  const lines = stdout.split("\0").slice(0, -1);
  const isUsable = (line: string) =>
    line !== "!" && !line.includes("\ufffd") && Buffer.byteLength(line) <= MAX_PATH_BYTES;
  if (code !== 0 || lines.length > MAX_SINGLE_SYNCS || !lines.every(isUsable)) return undefined;
  return lines.map((line) => ({ path: line.slice(1), isDirectory: line[0] === "d" }));
}
