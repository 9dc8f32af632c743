import { allDone } from "../lib/async.ts";
import { type DiskAmount, sumOf } from "../disk_level.ts";
import { RuntimeError } from "../lib/errors.ts";
import { runCommand } from "../lib/command.ts";

/** Timeout of `du`, milliseconds; long, because it visits each file. */
const TIMEOUT_MS = 5 * 60_000;

/** Returns the disk usage of a directory, bytes; 0 if it does not exist. */
export function volumeSize(path: string, signal?: AbortSignal): Promise<number> {
  return du([path], { unit: "--block-size=1", signal });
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
  options: { unit: string; signal?: AbortSignal },
): Promise<number> {
  // `du` reports each file that disappears in the meantime, which can be more than `runCommand` accepts, but still prints the sum.
  const script = 'exec du --summarize --total --one-file-system "$@" 2>/dev/null';
  const args = ["-c", script, "sh", options.unit, "--", ...paths];
  const { code, stdout } = await runCommand({
    program: "sh",
    args,
    timeoutMs: TIMEOUT_MS,
    signal: options.signal,
  });
  const total = /^([0-9]+)\ttotal\n$/m.exec(stdout)?.[1];
  if (total !== undefined) return Number(total);
  throw new RuntimeError("failed", `Cannot measure "${paths[0]}": du exits with ${code}`);
}
