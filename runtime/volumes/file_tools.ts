import { type DiskAmount, sumOf } from "../disk_level.ts";
import { allDone } from "../lib/async.ts";
import { runCommand } from "../lib/command.ts";
import { RuntimeError } from "../lib/errors.ts";
import { COMPLETE } from "../lib/tar_options.ts";
import { FileHelper } from "./file_helper.ts";

/** Timeout of {@linkcode treeUsage}, milliseconds, so that one workload's files do not hold up the measurement of the others. */
const TIMEOUT_MS = 5 * 60_000;

/** Returns the disk usage of a directory, bytes; 0 if it does not exist. */
export function volumeSize(path: string, signal?: AbortSignal): Promise<number> {
  return du([path], { unit: "--block-size=1", timeoutMs: Infinity, signal });
}

/** Returns the bytes and inodes that directories take together. Those that do not exist take none. */
export async function treeUsage(paths: readonly string[], signal?: AbortSignal): Promise<DiskAmount> {
  if (paths.length === 0) return sumOf();
  const [bytes, inodes] = await allDone([
    du(paths, { unit: "--block-size=1", signal }),
    du(paths, { unit: "--inodes", signal }),
  ]);
  return { bytes, inodes };
}

async function du(
  paths: readonly string[],
  options: { unit: string; timeoutMs?: number; signal?: AbortSignal },
): Promise<number> {
  // `du` reports each file that disappears in the meantime, which can be more than `runCommand` accepts, but still prints the sum.
  const script = 'exec du --summarize --total --one-file-system "$@" 2>/dev/null';
  const args = ["-c", script, "sh", options.unit, "--", ...paths];
  const { code, stdout } = await runCommand({
    program: "sh",
    args,
    timeoutMs: options.timeoutMs ?? TIMEOUT_MS,
    signal: options.signal,
  });
  const total = /^([0-9]+)\ttotal\n$/m.exec(stdout)?.[1];
  if (total !== undefined) return Number(total);
  throw new RuntimeError("failed", `Cannot measure "${paths[0]}": du exits with ${code}`);
}

/** Yields a tar archive of a directory's files. Throws if files change during the operation. */
export async function* packFiles(path: string, signal: AbortSignal): AsyncGenerator<Uint8Array> {
  const args = ["--create", ...COMPLETE, "--directory", path, "."];
  await using process = new FileHelper("tar", args, { readable: [path], signal });
  yield* process.output;
  await process.end();
}

/** Extracts a tar archive to a directory. Throws if the archive is damaged or incomplete. */
export async function unpackFiles(
  path: string,
  data: AsyncIterable<Uint8Array>,
  signal: AbortSignal,
): Promise<void> {
  const args = ["--extract", "--preserve-permissions", "--same-owner", ...COMPLETE, "--directory", path];
  await using process = new FileHelper("tar", args, { writable: [path], signal });
  const fed = process.feed(data);
  await process.end();
  // tar does not detect truncation between two files, so an error of the data source is thrown here.
  const failure = await fed;
  if (failure !== undefined) throw failure;
}
