import { statfs } from "node:fs/promises";
import { dirname } from "node:path";
import { Mutex } from "async-mutex";
import { cString, libc } from "../deno/c_library.ts";
import { diskFull, isDiskFull, reasonOf } from "../lib/errors.ts";
import type { Log } from "../lib/log.ts";
import { allocateFile, ignoreMissing, syncDirectory } from "../lib/files.ts";

/**
 * Name of the large ballast file in the data directory, which holds disk space that is freed when the disk is
 * full.
 */
export const LARGE_FILE = "reserve";
/**
 * Maximum size of the large ballast file, in bytes. If the disk reserve (the space that workloads must leave
 * free) is larger, the excess is only monitored and not allocated.
 */
export const MAX_LARGE_BYTES = 268_435_456;
/** Name of the directory with the small ballast files, in the data directory. */
export const BALLAST_DIR = "ballast";
/**
 * Number of small ballast files, which occupy disk space so that it can be freed when the disk is full. There
 * are many, because a disk can also run out of inodes.
 */
const FILES = 512;
/**
 * Size of each small ballast file, in bytes. On a disk below 128 MiB the files are smaller, so that together
 * they take about a quarter of the disk.
 */
const FILE_BYTES = 64 << 10;
/**
 * Ballast files reserve disk space, and are deleted to free it when the disk is full. For each purpose,
 * `files` is how many are deleted at a time, and `kept` is how many must remain.
 *
 * Routine writes may use only half of the files. The program that filled the disk may consume whatever is
 * freed, and some files must be left for more important writes.
 */
const PURPOSES = {
  start: { files: 128, kept: 0 },
  removal: { files: 32, kept: 0 },
  routine: { files: 32, kept: FILES / 2 },
};
/**
 * The ballast files, which reserve disk space, are recreated only if this much space stays free afterwards.
 * Counted in small ballast files.
 */
const MARGIN_FILES = 128;
/** Interval between attempts to recreate the deleted ballast files, in milliseconds. */
const RESTORE_MS = 5_000;

// From <fcntl.h> and <errno.h>.
const [O_RDWR, O_CLOEXEC] = [0o2, 0o2000000];
const [ENOSPC, EDQUOT] = [28, 122];

/**
 * Files that occupy disk space, and are deleted when the node needs that space; see
 * docs/explanations/storage.md.
 *
 * Small files are deleted when the disk is full and the agent must write, either to start or to delete
 * something (containerd and the record store write before they delete). The disk counts as full until the
 * small files are restored. One large file is deleted when a workload has filled the disk, so that the other
 * workloads can write again.
 *
 * The methods log file system errors instead of throwing them.
 */
export class Ballast implements AsyncDisposable {
  readonly #dataDir: string;
  readonly #dir: string;
  readonly #log: Log;
  readonly #fileBytes: number;
  readonly #reserveBytes: number;
  readonly #lock = new Mutex();
  /** Number of small ballast files that exist. The files are named 0 to `count - 1`. */
  #count = 0;
  #lacksLargeFile = true;
  #isFull = false;
  #isDisposed = false;
  #timer: ReturnType<typeof setTimeout> | undefined;

  private constructor(dataDir: string, options: { fileBytes: number; reserveBytes: number; log: Log }) {
    this.#dataDir = dataDir;
    this.#dir = `${dataDir}/${BALLAST_DIR}`;
    this.#fileBytes = options.fileBytes;
    this.#reserveBytes = options.reserveBytes;
    this.#log = options.log;
  }

  /**
   * Creates or completes the ballast in a data directory: files that hold disk space, so that it can be freed
   * in an emergency. If the disk is full, frees enough space for the agent to start.
   *
   * `reserve` is the fraction of the disk that workloads must leave free. The largest ballast file has the
   * size of that reserve, up to {@linkcode MAX_LARGE_BYTES}.
   */
  static async open(dataDir: string, { reserve, log }: { reserve: number; log: Log }): Promise<Ballast> {
    const { blocks, bsize } = await statfs(dataDir);
    const fileBytes = Math.min(FILE_BYTES, Math.ceil(blocks / 4 / FILES) * bsize);
    const reserveBytes = Math.floor(reserve * (blocks * bsize));
    const ballast = new Ballast(dataDir, { fileBytes, reserveBytes, log });
    while (ballast.#count < FILES && sizeOf(ballast.#path(ballast.#count)) === fileBytes) ballast.#count++;
    await ballast.makeSpace("start");
    await ballast.isFull();
    return ballast;
  }

  /**
   * Frees space by deleting some of the small ballast files (placeholders that reserve disk space), if the
   * disk has too little free space for `purpose`.
   */
  async makeSpace(purpose: keyof typeof PURPOSES): Promise<void> {
    const { files, kept } = PURPOSES[purpose];
    await this.#exclusively(async () => {
      if (await this.#hasCapacity(files / 2)) return;
      this.#setFull(true);
      const goal = Math.max(kept, this.#count - files);
      const paths = [];
      while (this.#count > goal) paths.push(this.#path(--this.#count));
      await release(paths);
    });
  }

  /**
   * Deletes the large ballast file. Call this only after the workloads that filled the disk are stopped,
   * because they would consume the freed space.
   */
  async freeSpaceForWorkloads(): Promise<void> {
    await this.#exclusively(async () => {
      this.#lacksLargeFile = true;
      await release([`${this.#dataDir}/${LARGE_FILE}`]);
    });
  }

