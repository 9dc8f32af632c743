import { statfs } from "node:fs/promises";
import { dirname } from "node:path";
import type { DiskAmount } from "../kernel/disk_level.ts";
import { Semaphore } from "../lib/locks.ts";
import type { ForeignFile } from "../trees/foreign_trees.ts";
import { allDone } from "../lib/async.ts";
import { runCommand } from "../lib/command.ts";
import { cannot } from "../lib/errors.ts";
import { ignoreMissing } from "../lib/files.ts";
import { TAR_METADATA_OPTIONS } from "../lib/tar_options.ts";
import { devicesOf, directorySizes } from "./directory_sizes.ts";
import { FileHelper } from "./file_helper.ts";
import { OPENED_DIRECTORY } from "./sandbox.ts";

/** Major number of loop devices; see the kernel's Documentation/admin-guide/devices.txt. */
const LOOP_MAJOR = 7;
/**
 * A volume counts as sparse if the total length of its files exceeds their disk usage by more than this
 * factor.
 */
const SPARSE_RATIO = 1.1;
/** Maximum number of directories that {@linkcode volumeSizes} examines at once. */
export const MAX_CONCURRENT_STATS = 16;

/**
 * Returns the disk usage of a volume's data directory in bytes, or 0 if it does not exist. Visits each file,
 * except in a disk image.
 */
export async function volumeSize(path: string, signal?: AbortSignal): Promise<number> {
  return (await imageUsage(path))?.bytes ?? await du([path], { unit: "--block-size=1", signal });
}

/** Returns {@linkcode volumeSize} for each of several directories. Usually two processes measure them all. */
export async function volumeSizes(
  paths: readonly string[],
  signal?: AbortSignal,
): Promise<Map<string, number>> {
  const sizes = new Map<string, number>();
  const plain: string[] = [];
  const devices = await devicesOf(paths, signal);
  const examine = async (path: string) => {
    const device = devices.get(path) ?? (await Deno.stat(path).catch(ignoreMissing))?.dev;
    const image = device !== undefined && isLoopDevice(device) ? await imageUsage(path) : undefined;
    if (device === undefined || image !== undefined) sizes.set(path, image?.bytes ?? 0);
    else plain.push(path);
  };
  const stats = new Semaphore(MAX_CONCURRENT_STATS);
  await allDone(paths.map((path) => stats.run(() => examine(path), signal)));
  const measured = await directorySizes(plain, signal);
  for (const path of plain) sizes.set(path, measured.get(path) ?? await volumeSize(path, signal));
  return sizes;
}

/** Reports whether a directory's files are much longer than their disk usage `sizeBytes`, as sparse files are. Visits each file. */
export async function hasLargeHoles(
  path: string,
  { sizeBytes, signal }: { sizeBytes: number; signal?: AbortSignal },
): Promise<boolean> {
  return await du([path], { unit: "--bytes", signal }) > SPARSE_RATIO * sizeBytes;
}

/**
 * Returns the usage of the disk image that is mounted at a volume's data directory, including deleted files
 * that are still open. The file system tracks these numbers, so no file is visited. Returns undefined if no
 * disk image is mounted at `path`.
 */
export async function imageUsage(path: string): Promise<DiskAmount | undefined> {
  const inner = await Deno.stat(path).catch(ignoreMissing);
  if (!inner || !isLoopDevice(inner.dev)) return undefined;
  const outer = await Deno.stat(dirname(path)).catch(ignoreMissing);
  if (inner.dev === outer?.dev) return undefined;
  const { blocks, bfree, bsize, files, ffree } = await statfs(path);
  return { bytes: (blocks - bfree) * bsize, inodes: files - ffree };
}

function isLoopDevice(device: number): boolean {
  return (device >>> 8 & 0xfff) === LOOP_MAJOR;
}

/**
 * Returns the total bytes and inodes that the directories use, by visiting each file. A directory that does
 * not exist counts as empty.
 */
export async function treeUsage(paths: readonly string[], signal?: AbortSignal): Promise<DiskAmount> {
  const [bytes, inodes] = await allDone([
    du(paths, { unit: "--block-size=1", signal }),
    du(paths, { unit: "--inodes", signal }),
  ]);
  return { bytes, inodes };
}

/** Returns the total that `du` prints. */
async function du(
  paths: readonly string[],
  options: { unit: string; signal?: AbortSignal },
): Promise<number> {
  if (paths.length === 0) return 0;
  // Discard stderr. `du` reports each file that disappears during the scan, which can exceed the output limit
  // of `runCommand`, and still prints the sum.
  const script = 'exec du --summarize --total --one-file-system --null --files0-from=- "$0" 2>/dev/null';
  const { code, stdout } = await runCommand({
    program: "sh",
    args: ["-c", script, options.unit],
    stdin: paths.join("\0"),
    timeoutMs: Infinity,
    signal: options.signal,
  });
  const total = /(?:^|\0)([0-9]+)\ttotal\0$/.exec(stdout)?.[1];
  if (total !== undefined) return Number(total);
  throw cannot(`measure "${paths[0]}"`, "failed", `du exited with code ${code}`);
}

/** Yields a tar archive of a directory's files. Throws if files change during the operation. */
export async function* packFiles(
  source: string | ForeignFile,
  signal: AbortSignal,
): AsyncGenerator<Uint8Array> {
  const isPath = typeof source === "string";
  // The path under which tar sees the directory. As root, tar runs in a sandbox in which the opened directory
  // appears at `OPENED_DIRECTORY`. Otherwise, as in tests, there is no sandbox.
  const path = isPath ? source : Deno.uid() === 0 ? OPENED_DIRECTORY : source.path;
  const access = isPath ? { readable: [source] } : { opened: source, isOpenedReadOnly: true };
  const args = ["--create", ...TAR_METADATA_OPTIONS, "--directory", path, "."];
  await using process = new FileHelper("tar", args, { ...access, signal });
  yield* process.output;
  await process.end();
}

/**
 * Extracts one or more concatenated tar archives to a directory. `options` are additional options for tar.
 * Throws if an archive is damaged or incomplete.
 */
export async function unpackFiles(
  path: string,
  data: AsyncIterable<Uint8Array>,
  signal: AbortSignal,
  options: readonly string[] = [],
): Promise<void> {
  const args = [
    "--extract",
    ...options,
    "--preserve-permissions",
    "--same-owner",
    ...TAR_METADATA_OPTIONS,
    "--directory",
    path,
  ];
  await using process = new FileHelper("tar", [...args, "--ignore-zeros"], { writable: [path], signal });
  const fed = process.feed(data);
  await process.end();
  // If reading the archive has failed, throw that error. tar may not notice the failure, because it reports
  // success if the archive is cut off exactly between two files.
  const failure = await fed;
  if (failure !== undefined) throw failure;
}
