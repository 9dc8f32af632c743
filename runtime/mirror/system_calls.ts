import { constants } from "node:fs";
import { cString, lastErrno, libc, libcAsync } from "../deno/c_library.ts";
import { cannot } from "../lib/errors.ts";

const [F_SETFL, F_SETOWN, F_SETSIG, O_ASYNC, SIGSTOP] = [4, 8, 10, 0o20000, 19];
const [SEEK_DATA, ENXIO, PUNCH_HOLE_KEEP_SIZE, PR_SET_IO_FLUSHER] = [3, 6, 3, 57];
const O_DIRECT = Deno.build.arch === "aarch64" ? 0o200000 : 0o40000;
const [FS_IOC_GETFLAGS, FS_IOC_SETFLAGS, FS_SYNC_FL] = [0x8008_6601n, 0x4008_6602n, 8];
const [FS_IOC_SHUTDOWN, SHUTDOWN_FLUSHED, SHUTDOWN_UNFLUSHED] = [0x8004_587dn, 0, 2];
const LOOP_CTL_REMOVE = 0x4c81n;
const [FAN_CLOEXEC, FAN_REPORT_FID, FAN_MARK_ADD_FILESYSTEM, AT_FDCWD] = [1, 0x200, 0x101, -100];
/** FAN_ATTRIB, FAN_CLOSE_WRITE, FAN_MOVE, FAN_CREATE and FAN_DELETE, with FAN_ONDIR. */
const FAN_CHANGES = 0x4000_03ccn;

/** The system calls of the data path for which Deno has no API. */
export class SystemCalls {
  /** Creates a named pipe. */
  makeFifo(path: string): void {
    this.#check("mkfifo", libc.mkfifo(cString(path), 0o600));
  }

  /**
   * Makes the kernel send SIGSTOP to a process as soon as anything is written to the pipe whose reading end
   * is `fd`; see F_SETSIG in fcntl(2).
   */
  stopOnInput(fd: number, pid: number): void {
    const settings = [[F_SETOWN, pid], [F_SETSIG, SIGSTOP], [F_SETFL, O_ASYNC | constants.O_NONBLOCK]];
    for (const [command, value] of settings) {
      this.#check("fcntl", libc.fcntl(fd, command, value));
    }
  }

  /**
   * Runs `spawn` so that the child process is an IO flusher, whose memory allocations never wait for the
   * writes that it serves; see prctl(2). Without CAP_SYS_RESOURCE, the child is an ordinary process.
   */
  asIoFlusher<T>(spawn: () => T): T {
    const { prctl } = libc;
    prctl(PR_SET_IO_FLUSHER, 1n, 0n, 0n, 0n);
    try {
      return spawn();
    } finally {
      prctl(PR_SET_IO_FLUSHER, 0n, 0n, 0n, 0n);
    }
  }

  /**
   * Returns a fanotify(7) descriptor that has an event for each change in the file system at a mount point,
   * except for writes to files that are still open. The events keep no file open. Returns undefined if the
   * kernel refuses, for example beyond `fs.fanotify.max_user_groups`.
   */
  watchFileSystem(root: string): { fd: number } & Disposable | undefined {
    const { close, fanotify_init, fanotify_mark } = libc;
    const fd = fanotify_init(FAN_CLOEXEC | FAN_REPORT_FID, constants.O_RDONLY);
    if (fd < 0) return undefined;
    if (fanotify_mark(fd, FAN_MARK_ADD_FILESYSTEM, FAN_CHANGES, AT_FDCWD, cString(root)) === 0) {
      return { fd, [Symbol.dispose]: () => void libc.close(fd) };
    }
    close(fd);
  }

  /** Returns the first offset from `offset` on that is not in a hole of the file; infinity if there is none. */
  nextData(fd: number, offset: number): number {
    const found = Number(libc.lseek(fd, BigInt(offset), SEEK_DATA));
    return found < 0 && lastErrno() === ENXIO ? Infinity : this.#check("lseek", found);
  }

  /**
   * Tries to set or clear a file's synchronous attribute (`chattr +S`). Returns whether the file has the
   * attribute afterwards.
   */
  async setSynchronous(fd: number, isWanted: boolean): Promise<boolean> {
    const { ioctl } = libcAsync;
    const flags = new Uint32Array(2);
    const isSet = () => (flags[0] & FS_SYNC_FL) !== 0;
    if (await ioctl(fd, FS_IOC_GETFLAGS, flags) < 0) return false;
    if (isSet() === isWanted) return isWanted;
    flags[0] ^= FS_SYNC_FL;
    await ioctl(fd, FS_IOC_SETFLAGS, flags);
    return await ioctl(fd, FS_IOC_GETFLAGS, flags) === 0 && isSet();
  }

  /**
   * Shuts a file system down, so that all further reads and writes fail. With `isFlushed`, the file system is
   * first frozen, which writes everything. Returns whether the shutdown succeeded.
   */
  async shutDown(fd: number, { isFlushed }: { isFlushed: boolean }): Promise<boolean> {
    const flags = Uint32Array.of(isFlushed ? SHUTDOWN_FLUSHED : SHUTDOWN_UNFLUSHED);
    return await libcAsync.ioctl(fd, FS_IOC_SHUTDOWN, flags) === 0;
  }

  /**
   * Frees a part of a file, which then reads as zeros. Returns false if the file system does not support
   * holes.
   */
  async punchHole(fd: number, { offset, bytes }: { offset: number; bytes: number }): Promise<boolean> {
    return await libcAsync.fallocate(fd, PUNCH_HOLE_KEEP_SIZE, BigInt(offset), BigInt(bytes)) ===
      0;
  }

  /**
   * Makes reads from `fd` bypass the page cache, if the file system supports direct I/O. The read buffers
   * must then be aligned.
   */
  preferDirectIo(fd: number): void {
    libc.fcntl(fd, F_SETFL, O_DIRECT);
  }

  /** Fills `data` from a file, in another thread. Returns false if the disk fails, or the file is too short. */
  async read(
    fd: number,
    { data, offset }: { data: Uint8Array<ArrayBuffer>; offset: number },
  ): Promise<boolean> {
    return await libcAsync.pread(fd, data, BigInt(data.length), BigInt(offset)) >= data.length;
  }

  /** Writes to a file on another thread. Deno's `node:fs` would write on the main thread. */
  async write(fd: number, data: Uint8Array<ArrayBuffer>): Promise<void> {
    const written = await libcAsync.write(fd, data, BigInt(data.length));
    if (written < data.length) throw cannot('call "write"', "failed", "the disk is full or fails");
  }

  /** Deletes a loop device through /dev/loop-control, which `fd` has open. Does nothing if the device is in use or gone. */
  async deleteLoop(fd: number, number: number): Promise<void> {
    await libcAsync.ioctlWithNumber(fd, LOOP_CTL_REMOVE, BigInt(number));
  }

  #check(call: string, result: number): number {
    if (result >= 0) return result;
    throw cannot(`call "${call}"`, "failed", `error ${lastErrno()}`);
  }
}
