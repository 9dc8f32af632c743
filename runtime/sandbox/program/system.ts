/**
 * The helper's system calls. It calls the C library, because Deno can neither open a file without blocking nor give a
 * child a terminal, and because Node's modules would double the helper's memory and the time of its start.
 */

import { RuntimeError, type RuntimeErrorCode } from "../../lib/errors.ts";

export const libc = Deno.dlopen("libc.so.6", {
  __errno_location: { parameters: [], result: "pointer" },
  close: { parameters: ["i32"], result: "i32" },
  epoll_create1: { parameters: ["i32"], result: "i32" },
  epoll_ctl: { parameters: ["i32", "i32", "i32", "buffer"], result: "i32" },
  epoll_wait: { parameters: ["i32", "buffer", "i32", "i32"], result: "i32", nonblocking: true },
  fcntl: { parameters: ["i32", "i32", "i32"], result: "i32" },
  getgroups: { parameters: ["i32", "buffer"], result: "i32" },
  getxattr: { parameters: ["buffer", "buffer", "buffer", "usize"], result: "i32" },
  inotify_add_watch: { parameters: ["i32", "buffer", "u32"], result: "i32" },
  inotify_init1: { parameters: ["i32"], result: "i32" },
  inotify_rm_watch: { parameters: ["i32", "i32"], result: "i32" },
  ioctl: { parameters: ["i32", "u32", "buffer"], result: "i32" },
  kill: { parameters: ["i32", "i32"], result: "i32" },
  lchown: { parameters: ["buffer", "u32", "u32"], result: "i32" },
  listxattr: { parameters: ["buffer", "buffer", "usize"], result: "i32" },
  lsetxattr: { parameters: ["buffer", "buffer", "buffer", "usize", "i32"], result: "i32" },
  open: { parameters: ["buffer", "i32", "u32"], result: "i32" },
  pipe2: { parameters: ["buffer", "i32"], result: "i32" },
  posix_spawn_file_actions_addchdir_np: { parameters: ["buffer", "buffer"], result: "i32" },
  posix_spawn_file_actions_adddup2: { parameters: ["buffer", "i32", "i32"], result: "i32" },
  posix_spawn_file_actions_addopen: { parameters: ["buffer", "i32", "buffer", "i32", "u32"], result: "i32" },
  posix_spawn_file_actions_destroy: { parameters: ["buffer"], result: "i32" },
  posix_spawn_file_actions_init: { parameters: ["buffer"], result: "i32" },
  posix_spawnattr_init: { parameters: ["buffer"], result: "i32" },
  posix_spawnattr_setflags: { parameters: ["buffer", "i16"], result: "i32" },
  posix_spawnattr_setsigdefault: { parameters: ["buffer", "buffer"], result: "i32" },
  posix_spawnp: { parameters: ["buffer", "buffer", "buffer", "buffer", "buffer", "buffer"], result: "i32" },
  ptsname: { parameters: ["i32"], result: "pointer" },
  read: { parameters: ["i32", "buffer", "usize"], result: "i32" },
  setgroups: { name: "syscall", parameters: ["i64", "i64", "buffer"], result: "i32" },
  statvfs: { parameters: ["buffer", "buffer"], result: "i32" },
  statx: { parameters: ["i32", "buffer", "i32", "u32", "buffer"], result: "i32" },
  strerror: { parameters: ["i32"], result: "pointer" },
  syscall: { parameters: ["i64", "i64", "i64", "i64"], result: "i32" },
  unlink: { parameters: ["buffer"], result: "i32" },
  unlockpt: { parameters: ["i32"], result: "i32" },
  waitpid: { parameters: ["i32", "buffer", "i32"], result: "i32" },
  write: { parameters: ["i32", "buffer", "usize"], result: "i32" },
}).symbols;

export const O_RDWR = 2, O_NOCTTY = 0o400, O_NONBLOCK = 0o4000, O_CLOEXEC = 0o2000000;
const F_SETFL = 4, FIONREAD = 0x541b, EAGAIN = 11;
export const EPOLL_IN = 1;
const EPOLL_ADD = 1, EPOLL_DELETE = 2, EPOLL_MODIFY = 3, EPOLL_OUT = 4, EPOLL_ONCE = 1 << 30;
/** Length of `struct epoll_event` in units of four bytes, and the index of its data. It is packed on x86. */
const [EVENT_LENGTH, EVENT_DATA] = Deno.build.arch === "x86_64" ? [3, 1] : [4, 2];
const MAX_EVENTS = 64;

/** The values of `errno` that have a code other than `precondition`. */
const ERROR_NUMBERS: [RuntimeErrorCode, number[]][] = [
  ["not-found", [2, 3, 20]], // ENOENT, ESRCH, ENOTDIR
  ["denied", [1, 13, 30]], // EPERM, EACCES, EROFS
  ["exhausted", [11, 12, 23, 24, 27, 28, 122]], // EAGAIN, ENOMEM, ENFILE, EMFILE, EFBIG, ENOSPC, EDQUOT
  ["invalid", [6, 7, 21, 22, 36]], // ENXIO, E2BIG, EISDIR, EINVAL, ENAMETOOLONG
];

