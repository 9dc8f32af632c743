import { statfs } from "node:fs/promises";
import { dirname } from "node:path";
import { openCLibrary } from "./deno/c_library.ts";
import { diskFull, isDiskFull, reasonOf } from "./lib/errors.ts";
import type { Log } from "./lib/log.ts";
import { Semaphore } from "./lib/locks.ts";
import { syncDirectory } from "./lib/files.ts";

/** Name of the ballast's directory in the data directory. */
export const BALLAST_DIR = "ballast";
/** Number of files of a complete ballast. There are many, because a disk can also run out of inodes. */
const FILES = 512;
/** Size of each file, bytes. On a disk below 128 MiB it is smaller, so that the ballast takes about a quarter. */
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

const SYMBOLS = {
  open: { parameters: ["buffer", "i32"], result: "i32" },
  close: { parameters: ["i32"], result: "i32" },
  posix_fallocate: { parameters: ["i32", "i64", "i64"], result: "i32" },
} as const;
// From <fcntl.h> and <errno.h>.
const [O_RDWR, O_CLOEXEC] = [0o2, 0o2000000];
const [ENOSPC, EDQUOT] = [28, 122];

/**
 * Files that occupy disk space, and are deleted when the disk is full and the node must write: to start, or to delete something, which
 * containerd and the records first store. The disk counts as full until the ballast is complete again. Its methods log errors of the
 * file system, and do not throw them.
 */
export class Ballast implements AsyncDisposable {
  readonly #dir: string;
  readonly #log: Log;
  readonly #fileBytes: number;
  readonly #lock = new Semaphore(1);
  /** Number of files; they are named by the numbers below it. */
  #count = 0;
  #isFull = false;
  #isDisposed = false;
  #timer: ReturnType<typeof setInterval> | undefined;

  private constructor(dir: string, { fileBytes, log }: { fileBytes: number; log: Log }) {
    this.#dir = dir;
    this.#fileBytes = fileBytes;
    this.#log = log;
  }

  /** Creates or completes the ballast in a data directory. If the disk is full, makes room for the start of the agent. */
  static async open(dataDir: string, log: Log): Promise<Ballast> {
    const { blocks, bsize } = await statfs(dataDir);
    const fileBytes = Math.min(FILE_BYTES, Math.ceil(blocks / 4 / FILES) * bsize);
    const ballast = new Ballast(`${dataDir}/${BALLAST_DIR}`, { fileBytes, log });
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
      if (this.#count <= goal) return;
      while (this.#count > goal) await Deno.remove(this.#path(--this.#count)).catch(() => {}); // deleted by hand
      // Some file systems reuse blocks only after their journal has recorded the deletion.
      await syncDirectory(this.#dir);
    });
  }

  /** Reports whether the disk is full. Restores the ballast first, if there is room for it. */
  async isFull(): Promise<boolean> {
    await this.#exclusively(async () => {
      const isShort = this.#isFull || this.#count < FILES;
      const needed = isShort ? FILES - this.#count + MARGIN_FILES : PURPOSES.removal.files;
      const hasRoom = await this.#hasRoom(needed);
      if (hasRoom && isShort) await this.#restore();
      this.#setFull(!hasRoom || this.#count < FILES);
    });
    return this.#isFull;
  }

  /** Throws `exhausted` if the disk is full. `action` completes "Cannot …". */
  async requireRoom(action: string): Promise<void> {
    if (await this.isFull()) throw diskFull(action);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isDisposed = true;
    clearInterval(this.#timer);
    await this.#exclusively(() => Promise.resolve());
  }

  async #exclusively(work: () => Promise<void>): Promise<void> {
    await this.#lock.run(work).catch((error) => {
      this.#log.warn("cannot manage the ballast", { dir: this.#dir, reason: reasonOf(error) });
    });
  }

  #setFull(isFull: boolean): void {
    if (isFull === this.#isFull) return;
    this.#isFull = isFull;
    if (isFull) {
      this.#log.warn("the disk is full: this node accepts no new workloads or data", { dir: this.#dir });
      if (!this.#isDisposed) this.#timer = setInterval(() => void this.isFull(), RESTORE_MS);
    } else {
      this.#log.info("the disk has free space again");
      clearInterval(this.#timer);
    }
  }

  /** Reports whether the disk has room for this number of ballast files. */
  async #hasRoom(files: number): Promise<boolean> {
    const disk = await statfs(dirname(this.#dir));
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

  async #restore(): Promise<void> {
    await Deno.mkdir(this.#dir, { recursive: true, mode: 0o700 });
    const missing = Array.from({ length: FILES - this.#count }, (_, i) => this.#path(this.#count + i));
    this.#count += allocate(missing, this.#fileBytes);
  }

  #path(index: number): string {
    return `${this.#dir}/${index}`;
  }
}

/** Creates files with `bytes` of disk space each, without writing data, until the disk is full. Returns their number. */
function allocate(paths: readonly string[], bytes: number): number {
  const libc = openCLibrary(SYMBOLS);
  let count = 0;
  try {
    for (const path of paths) {
      Deno.writeFileSync(path, new Uint8Array(), { mode: 0o600 }); // unlike open(2), reports the reason of a failure
      const fd = libc.symbols.open(new TextEncoder().encode(`${path}\0`), O_RDWR | O_CLOEXEC);
      const errno = libc.symbols.posix_fallocate(fd, 0n, BigInt(bytes));
      libc.symbols.close(fd);
      if (errno === ENOSPC || errno === EDQUOT) break;
      if (errno !== 0) throw new Error(`Cannot allocate "${path}": os error ${errno}`);
      count++;
    }
  } catch (error) {
    if (!isDiskFull(error)) throw error;
  } finally {
    libc.close();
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
