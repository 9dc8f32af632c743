import { Buffer } from "node:buffer";
import { constants, readFileSync } from "node:fs";
import { cString, lastErrno, libc, libcAsync } from "../deno/c_library.ts";
import { repeat } from "../lib/repeat.ts";
import { mountsAt } from "./mount_table.ts";

/** Flags for fanotify_init(2): FAN_CLOEXEC, FAN_NONBLOCK, FAN_REPORT_FID and FAN_REPORT_DFID_NAME. */
const INIT_FLAGS = 0xe03;
const [FAN_MARK_ADD_FILESYSTEM, FAN_ONDIR, FAN_Q_OVERFLOW] = [0x101, 0x4000_0000, 0x4000];
/**
 * Masks of fanotify events. `MODIFIED` is FAN_MODIFY and FAN_ATTRIB. `CLOSED` is FAN_CLOSE_WRITE. `REPLACED`
 * is FAN_MOVE, FAN_CREATE and FAN_DELETE.
 */
const [MODIFIED, CLOSED, REPLACED] = [0x6, 0x8, 0x3c0];
const [FAN_MODIFY, FAN_ATTRIB] = [0x2, 0x4];
const [INFO_TYPE_FID, INFO_TYPE_DFID_NAME] = [1, 2];
const [AT_FDCWD, O_PATH, O_CLOEXEC, PATH_MAX] = [-100, 0o10000000, 0o2000000, 4_096];
const [ENOENT, EAGAIN, ESTALE] = [2, 11, 116];

/**
 * File system types on which fanotify reports all changes: only the local kernel modifies them, and their
 * file handles are stable.
 */
const WATCHABLE = ["ext4", "xfs"];
/**
 * Maximum number of changed names and files that a fanotify watch on a directory records. Changes elsewhere
 * on the same file system count too.
 */
export const MAX_WATCHED_CHANGES = 200_000;
/** Interval at which fanotify events are read, in milliseconds. */
const READ_MS = 50;
/**
 * Size of each read of fanotify events, and maximum number of reads per interval. Together they suffice for
 * the kernel's whole queue.
 */
const [READ_BYTES, MAX_READS] = [64 << 10, 128];
/**
 * The largest clock adjustment that is tolerated, and also the assumed resolution of file times, in
 * milliseconds.
 */
const TIME_STEP_MS = 1_000;

/**
 * Name of the process that makes all files of a directory immutable before their last copy. The watch ignores
 * that, because no copy has the attribute, and every file would count as changed.
 */
export const FREEZING_PROCESS = "hypercore-block";

/**
 * The changes in a watched directory. Paths are Latin-1 strings, because file names can contain any bytes.
 * Each path begins with a slash, except for the watched directory itself, whose path is empty.
 */
export interface Changes {
  /**
   * Paths that were created, deleted or renamed, each with whether it exists now. Anything below such a path
   * may have changed.
   */
  replaced: Map<string, boolean>;
  /** Files whose content or attributes have changed. None of these files has further hard links. */
  files: Set<string>;
  /** Directories whose attributes were set. */
  directories: Set<string>;
}

type PathTest = (path: string) => boolean;

/** Thrown if the fanotify events are not enough to determine all changes. */
class UnknownChanges extends Error {}

/**
 * Finds the changes in a directory without visiting its files, with fanotify(7). Unlike inotify, fanotify
 * needs no watch per directory, and also reports a write through a hard link that is outside the directory or
 * was deleted. The watch follows no symbolic link in the directory, and keeps no file open.
 */
export class ChangeWatch implements Disposable {
  readonly #path: string;
  readonly #maxChanges: number;
  readonly #buffer = Buffer.alloc(READ_BYTES);
  readonly #start = { wallMs: Date.now(), steadyMs: performance.now() };
  readonly #reads = repeat(() => this.#read(), { pauseMs: READ_MS });
  /**
   * Accumulated event masks. `#files` is keyed by a file's handle, and `#names` by a directory's handle
   * followed by an entry's name.
   */
  readonly #files = new Map<string, number>();
  readonly #names = new Map<string, number>();
  /** The fanotify descriptor. Negative once the watch has stopped or lost events. */
  #fd: number;
  /** The process that has last changed attributes. It is forgotten after a pause, because pids are reused. */
  #changer: { pid: number; isFreezing: boolean } | undefined;

