/**
 * Makes the last step of copying a volume durable, while the workload is stopped, by syncing only the changed
 * files. A sync of the whole file system would also wait for everything that other programs have written,
 * which can take minutes.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { constants } from "node:fs";
import { basename } from "node:path";
import { syncFileSystem } from "../lib/files.ts";
import { FileHelper } from "./file_helper.ts";
import script from "./sync_changes.pl" with { type: "text" };

/** Maximum number of changed files and directories that are synced one by one. With more, the whole file system is synced. */
export const MAX_SYNCED_CHANGES = 10_000;
/**
 * How far file timestamps may lag behind the system clock, and the largest tolerated adjustment of the clock,
 * in milliseconds.
 */
const [MARGIN_MS, CLOCK_STEP_MS] = [100, 50];
/** Exit code of the sync script if it cannot sync each changed file individually. */
const UNSUITABLE = 100;
/** Numbers of the system calls statfs, sync_file_range and fsync. */
const SYSTEM_CALLS = Deno.build.arch === "aarch64" ? [43, 84, 82] : [137, 277, 74];

/**
 * The places in a directory that may have changed. Paths are Latin-1 strings that begin with a slash. The
 * empty path is the directory itself.
 */
export interface ChangedPlaces {
  /** Paths to sync recursively. They need not exist. */
  trees: readonly string[];
  /** Directories to sync to disk non-recursively, that is, without the files inside them. */
  directories: readonly string[];
}

const EVERYWHERE: ChangedPlaces = { trees: [""], directories: [] };

/**
 * Syncs the changes that are made to a directory after this object is constructed. All earlier changes must
 * already be on disk.
 */
export class UnsyncedChanges {
  readonly #path: string;
  readonly #root: string;
  readonly #maxChanges: number;
  readonly #start = { wallMs: Date.now(), steadyMs: performance.now() };

  /**
   * `path` must be absolute, and have no mounts below it. Symbolic links in `path` cannot lead outside the
   * directory `root`.
   */
  constructor(path: string, { root = path, maxChanges = MAX_SYNCED_CHANGES } = {}) {
    this.#path = path;
    this.#root = root;
    this.#maxChanges = maxChanges;
  }

  /**
   * Syncs the files that have changed, according to their inode change time (ctime). Nothing may write to the
   * directory meanwhile. Without `places`, visits all files. Syncs the whole file system if the times cannot
   * be trusted, or if too much has changed. Throws RuntimeError.
   */
  async sync(signal: AbortSignal, places: ChangedPlaces = EVERYWHERE): Promise<void> {
    const { wallMs, steadyMs } = this.#start;
    const isClockSetBack = Date.now() - wallMs < performance.now() - steadyMs - CLOCK_STEP_MS;
    if (isClockSetBack || !await this.#syncEach(places, signal)) await syncFileSystem(this.#root, signal);
  }

  /** Syncs the changed files one by one. Returns false if that is not possible. */
  async #syncEach({ trees, directories }: ChangedPlaces, signal: AbortSignal): Promise<boolean> {
    const sinceSeconds = Math.floor((this.#start.wallMs - MARGIN_MS) / 1_000);
    const hasJournal = Number(await hasExt4Journal(this.#path));
    const openFlags = constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK;
    const numbers = [sinceSeconds, this.#maxChanges, hasJournal, UNSUITABLE, ...SYSTEM_CALLS, openFlags];
    // Append "/.", so that the directory itself may be a symbolic link.
    const top = `${Buffer.from(this.#path).toString("latin1")}/.`;
    const entries = [
      ...trees.map((path) => `r${top}${path}\0`),
      ...directories.map((path) => `o${top}${path}\0`),
    ];
    const args = ["-e", script, "--", this.#path, ...numbers.map(String)];
    await using perl = new FileHelper("perl", args, { writable: [this.#root], signal });
    await perl.feed(ReadableStream.from([Buffer.from(entries.join(""), "latin1")]));
    return await perl.end({ accepted: [UNSUITABLE] }) === 0;
  }
}

/**
 * Returns whether a path is on an ext4 file system with a journal. Returns false if sysfs does not say, which
 * at worst causes a sync of the whole file system.
 */
async function hasExt4Journal(path: string): Promise<boolean> {
  try {
    const dev = BigInt((await Deno.stat(path)).dev);
    // Decode the device number; see makedev(3).
    const major = (dev >> 8n) & 0xfffn;
    const minor = (dev & 0xffn) | ((dev >> 12n) & 0xfff00n);
    const device = basename(await Deno.readLink(`/sys/dev/block/${major}:${minor}`));
    return /^\d/.test(await Deno.readTextFile(`/sys/fs/ext4/${device}/journal_task`));
  } catch {
    return false; // the file system is not ext4, or sysfs is hidden
  }
}
