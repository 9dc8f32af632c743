/**
 * Makes the last pass of a copy durable while its workload is stopped. A sync of the whole file system would also wait for all that
 * other programs have written, which can take minutes.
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
/** Time by which the kernel's clock for files may lag, plus the tolerated step of the clock; milliseconds. */
const [MARGIN_MS, CLOCK_STEP_MS] = [100, 50];
/** Exit code of the script if it cannot sync all changes one by one. */
const UNSUITABLE = 100;
/** Numbers of the system calls statfs, sync_file_range and fsync. */
const SYSTEM_CALLS = Deno.build.arch === "aarch64" ? [43, 84, 82] : [137, 277, 74];
const OPEN_FLAGS = constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK;

/** The places in a directory that may have changed. Paths are Latin-1 strings that begin with a slash; the directory itself is empty. */
export interface ChangedPlaces {
  /** Paths with everything below them. They need not exist. */
  trees: readonly string[];
  /** Directories without their content. */
  directories: readonly string[];
}

const EVERYWHERE: ChangedPlaces = { trees: [""], directories: [] };

/** The changes of a directory from the construction of this object on. All earlier changes must be on the disk already. */
export class UnsyncedChanges {
  readonly #path: string;
  readonly #root: string;
  readonly #maxChanges: number;
  readonly #start = { wallMs: Date.now(), steadyMs: performance.now() };

  /** `path` is absolute, and has no mounts below it. Links in `path` lead nowhere outside the directory `root`. */
  constructor(path: string, { root = path, maxChanges = MAX_SYNCED_CHANGES } = {}) {
    this.#path = path;
    this.#root = root;
    this.#maxChanges = maxChanges;
  }

  /**
   * Syncs what has changed, by the inode change time (ctime). Nothing may write to the directory meanwhile. Without `places`, it visits
   * all files. Syncs the whole file system if the times cannot be trusted, or too much has changed. Throws RuntimeError.
   */
  async sync(signal: AbortSignal, places: ChangedPlaces = EVERYWHERE): Promise<void> {
    const { wallMs, steadyMs } = this.#start;
    const isClockSetBack = Date.now() - wallMs < performance.now() - steadyMs - CLOCK_STEP_MS;
    if (isClockSetBack || !await this.#syncEach(places, signal)) await syncFileSystem(this.#root, signal);
  }

  /** Returns false if the changes cannot be synced one by one. */
  async #syncEach({ trees, directories }: ChangedPlaces, signal: AbortSignal): Promise<boolean> {
    const sinceSeconds = Math.floor((this.#start.wallMs - MARGIN_MS) / 1_000);
    const hasJournal = Number(await hasExt4Journal(this.#path));
    const numbers = [sinceSeconds, this.#maxChanges, hasJournal, UNSUITABLE, ...SYSTEM_CALLS, OPEN_FLAGS];
    // With "/.", the directory itself may be reached through a link.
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

/** Reports whether a path is on an ext4 that has a journal. False if sysfs does not tell, which only costs a sync of the file system. */
async function hasExt4Journal(path: string): Promise<boolean> {
  try {
    const dev = BigInt((await Deno.stat(path)).dev);
    // See makedev(3).
    const major = (dev >> 8n) & 0xfffn;
    const minor = (dev & 0xffn) | ((dev >> 12n) & 0xfff00n);
    const device = basename(await Deno.readLink(`/sys/dev/block/${major}:${minor}`));
    return /^\d/.test(await Deno.readTextFile(`/sys/fs/ext4/${device}/journal_task`));
  } catch {
    return false; // it is another file system, or sysfs is hidden
  }
}
