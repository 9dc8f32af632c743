import { statfs } from "node:fs/promises";
import { dirname } from "node:path";
import { Mutex } from "async-mutex";
import { cString, libc } from "./deno/c_library.ts";
import { diskFull, isDiskFull, reasonOf } from "./lib/errors.ts";
import type { Log } from "./lib/log.ts";
import { allocateFile, ignoreMissing, syncDirectory } from "./lib/files.ts";

/** Name of the large file in the data directory. */
export const LARGE_FILE = "reserve";
/** Maximum size of the large file, bytes. The rest of the reserve is only watched. */
export const MAX_LARGE_BYTES = 268_435_456;
/** Name of the directory of the small files in the data directory. */
export const BALLAST_DIR = "ballast";
/** Number of small files of a complete ballast. There are many, because a disk can also run out of inodes. */
const FILES = 512;
/** Size of each small file, bytes. On a disk below 128 MiB it is smaller, so that they take about a quarter. */
const FILE_BYTES = 64 << 10;
/**
 * Numbers of files that are released for each purpose, and that must remain. Routine writes leave half of the ballast, because the
 * program that has filled the disk may take each release.
 */
const PURPOSES = {
  start: { files: 128, kept: 0 },
  removal: { files: 32, kept: 0 },
  routine: { files: 32, kept: FILES / 2 },
};
/** Room that the disk must have besides a complete ballast before that is restored, in files. */
const MARGIN_FILES = 128;
/** Interval between attempts to restore the ballast, milliseconds. */
const RESTORE_MS = 5_000;

// From <fcntl.h> and <errno.h>.
const [O_RDWR, O_CLOEXEC] = [0o2, 0o2000000];
const [ENOSPC, EDQUOT] = [28, 122];

/**
 * Files that occupy disk space, and are deleted when the node needs it; see docs/explanations/storage.md. Small ones go when the disk is
 * full and the node must write: to start, or to delete something, which containerd and the records first store. The disk counts as full
 * until they are back. One large file goes when a workload has filled the disk, so that the others can write again. Its methods log
 * errors of the file system, and do not throw them.
 */
export class Ballast implements AsyncDisposable {
  readonly #dataDir: string;
  readonly #dir: string;
  readonly #log: Log;
  readonly #fileBytes: number;
  readonly #reserveBytes: number;
  readonly #lock = new Mutex();
  /** Number of small files; they are named by the numbers below it. */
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
   * Creates or completes the ballast in a data directory. If the disk is full, makes room for the start of the agent. `reserve` is the
   * fraction of the disk that workloads must leave free. The large file has that size, up to {@linkcode MAX_LARGE_BYTES}.
   */
  static async open(dataDir: string, { reserve, log }: { reserve: number; log: Log }): Promise<Ballast> {
    const { blocks, bsize } = await statfs(dataDir);
    const fileBytes = Math.min(FILE_BYTES, Math.ceil(blocks / 4 / FILES) * bsize);
    const reserveBytes = Math.floor(reserve * (blocks * bsize));
    const ballast = new Ballast(dataDir, { fileBytes, reserveBytes, log });
    while (ballast.#count < FILES && sizeOf(ballast.#path(ballast.#count)) === fileBytes) ballast.#count++;
    await ballast.makeRoom("start");
    await ballast.isFull();
    return ballast;
  }

  /** Releases a part of the ballast if the disk has too little room for a purpose. */
  async makeRoom(purpose: keyof typeof PURPOSES): Promise<void> {
    const { files, kept } = PURPOSES[purpose];
    await this.#exclusively(async () => {
      if (await this.#hasRoom(files / 2)) return;
      this.#setFull(true);
      const goal = Math.max(kept, this.#count - files);
      const paths = [];
      while (this.#count > goal) paths.push(this.#path(--this.#count));
      await release(paths);
    });
  }

  /** Releases the large file. Call it once the workloads that have filled the disk are stopped, because they would take the space. */
  async makeRoomForWorkloads(): Promise<void> {
    await this.#exclusively(async () => {
      this.#lacksLargeFile = true;
      await release([`${this.#dataDir}/${LARGE_FILE}`]);
    });
  }