const errno = new Deno.UnsafePointerView(libc.__errno_location() as Deno.PointerObject);

export function systemError(number: number): RuntimeError {
  const code = ERROR_NUMBERS.find(([, numbers]) => numbers.includes(number))?.[0] ?? "precondition";
  return new RuntimeError(code, textAt(libc.strerror(number)).toLowerCase());
}

/** Returns the result of a system call, or throws its error. */
export function checked(result: number): number {
  if (result < 0) throw systemError(errno.getInt32());
  return result;
}

export function cString(text: string): Uint8Array<ArrayBuffer> {
  if (text.includes("\0")) {
    throw new RuntimeError("invalid", "a path, argument or variable has a NUL character");
  }
  return new TextEncoder().encode(`${text}\0`);
}

export function textAt(pointer: Deno.PointerValue): string {
  return pointer === null ? "" : Deno.UnsafePointerView.getCString(pointer);
}

/** Returns the reading and the writing end of a new pipe. */
export function makePipe(): number[] {
  const ends = new Int32Array(2);
  checked(libc.pipe2(ends, O_CLOEXEC));
  return [...ends];
}

/** Waits for descriptors, with one thread for all of them. A sandbox that is out of processes can start no more threads. */
export class Poller {
  readonly #fd = checked(libc.epoll_create1(O_CLOEXEC));
  readonly #waiters = new Map<number, () => void>();

  async run(): Promise<never> {
    const events = new Int32Array(MAX_EVENTS * EVENT_LENGTH);
    for (;;) {
      const count = await libc.epoll_wait(this.#fd, events, MAX_EVENTS, -1);
      for (let at = 0; at < count; at++) this.#wake(events[at * EVENT_LENGTH + EVENT_DATA]);
    }
  }

  /** Resolves once a descriptor may be ready, or is forgotten. A descriptor has one waiter at a time. */
  wait(fd: number, events: number): Promise<void> {
    const event = new Int32Array(EVENT_LENGTH);
    event[0] = events | EPOLL_ONCE;
    event[EVENT_DATA] = fd;
    if (libc.epoll_ctl(this.#fd, EPOLL_MODIFY, fd, event) < 0) {
      checked(libc.epoll_ctl(this.#fd, EPOLL_ADD, fd, event));
    }
    return new Promise((resolve) => this.#waiters.set(fd, resolve));
  }

  forget(fd: number): void {
    libc.epoll_ctl(this.#fd, EPOLL_DELETE, fd, null);
    this.#wake(fd);
  }

  #wake(fd: number): void {
    this.#waiters.get(fd)?.();
    this.#waiters.delete(fd);
  }
}

/** One direction of a pipe or a terminal. */
export class Pipe {
  #writing: Promise<unknown> = Promise.resolve();

  constructor(public fd: number, private readonly poller: Poller) {
    libc.fcntl(fd, F_SETFL, O_NONBLOCK);
  }

  /** Whether a read would return data. */
  get hasData(): boolean {
    const count = new Int32Array(1);
    return libc.ioctl(this.fd, FIONREAD, count) === 0 && count[0] > 0;
  }

  /** Yields the data until all writers are gone, and then closes the pipe. The next chunk overwrites the previous one. */
  async *chunks(buffer: Uint8Array<ArrayBuffer>): AsyncGenerator<Uint8Array> {
    for (;;) {
      await this.poller.wait(this.fd, EPOLL_IN);
      // A wait costs two switches of threads. The second read often finds the end of a short output without one.
      for (let reads = 0; reads < 2; reads++) {
        const count = libc.read(this.fd, buffer, BigInt(buffer.length));
        if (count > 0) yield buffer.subarray(0, count);
        else if (count === 0 || errno.getInt32() !== EAGAIN) return this.close();
        else break;
      }
    }
  }

  /** Writes all data, after that of earlier calls. Throws if the pipe is closed at either end. */
  write(data: Uint8Array): Promise<void> {
    const written = this.#writing.then(async () => {
      while (data.length > 0) {
        if (this.fd < 0) throw new RuntimeError("precondition", "its input is closed");
        const count = libc.write(this.fd, data as Uint8Array<ArrayBuffer>, BigInt(data.length));
        if (count < 0 && errno.getInt32() === EAGAIN) await this.poller.wait(this.fd, EPOLL_OUT);
        else data = data.subarray(checked(count));
      }
    });
    this.#writing = written.catch(() => {});
    return written;
  }

  close(): void {
    this.poller.forget(this.fd);
    libc.close(this.fd);
    this.fd = -1;
  }
}
