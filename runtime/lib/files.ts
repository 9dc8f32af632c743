import { Buffer } from "node:buffer";
import { dirname, resolve } from "node:path";
import { allDone } from "./async.ts";
import { OutputTooLong, runCommand } from "./command.ts";
import { cannot, reasonOf } from "./errors.ts";
import { Semaphore } from "./locks.ts";
import { writeAll } from "./streams.ts";

/**
 * Maximum number of files and directories that {@linkcode syncTree} syncs one by one. For a larger tree, it
 * syncs the whole file system.
 */
export const MAX_SINGLE_SYNCS = 256;
/** Number of concurrent syncs. The file system combines them into one commit of its journal. */
const PARALLEL_SYNCS = 16;
/** The kernel's maximum length of a path, in bytes. */
const MAX_PATH_BYTES = 4_095;
/** Shell script that prints type and path of the first $2 regular files and directories in $1, and "!" if it cannot list them. */
const LIST = /* sh */ `{ find "$1" -type f,d -printf '%y%p\\0' || printf '!\\0'; } | head -zn "$2"`;
const ALLOCATE_TIMEOUT_MS = 5 * 60_000;

export interface AtomicWriteOptions {
  /** Mode of the file; 0600 by default. */
  mode?: number;
  /** Whether to throw `Deno.errors.AlreadyExists` instead of replacing an existing file. */
  createNew?: boolean;
  /** Whether to skip the syncs. Only for a file whose readers cope with it being missing, old or empty after a power failure. */
  isVolatile?: boolean;
  /**
   * Path of the temporary file, which must be in the same directory as the target file. By default, a unique
   * path is generated, so that concurrent writers do not conflict.
   */
  draft?: string;
}

/**
 * Writes a file atomically, by renaming a temporary file. Readers see either the old or the complete new content, even after a crash
 * or a power failure. Resolves once the file and its name are on the disk.
 */
export async function writeAtomically(
  path: string,
  content: string | Uint8Array | ReadableStream<Uint8Array>,
  options: AtomicWriteOptions = {},
): Promise<void> {
  const { mode = 0o600, createNew = false, isVolatile = false } = options;
  const draft = options.draft ?? `${path}.${crypto.randomUUID()}`;
  const bytes = typeof content === "string" ? new TextEncoder().encode(content) : content;
  try {
    await Deno.writeFile(draft, bytes, { mode });
    if (!isVolatile) await syncFile(draft);
    if (createNew) await Deno.link(draft, path);
    else await Deno.rename(draft, path);
  } catch (error) {
    await Deno.remove(draft).catch(() => {}); // the file may not exist
    throw error;
  }
  if (createNew) await Deno.remove(draft).catch(() => {});
  if (!isVolatile) await syncDirectory(dirname(path));
}

/**
 * Replaces the content of a small file in place, or creates it with mode 0600. Unlike a truncation or a new file, this needs no free
 * space on most file systems. It is neither atomic nor synced.
 */
export async function overwriteFile(path: string, text: string): Promise<void> {
  const bytes = new TextEncoder().encode(text);
  using file = await Deno.open(path, { write: true, create: true, mode: 0o600 });
  await writeAll(file, bytes);
  await file.truncate(bytes.length);
}

/**
 * Syncs the content of a file to disk, so that it survives a power failure. The file's directory entry must
 * be synced separately, with {@linkcode syncDirectory}.
 */
export async function syncFile(path: string): Promise<void> {
  using file = await Deno.open(path);
  await file.sync();
}

/** Syncs the names in a directory to the disk, so that creations, renames and removals in it survive a power failure. */
export async function syncDirectory(path: string): Promise<void> {
  try {
    await syncFile(path);
  } catch (error) {
    // EINVAL and ENOTSUP: some file systems cannot sync directories, and do not need it.
    if (!/os error (22|95)\b/.test(String(error))) throw error;
  }
}

/** Creates a directory and its missing parents, so that they survive a power failure. Does nothing if it exists. */
export async function makeDirectory(path: string, { mode }: { mode?: number } = {}): Promise<void> {
  const missing: string[] = [];
  for (let dir = resolve(path); await isMissing(dir); dir = dirname(dir)) missing.push(dir);
  await Deno.mkdir(path, { recursive: true, mode });
  for (const dir of missing) await syncDirectory(dirname(dir));
}

export function isMissing(path: string): Promise<boolean> {
  return Deno.lstat(path).then(() => false, (error) => error instanceof Deno.errors.NotFound);
}

/**
 * Syncs a directory and everything in it to disk. Nothing may change the directory meanwhile. Throws
 * RuntimeError.
 *
 * A small tree is synced file by file. For a large tree, it is faster to sync the whole file system, although
 * that also waits for the writes of all other programs.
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
    throw cannot(`sync "${dir}"`, "failed", reasonOf(cause), { cause });
  }
}

/** Syncs the file system that contains `path` to the disk; without a path, all file systems. Throws RuntimeError. */
export async function syncFileSystem(path?: string, signal?: AbortSignal): Promise<void> {
  const args = path === undefined ? [] : ["--file-system", "--", path];
  const { code, stderr } = await runCommand({ program: "sync", args, timeoutMs: Infinity, signal });
  if (code !== 0) throw cannot(`sync "${path ?? "/"}"`, "failed", stderr.trim());
}