  /** Reports whether the disk is full. Restores the ballast first, if there is room for it. */
  async isFull(): Promise<boolean> {
    await this.#exclusively(async () => {
      const isShort = this.#isFull || this.#count < FILES;
      const needed = isShort ? FILES - this.#count + MARGIN_FILES : PURPOSES.removal.files;
      const hasRoom = await this.#hasRoom(needed);
      if (hasRoom && isShort) await this.#restoreSmallFiles();
      this.#setFull(!hasRoom || this.#count < FILES);
      if (!this.#isFull && this.#lacksLargeFile) await this.#restoreLargeFile();
    });
    return this.#isFull;
  }

  /** Throws `exhausted` if the disk is full. `action` completes "Cannot …". */
  async requireRoom(action: string): Promise<void> {
    if (await this.isFull()) throw diskFull(action);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isDisposed = true;
    await this.#exclusively(() => Promise.resolve());
  }

  /** Runs `work` under the lock. If files are missing afterwards, schedules an attempt to restore them. */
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

  /** Reports whether the disk has room for this number of small files. */
  async #hasRoom(files: number): Promise<boolean> {
    const disk = await statfs(this.#dataDir);
    // File systems without a limit of inodes report none.
    if (disk.files > 0 && disk.ffree < files) return false;
    if (disk.bavail * disk.bsize >= files * this.#fileBytes) return true;
    if (disk.bfree * disk.bsize < files * this.#fileBytes) return false;
    // Only an attempt shows how many of the remaining blocks root may use.
    const probe = `${this.#dir}.probe`;
    try {
      return allocate([probe], files * this.#fileBytes) === 1;
    } finally {
      await Deno.remove(probe).catch(() => {}); // it could not be created
    }
  }

  async #restoreSmallFiles(): Promise<void> {
    await Deno.mkdir(this.#dir, { recursive: true, mode: 0o700 });
    const missing = Array.from({ length: FILES - this.#count }, (_, i) => this.#path(this.#count + i));
    this.#count += allocate(missing, this.#fileBytes);
  }

  /** Gives the large file its size, once the disk has room for two of them beyond the reserve. */
  async #restoreLargeFile(): Promise<void> {
    const path = `${this.#dataDir}/${LARGE_FILE}`;
    const bytes = Math.min(this.#reserveBytes, MAX_LARGE_BYTES);
    const isPresent = (sizeOf(path) ?? 0) === bytes;
    const { bavail, bsize } = await statfs(this.#dataDir);
    if (!isPresent && bavail * bsize <= this.#reserveBytes + 2 * bytes) return;
    this.#lacksLargeFile = false; // also after a failure, which would only repeat
    if (isPresent) return;
    if (bytes === 0) return await release([path]);
    await Deno.writeFile(path, new Uint8Array(), { mode: 0o600 });
    // `allocate` would block the event loop for too long.
    if (!await allocateFile(path, bytes)) {
      throw new Error(`Cannot allocate "${path}": the file system does not support it`);
    }
  }

  #path(index: number): string {
    return `${this.#dir}/${index}`;
  }
}

/** Deletes files of one directory, unless that was done by hand, and makes their space available. */
async function release(paths: readonly string[]): Promise<void> {
  // A file that cannot be deleted must not keep the space of the others.
  const failures: unknown[] = [];
  for (const path of paths) await Deno.remove(path).catch((error) => failures.push(error));
  // Some file systems reuse blocks only after their journal has recorded the deletion.
  if (paths.length > 0) await syncDirectory(dirname(paths[0]));
  for (const error of failures) ignoreMissing(error);
}

/** Creates files with `bytes` of disk space each, without writing data, until the disk is full. Returns their number. */
function allocate(paths: readonly string[], bytes: number): number {
  let count = 0;
  try {
    for (const path of paths) {
      Deno.writeFileSync(path, new Uint8Array(), { mode: 0o600 }); // unlike open(2), reports the reason of a failure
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
    return undefined; // the file was released
  }
}