  /**
   * Returns whether the disk is full. If there is enough free space, first recreates the ballast files, which
   * reserve space for when the disk is full.
   */
  async isFull(): Promise<boolean> {
    await this.#exclusively(async () => {
      const isShort = this.#isFull || this.#count < FILES;
      const needed = isShort ? FILES - this.#count + MARGIN_FILES : PURPOSES.removal.files;
      const hasCapacity = await this.#hasCapacity(needed);
      if (hasCapacity && isShort) await this.#restoreSmallFiles();
      this.#setFull(!hasCapacity || this.#count < FILES);
      if (!this.#isFull && this.#lacksLargeFile) await this.#restoreLargeFile();
    });
    return this.#isFull;
  }

  /** Throws `exhausted` if the disk is full. `action` completes "Cannot …". */
  async requireSpace(action: string): Promise<void> {
    if (await this.isFull()) throw diskFull(action);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isDisposed = true;
    await this.#exclusively(() => Promise.resolve());
  }

  /**
   * Runs `work` under the lock. If ballast files are missing afterwards, schedules an attempt to restore
   * them.
   */
  async #exclusively(work: () => Promise<void>): Promise<void> {
    await this.#lock.runExclusive(work).catch((error) => {
      this.#log.warn("cannot maintain the files that reserve disk space for the agent", {
        dir: this.#dir,
        reason: reasonOf(error),
      });
    });
    if (this.#isDisposed) clearTimeout(this.#timer);
    else if (this.#isFull || this.#lacksLargeFile) {
      this.#timer ??= setTimeout(() => {
        this.#timer = undefined;
        void this.isFull();
      }, RESTORE_MS);
    }
  }

  #setFull(isFull: boolean): void {
    if (isFull === this.#isFull) return;
    this.#isFull = isFull;
    if (isFull) {
      this.#log.warn("the disk is full: this node accepts no new workloads or data", { dir: this.#dir });
    } else {
      this.#log.info("the disk has free space again");
    }
  }

  /** Returns whether the disk has enough free space and inodes for this number of small ballast files. */
  async #hasCapacity(files: number): Promise<boolean> {
    const disk = await statfs(this.#dataDir);
    // A file system without an inode limit reports a total of zero inodes.
    if (disk.files > 0 && disk.ffree < files) return false;
    if (disk.bavail * disk.bsize >= files * this.#fileBytes) return true;
    if (disk.bfree * disk.bsize < files * this.#fileBytes) return false;
    // There is enough space only if the blocks that the file system reserves for a privileged user are
    // counted. Allocate a test file to find out whether this process may use those blocks.
    const probe = `${this.#dir}.probe`;
    try {
      return allocate([probe], files * this.#fileBytes) === 1;
    } finally {
      await Deno.remove(probe).catch(() => {}); // Ignore a failure, because the test file may never have been created.
    }
  }

  async #restoreSmallFiles(): Promise<void> {
    await Deno.mkdir(this.#dir, { recursive: true, mode: 0o700 });
    const missing = Array.from({ length: FILES - this.#count }, (_, i) => this.#path(this.#count + i));
    this.#count += allocate(missing, this.#fileBytes);
  }

  /**
   * Allocates the large ballast file, which reserves disk space. Does so only once the disk's free space
   * exceeds the reserve by twice the file's size.
   */
  async #restoreLargeFile(): Promise<void> {
    const path = `${this.#dataDir}/${LARGE_FILE}`;
    const bytes = Math.min(this.#reserveBytes, MAX_LARGE_BYTES);
    const isPresent = (sizeOf(path) ?? 0) === bytes;
    const { bavail, bsize } = await statfs(this.#dataDir);
    if (!isPresent && bavail * bsize <= this.#reserveBytes + 2 * bytes) return;
    this.#lacksLargeFile = false; // Clear the flag before allocating the file, so that a failed allocation is not retried. A retry would fail too.
    if (isPresent) return;
    if (bytes === 0) return await release([path]);
    await Deno.writeFile(path, new Uint8Array(), { mode: 0o600 });
    // Allocate asynchronously. The synchronous `allocate` would block the event loop for too long.
    if (!await allocateFile(path, bytes)) {
      throw new Error(`Cannot allocate "${path}": the file system does not support it`);
    }
  }

  #path(index: number): string {
    return `${this.#dir}/${index}`;
  }
}

/**
 * Deletes files that are all in one directory, and makes their space available at once. Ignores files that
 * are already gone.
 */
async function release(paths: readonly string[]): Promise<void> {
  // If one file cannot be deleted, still delete the other files.
  const failures: unknown[] = [];
  for (const path of paths) await Deno.remove(path).catch((error) => failures.push(error));
  // Sync the directory, because some file systems can reuse the freed blocks only after their journal has
  // recorded the deletion.
  if (paths.length > 0) await syncDirectory(dirname(paths[0]));
  for (const error of failures) ignoreMissing(error);
}

/**
 * Creates files and allocates `bytes` of disk space for each, without writing data. Stops when the disk is
 * full. Returns the number of files allocated.
 */
function allocate(paths: readonly string[], bytes: number): number {
  let count = 0;
  try {
    for (const path of paths) {
      Deno.writeFileSync(path, new Uint8Array(), { mode: 0o600 }); // Create the file through Deno, which reports why a creation fails. `libc.open` does not.
      const fd = libc.open(cString(path), O_RDWR | O_CLOEXEC);
      const errno = libc.posix_fallocate(fd, 0n, BigInt(bytes));
      libc.close(fd);
      if (errno === ENOSPC || errno === EDQUOT) break;
      if (errno !== 0) throw new Error(`Cannot allocate "${path}": os error ${errno}`);
      count++;
    }
  } catch (error) {
    if (!isDiskFull(error)) throw error;
  }
  return count;
}

function sizeOf(path: string): number | undefined {
  try {
    return Deno.statSync(path).size;
  } catch {
    return undefined; // the ballast file was deleted
  }
}