/**
 * Lists the regular files and directories in a tree. Returns undefined if there are too many, or if a name is
 * too long or not UTF-8, so that Deno could not open it.
 */
async function listSmallTree(
  dir: string,
  signal?: AbortSignal,
): Promise<{ path: string; isDirectory: boolean }[] | undefined> {
  const { code, stdout } = await runCommand({
    program: "sh",
    args: ["-c", LIST, "sh", dir, `${MAX_SINGLE_SYNCS + 1}`],
    timeoutMs: Infinity,
    signal,
  }).catch((error) => {
    // Even a few paths can exceed the output limit if they are long. Handle this in the same way as a
    // directory tree that has too many files to sync one by one.
    if (error instanceof OutputTooLong) return { code: 1, stdout: "" };
    throw error;
  });
  const lines = stdout.split("\0").slice(0, -1);
  const isUsable = (line: string) =>
    line !== "!" && !line.includes("\ufffd") && Buffer.byteLength(line) <= MAX_PATH_BYTES;
  if (code !== 0 || lines.length > MAX_SINGLE_SYNCS || !lines.every(isUsable)) return undefined;
  return lines.map((line) => ({ path: line.slice(1), isDirectory: line[0] === "d" }));
}

/**
 * Allocates disk space for the first `bytes` of a file without changing its data; creates the file if necessary. Returns false if the
 * file system cannot do that. Throws `failed` for other errors, such as a full disk.
 */
export async function allocateFile(path: string, bytes: number): Promise<boolean> {
  const args = ["--length", String(bytes), "--", path];
  const { code, stderr } = await runCommand({ program: "fallocate", args, timeoutMs: ALLOCATE_TIMEOUT_MS });
  if (code === 0) return true;
  if (/not supported|unsupported/i.test(stderr)) return false;
  throw cannot(`allocate "${path}"`, "failed", stderr.trim());
}

/** Reports whether a path leads to a file or directory. Throws if that cannot be determined, for example without permission. */
export async function exists(path: string): Promise<boolean> {
  return await Deno.stat(path).catch(ignoreMissing) !== undefined;
}

/**
 * Reports whether two directories are on the same mount, so that entries can be renamed from one to the
 * other. Two separate mounts of the same file system do not allow that.
 */
export async function isSameMount(a: string, b: string): Promise<boolean> {
  if ((await Deno.stat(a)).dev !== (await Deno.stat(b)).dev) return false;
  // Test with a rename of a nonexistent file. The kernel reports EXDEV for different mounts before it looks
  // for the file.
  const missing = crypto.randomUUID();
  try {
    await Deno.rename(`${a}/${missing}`, `${b}/${missing}`);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === "EXDEV") return false;
    ignoreMissing(error);
  }
  return true;
}

/** Reports whether a path leads to a directory without entries. */
export async function isEmptyDirectory(path: string): Promise<boolean> {
  if (!await isDirectory(path)) return false;
  for await (const _ of Deno.readDir(path)) return false;
  return true;
}

/** Reports whether a directory is empty, except for the `lost+found` of a new file system. Throws if it cannot be read. */
export async function isUnusedDirectory(path: string): Promise<boolean> {
  for await (const { name } of Deno.readDir(path)) if (name !== "lost+found") return false;
  return true;
}

/** Reports whether a path leads to a directory. */
export async function isDirectory(path: string): Promise<boolean> {
  return (await Deno.stat(path).catch(ignoreMissing))?.isDirectory ?? false;
}

/** Returns the names of a directory's subdirectories; none if it does not exist. */
export async function directories(path: string): Promise<string[]> {
  const names: string[] = [];
  try {
    for await (const entry of Deno.readDir(path)) if (entry.isDirectory) names.push(entry.name);
  } catch (error) {
    ignoreMissing(error);
  }
  return names;
}

/** Returns the text of a file; undefined if it does not exist. */
export function readIfExists(path: string): Promise<string | undefined> {
  return Deno.readTextFile(path).catch(ignoreMissing);
}

/** Removes a file, or a directory with its content. Does nothing if it does not exist. Does not sync. */
export async function removeAll(path: string): Promise<void> {
  await Deno.remove(path, { recursive: true }).catch(ignoreMissing);
}

/** Error handler for file operations: returns undefined if the file does not exist, and throws any other error again. */
export function ignoreMissing(error: unknown): undefined {
  // Also check the code, because the errors of `node:fs` are not instances of Deno's error classes.
  if (!(error instanceof Deno.errors.NotFound) && (error as NodeJS.ErrnoException)?.code !== "ENOENT") {
    throw error;
  }
}

/** Returns the result of a synchronous file operation; undefined if the file does not exist. */
export function unlessMissing<T>(operation: () => T): T | undefined {
  try {
    return operation();
  } catch (error) {
    return ignoreMissing(error);
  }
}

/** Throws an Error if anyone but its owner has access to a file. */
export function requirePrivate({ mode }: Pick<Deno.FileInfo, "mode">): void {
  if (mode !== null && (mode & 0o077) !== 0) {
    throw new Error("other users can read it; its mode must be 0600");
  }
}
