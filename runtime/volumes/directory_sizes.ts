import { runCommand } from "../lib/command.ts";

/** Maximum number of directories in the arguments of one process. */
const PATHS_AT_ONCE = 500;
/** The line that `find` prints for each file: its depth, device, blocks, number of links, and inode. */
const FILE_FORMAT = "%d %D %b %n %i\\n";
const BLOCK_BYTES = 512;

/**
 * Returns the disk usage in bytes of many directories, by their absolute paths, without starting a process for
 * each. The sizes are those that a separate `du --one-file-system` prints for each directory. A single `du` for
 * all would count a file with hard links in several directories only in the first.
 *
 * Leaves out the directories that were measured together with one that could not be read.
 */
export async function directorySizes(
  paths: readonly string[],
  signal?: AbortSignal,
): Promise<Map<string, number>> {
  const byPath = new Map<string, number>();
  for (const batch of batches(paths)) {
    const sums = new Sums();
    const { code } = await runCommand({
      program: "find",
      args: [...batch, "-xdev", "-ignore_readdir_race", "-printf", FILE_FORMAT],
      onStdout: (chunk) => sums.read(chunk),
      keepsLastErrors: true,
      timeoutMs: Infinity,
      signal,
    });
    if (code !== 0 || sums.bytes.length !== batch.length) continue;
    for (const [index, path] of batch.entries()) byPath.set(path, sums.bytes[index]);
  }
  return byPath;
}

/**
 * Returns the device numbers of many files, by their absolute paths. Leaves out the files that cannot be read. One
 * process takes less CPU time than an asynchronous `stat` for each.
 */
export async function devicesOf(
  paths: readonly string[],
  signal?: AbortSignal,
): Promise<Map<string, number>> {
  const byPath = new Map<string, number>();
  for (const batch of batches(paths)) {
    const args = ["-H", ...batch, "-maxdepth", "0", "-printf", "%D %p\\0"];
    const { stdout } = await runCommand({ program: "find", args, timeoutMs: Infinity, signal });
    for (const [, device, path] of stdout.matchAll(/([0-9]+) ([^\0]*)\0/g)) byPath.set(path, Number(device));
  }
  return byPath;
}

function* batches(paths: readonly string[]): Generator<string[]> {
  for (let at = 0; at < paths.length; at += PATHS_AT_ONCE) yield paths.slice(at, at + PATHS_AT_ONCE);
}

/** Adds up lines of {@linkcode FILE_FORMAT}. */
class Sums {
  /** The disk usage of each directory that has begun so far. */
  readonly bytes: number[] = [];
  readonly #decoder = new TextDecoder();
  /** The inodes with several links that were counted in the current directory. */
  readonly #linked = new Set<string>();
  #device = "";
  #partialLine = "";

  read(chunk: Uint8Array): void {
    const lines = (this.#partialLine + this.#decoder.decode(chunk)).split("\n");
    this.#partialLine = lines.pop()!;
    for (const line of lines) this.#add(line);
  }

  #add(line: string): void {
    const [depth, device, blocks, links, inode] = line.split(" ");
    if (depth === "0") {
      this.bytes.push(0);
      this.#device = device;
      this.#linked.clear();
    }
    if (device !== this.#device) return;
    if (links !== "1") {
      if (this.#linked.has(inode)) return;
      this.#linked.add(inode);
    }
    this.bytes[this.bytes.length - 1] += Number(blocks) * BLOCK_BYTES;
  }
}