  /**
   * Starts watching the directory `path` for changed files. The caller must sync the file system afterwards,
   * so that the next write to a memory-mapped page updates the file's times.
   */
  constructor(path: string, { maxChanges = MAX_WATCHED_CHANGES } = {}) {
    const { fanotify_init, fanotify_mark } = libc;
    this.#path = path;
    this.#maxChanges = maxChanges;
    this.#fd = fanotify_init(INIT_FLAGS, constants.O_RDONLY);
    const mask = BigInt(MODIFIED | CLOSED | REPLACED | FAN_ONDIR);
    if (fanotify_mark(this.#fd, FAN_MARK_ADD_FILESYSTEM, mask, AT_FDCWD, cString(path)) < 0) this.#stop();
  }

  /**
   * Stops the watch, and returns the changes since it started, or undefined if some may be unknown. All
   * writers must have exited, because a write to a memory-mapped file is reported only when the file is
   * closed. File systems that are mounted inside the directory are not watched. A file for which `isOnlyFrozen`
   * returns true counts only if it was written, which a descriptor from before the freeze may still allow.
   */
  async end({ isOnlyFrozen = () => false }: { isOnlyFrozen?: PathTest } = {}): Promise<Changes | undefined> {
    const isComplete = this.#read();
    const { wallMs, steadyMs } = this.#start;
    this.#stop();
    const isClockSetBack = Date.now() - wallMs < performance.now() - steadyMs - TIME_STEP_MS;
    if (!isComplete || isClockSetBack) return undefined;
    if (!WATCHABLE.includes(mountsAt(await Deno.realPath(this.#path))[0]?.type)) return undefined;
    try {
      using root = await this.#open("openat", [AT_FDCWD, cString(`${this.#path}/.`), constants.O_RDONLY]);
      return root && await this.#resolve(root.fd, isOnlyFrozen);
    } catch (error) {
      if (!(error instanceof UnknownChanges)) throw error;
      return undefined;
    }
  }

  [Symbol.dispose](): void {
    this.#stop();
  }

  #stop(): void {
    this.#reads[Symbol.dispose]();
    if (this.#fd >= 0) libc.close(this.#fd);
    this.#fd = -1;
  }

  /** Reads the pending fanotify events. Returns false if any event has been lost so far. */
  #read(): boolean {
    const buffer = this.#buffer;
    for (let turn = 0; turn < MAX_READS && this.#fd >= 0; turn++) {
      const length = Number(libc.read(this.#fd, buffer, BigInt(READ_BYTES)));
      if (length < 0 && lastErrno() === EAGAIN) {
        if (turn === 0) this.#changer = undefined;
        return true;
      }
      for (let at = 0; at < length; at += buffer.readUInt32LE(at)) {
        this.#note(buffer.subarray(at, at + buffer.readUInt32LE(at)));
      }
      if (length < 0 || this.#files.size + this.#names.size > this.#maxChanges) this.#stop();
    }
    return false;
  }

  /** Records one event: a `fanotify_event_metadata` with its `fanotify_event_info_fid` records. */
  #note(event: Buffer): void {
    const mask = event.readUInt32LE(8);
    const add = (masks: Map<string, number>, key: string) => masks.set(key, mask | (masks.get(key) ?? 0));
    if (mask & FAN_Q_OVERFLOW) this.#stop();
    if ((mask & ~FAN_ONDIR) === FAN_ATTRIB && this.#isFreezing(event.readInt32LE(20))) return;
    for (let at = event.readUInt16LE(6); at < event.length; at += event.readUInt16LE(at + 2)) {
      const handle = event.subarray(at + 12);
      const end = handleBytes(handle);
      if (event[at] === INFO_TYPE_FID) add(this.#files, handle.toString("latin1", 0, end));
      else if (event[at] === INFO_TYPE_DFID_NAME) {
        add(this.#names, handle.toString("latin1", 0, handle.indexOf(0, end) + 1));
      } else this.#stop();
    }
  }

  /** Returns whether a process is root's {@linkcode FREEZING_PROCESS}. */
  #isFreezing(pid: number): boolean {
    if (this.#changer?.pid === pid) return this.#changer.isFreezing;
    let status = "";
    try {
      status = readFileSync(`/proc/${pid}/status`, "latin1");
    } catch {
      // The process has exited, so its changes count.
    }
    const isFreezing = status.startsWith(`Name:\t${FREEZING_PROCESS}\n`) && status.includes("\nUid:\t0\t");
    this.#changer = { pid, isFreezing };
    return isFreezing;
  }

  /**
   * Converts the file handles in the collected fanotify events to current paths. Throws {@linkcode
   * UnknownChanges}.
   */
  async #resolve(rootFd: number, isOnlyFrozen: PathTest): Promise<Changes> {
    const changes: Changes = { replaced: new Map(), files: new Set(), directories: new Set() };
    const root = this.#pathOf(rootFd);
    const isInside = (path: string) => `${path}/`.startsWith(`${root}/`);
    const { mountId } = identityOf({ fd: rootFd });
    const pathsByInode = new Map<number | null, string>();
    for (const [key, mask] of this.#names) {
      const handle = Buffer.from(key, "latin1");
      const name = handle.subarray(handleBytes(handle));
      using directory = await this.#open("open_by_handle_at", [rootFd, handle, O_PATH]);
      if (directory === undefined || (await statOf(directory)).nlink === 0) continue;
      const parent = this.#pathOf(directory.fd);
      const path = `${parent}/${name.toString("latin1").slice(0, -1)}`;
      using file = await this.#open("openat", [directory.fd, name, O_PATH | constants.O_NOFOLLOW]);
      // Do not stat the entry. Any entry on the disk may have become a mount point that fails or hangs, as a
      // managed directory or the device of a mirrored volume can.
      const entry = file === undefined || mask & FAN_ONDIR ? undefined : identityOf(file);
      if (entry?.mountId === mountId) pathsByInode.set(entry.inode, path);
      if (!isInside(parent)) continue;
      if (path.endsWith("/.")) changes.directories.add(parent.slice(root.length));
      else if (mask & REPLACED) changes.replaced.set(path.slice(root.length), file !== undefined);
    }
    for (const [key, mask] of this.#files) {
      using file = await this.#open("open_by_handle_at", [rootFd, Buffer.from(key, "latin1"), O_PATH]);
      if (file === undefined) continue;
      const { ino, nlink, ctime, isCharDevice, rdev } = await statOf(file);
      // Ignore a file that was reported only as closed after being open for writing, if its ctime shows no
      // change. A database opens all its files for writing, so these would otherwise all count as changed.
      const isOnlyClosed = !(mask & MODIFIED) && ctime!.getTime() < this.#start.wallMs - 2 * TIME_STEP_MS;
      // Ignore whiteouts, the special files with which overlayfs marks deletions. An overlayfs on this disk,
      // such as Docker's, adds a hard link to a whiteout for each file that a container deletes.
      const isWhiteout = isCharDevice && rdev === 0;
      if (nlink === 0 || isOnlyClosed || isWhiteout) continue;
      const path = pathsByInode.get(ino) ?? this.#pathOf(file.fd);
      // Give up on listing the changes if a changed file has several hard links, or if its path is unknown.
      // The kernel can resolve a file handle to a path only while that path is in its cache.
      if (nlink !== 1 || path === "/" || path.endsWith(" (deleted)")) throw new UnknownChanges();
      const inner = path.slice(root.length);
      if (isInside(path) && (mask & FAN_MODIFY || !isOnlyFrozen(inner))) changes.files.add(inner);
    }
    return changes;
  }

  /**
   * Opens a file, or returns undefined if it no longer exists. The call runs on another thread so that it
   * does not block on the disk. A failed call is repeated on this thread, which is the only way to read
   * errno.
   */
  async #open(
    call: "openat" | "open_by_handle_at",
    [at, subject, flags]: [number, Uint8Array, number],
  ): Promise<{ fd: number } & Disposable | undefined> {
    const args = [at, Uint8Array.from(subject), flags | O_CLOEXEC] as const;
    let fd = await libcAsync[call](...args);
    if (fd < 0) fd = libc[call](...args);
    if (fd >= 0) return { fd, [Symbol.dispose]: () => void libc.close(fd) };
    if (![ENOENT, ESTALE].includes(lastErrno())) throw new UnknownChanges();
  }

  #pathOf(fd: number): string {
    const length = libc.readlink(
      cString(`/proc/self/fd/${fd}`),
      this.#buffer,
      BigInt(PATH_MAX),
    );
    if (length < 0) throw new UnknownChanges();
    return this.#buffer.toString("latin1", 0, Number(length));
  }
}

/** Returns the size in bytes of the `file_handle` at the start of a buffer. */
function handleBytes(buffer: Buffer): number {
  return 8 + buffer.readUInt32LE(0);
}

function statOf({ fd }: { fd: number }): Promise<Deno.FileInfo> {
  return Deno.stat(`/proc/self/fd/${fd}`);
}

/** Returns the mount and the inode of an open file, without asking its file system. Before Linux 5.14, the inode is NaN. */
function identityOf({ fd }: { fd: number }): { mountId: number; inode: number } {
  const info = readFileSync(`/proc/self/fdinfo/${fd}`, "latin1");
  return {
    mountId: Number(/^mnt_id:\t(\d+)/m.exec(info)?.[1]),
    inode: Number(/^ino:\t(\d+)/m.exec(info)?.[1]),
  };
}
