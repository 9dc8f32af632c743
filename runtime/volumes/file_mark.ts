import { runCommand } from "../lib/command.ts";
import { mountsAt } from "./mount_table.ts";

/** File systems on which every change, also through a memory mapping, sets a ctime from this machine's clock. */
const RELIABLE = ["ext4", "xfs", "btrfs"];
/** How far a file's time can lag behind the clock, in milliseconds: two ticks of the slowest kernel. */
const TICK_MS = 20;
/** Time after which the search for a changed file is given up, in milliseconds. */
export const SEARCH_MS = 15_000;
/** Maximum size of a directory whose entries are remembered, in bytes. That is about a thousand entries. */
const MAX_LISTED_BYTES = 32 * 1024;

interface Root {
  info: Deno.FileInfo;
  /** See {@linkcode describe}. */
  description?: string;
}

/**
 * A point in time from which on the files below some paths can be checked for changes. Setting the mark visits
 * only these paths. The check relies on each inode's ctime, which a program cannot set back. A deletion or a
 * rename sets the ctime of the directory.
 *
 * Many entrypoints give their volume's top directory the owner or mode that it already has, which sets its ctime.
 * So that directory is compared with its description instead. Below it, such a call cannot be told from a write
 * that has restored the mtime, unless every good release pays for a visit of all files.
 */
export class FileMark {
  readonly #roots: ReadonlyMap<string, Root>;
  readonly #start = { wallMs: Date.now(), steadyMs: performance.now() };

  private constructor(roots: ReadonlyMap<string, Root>) {
    this.#roots = roots;
  }

  /** Sets a mark. Returns undefined if a path is missing, or has a file system whose changes might be missed. */
  static async set(paths: readonly string[]): Promise<FileMark | undefined> {
    const roots = new Map<string, Root>();
    for (const given of paths) {
      const path = await Deno.realPath(given).catch(() => undefined);
      const info = path !== undefined && await statIfReliable(path);
      if (!info) return undefined;
      roots.set(path, { info, description: await describe(path, info) });
    }
    return new FileMark(roots);
  }

  /** Returns true only if it is certain that no file has changed since the mark, whoever may have written it. */
  async isUnchanged(
    { signal, timeoutMs = SEARCH_MS }: { signal?: AbortSignal; timeoutMs?: number } = {},
  ): Promise<boolean> {
    if (this.#roots.size === 0) return true;
    // If the clock was set back, later changes have earlier times.
    const startMs = Math.min(this.#start.wallMs, Date.now() - (performance.now() - this.#start.steadyMs));
    // A file system with small inodes stores whole seconds. Deno rounds every ctime, so the other times tell.
    const isCoarse = this.#roots.values().some(({ info: { mtime, birthtime } }) =>
      !mtime?.getMilliseconds() && !birthtime?.getMilliseconds()
    );
    const since = (startMs - TICK_MS - (isCoarse ? 1_000 : 0)) / 1_000;
    const excused = [...this.#roots].flatMap(([path, { description }]) =>
      description === undefined ? [] : ["!", "-samefile", path]
    );
    const tests = ["-newerct", `@${since.toFixed(3)}`, ...excused];
    const args = [...this.#roots.keys(), ...tests, "-printf", "changed", "-quit"];
    const result = await runCommand({ program: "find", args, timeoutMs, signal }).catch(() => undefined);
    // An unmounted volume leaves an old, empty directory, in which the search finds nothing.
    for (const [path, { info, description }] of this.#roots) {
      const now = await statIfReliable(path);
      if (now?.dev !== info.dev || now.ino !== info.ino) return false;
      if (description !== undefined && description !== await describe(path, now)) return false;
    }
    return result?.code === 0 && result.stdout === "";
  }
}

/** Returns the owner, mode, mtime and entries of a directory; undefined for any other file, or a large directory. */
async function describe(path: string, info: Deno.FileInfo): Promise<string | undefined> {
  if (!info.isDirectory || info.size > MAX_LISTED_BYTES) return undefined;
  const names = await Array.fromAsync(Deno.readDir(path), ({ name }) => name).catch(() => undefined);
  return names && JSON.stringify([info.uid, info.gid, info.mode, info.mtime, names.sort()]);
}

async function statIfReliable(path: string): Promise<Deno.FileInfo | undefined> {
  if (!mountsAt(path).every(({ type }) => RELIABLE.includes(type))) return undefined;
  return await Deno.lstat(path).catch(() => undefined);
}
