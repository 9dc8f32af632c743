/**
 * The functions of the C library for which Deno has no API. Their manual pages describe them.
 *
 * @module
 */

import { cannot, reasonOf } from "../lib/errors.ts";

/** File names of glibc and musl. */
const C_LIBRARIES = ["libc.so.6", "libc.so"];

const ENCODER = new TextEncoder();
/** Buffer of {@linkcode transientCString}. Allocating one costs as much as a system call. */
const TRANSIENT = new Uint8Array(256);

const FUNCTIONS = {
  bind: { parameters: ["i32", "buffer", "u32"], result: "i32" },
  clone: { parameters: ["pointer", "pointer", "i32", "u64"], result: "i32" },
  close: { parameters: ["i32"], result: "i32" },
  connect: { parameters: ["i32", "buffer", "u32"], result: "i32" },
  eventfd: { parameters: ["u32", "i32"], result: "i32" },
  eventfd_write: { parameters: ["i32", "u64"], result: "i32" },
  execv: { parameters: ["buffer", "buffer"], result: "i32" },
  fallocate: { parameters: ["i32", "i32", "i64", "i64"], result: "i32" },
  fanotify_init: { parameters: ["u32", "u32"], result: "i32" },
  fanotify_mark: { parameters: ["i32", "u32", "u64", "i32", "buffer"], result: "i32" },
  fcntl: { parameters: ["i32", "i32", "i32"], result: "i32" },
  fgetxattr: { parameters: ["i32", "buffer", "buffer", "usize"], result: "isize" },
  flock: { parameters: ["i32", "i32"], result: "i32" },
  fsetxattr: { parameters: ["i32", "buffer", "buffer", "usize", "i32"], result: "i32" },
  futimens: { parameters: ["i32", "buffer"], result: "i32" },
  getpeername: { parameters: ["i32", "buffer", "buffer"], result: "i32" },
  getsockname: { parameters: ["i32", "buffer", "buffer"], result: "i32" },
  getsockopt: { parameters: ["i32", "i32", "i32", "buffer", "buffer"], result: "i32" },
  getxattr: { parameters: ["buffer", "buffer", "buffer", "usize"], result: "isize" },
  if_nametoindex: { parameters: ["buffer"], result: "u32" },
  inet_pton: { parameters: ["i32", "buffer", "buffer"], result: "i32" },
  ioctl: { parameters: ["i32", "u64", "buffer"], result: "i32" },
  kill: { parameters: ["i32", "i32"], result: "i32" },
  listen: { parameters: ["i32", "i32"], result: "i32" },
  lseek: { parameters: ["i32", "i64", "i32"], result: "i64" },
  malloc_trim: { parameters: ["usize"], result: "i32", optional: true }, // optional, because musl lacks this function
  mkdirat: { parameters: ["i32", "buffer", "u32"], result: "i32" },
  mkfifo: { parameters: ["buffer", "u32"], result: "i32" },
  mount: { parameters: ["buffer", "buffer", "buffer", "u64", "buffer"], result: "i32" },
  name_to_handle_at: { parameters: ["i32", "buffer", "buffer", "buffer", "i32"], result: "i32" },
  open: { parameters: ["buffer", "i32"], result: "i32" },
  open_by_handle_at: { parameters: ["i32", "buffer", "i32"], result: "i32" },
  openat: { parameters: ["i32", "buffer", "i32"], result: "i32" },
  poll: { parameters: ["buffer", "usize", "i32"], result: "i32" },
  posix_fallocate: { parameters: ["i32", "i64", "i64"], result: "i32" },
  prctl: { parameters: ["i32", "u64", "u64", "u64", "u64"], result: "i32" },
  pread: { parameters: ["i32", "buffer", "usize", "i64"], result: "isize" },
  read: { parameters: ["i32", "buffer", "usize"], result: "isize" },
  readlink: { parameters: ["buffer", "buffer", "usize"], result: "isize" },
  readlinkat: { parameters: ["i32", "buffer", "buffer", "usize"], result: "isize" },
  recv: { parameters: ["i32", "buffer", "usize", "i32"], result: "isize" },
  renameat: { parameters: ["i32", "buffer", "i32", "buffer"], result: "i32" },
  send: { parameters: ["i32", "buffer", "usize", "i32"], result: "isize" },
  sendto: { parameters: ["i32", "buffer", "usize", "i32", "buffer", "u32"], result: "isize" },
  setns: { parameters: ["i32", "i32"], result: "i32" },
  setsockopt: { parameters: ["i32", "i32", "i32", "buffer", "u32"], result: "i32" },
  shutdown: { parameters: ["i32", "i32"], result: "i32" },
  socket: { parameters: ["i32", "i32", "i32"], result: "i32" },
  statx: { parameters: ["i32", "buffer", "i32", "u32", "buffer"], result: "i32" },
  umount2: { parameters: ["buffer", "i32"], result: "i32" },
  unlinkat: { parameters: ["i32", "buffer", "i32"], result: "i32" },
  waitpid: { parameters: ["i32", "pointer", "i32"], result: "i32" },
  write: { parameters: ["i32", "buffer", "usize"], result: "isize" },
  // A variadic C function needs one entry for each list of argument types. The first argument of `syscall` is
  // the system call number.
  ioctlWithNumber: { name: "ioctl", parameters: ["i32", "u64", "u64"], result: "i32" },
  syscallOfMounts: {
    name: "syscall",
    parameters: ["i64", "i64", "buffer", "i64", "buffer", "i64"],
    result: "i64",
  },
  syscallWithBuffer: { name: "syscall", parameters: ["i64", "i64", "buffer", "i64", "i64"], result: "i64" },
  syscallWithTwoBuffers: {
    name: "syscall",
    parameters: ["i64", "i64", "buffer", "buffer", "i64"],
    result: "i64",
  },
} as const;

/**
 * C functions that are never called directly. Only their addresses are needed, to pass them to other
 * functions.
 */
const ADDRESSES = { sleep: { type: "pointer" } } as const;

type Nonblocking<T> = { [Name in keyof T]: T[Name] & { nonblocking: true } };

/** Synchronous bindings to the C library. Accessing a function can throw like {@linkcode openCLibrary}. */
export const libc = bindOnUse({ ...FUNCTIONS, ...ADDRESSES });

/**
 * Asynchronous bindings to the C library, for calls that can block. They run on another thread and return
 * promises, so their errno cannot be read.
 */
export const libcAsync = bindOnUse(Object.fromEntries(
  Object.entries(FUNCTIONS).map(([name, signature]) => [name, { ...signature, nonblocking: true }]),
) as Nonblocking<typeof FUNCTIONS>);

/**
 * Pointer to this thread's errno. It is looked up before the first C call, because the lookup itself could
 * change errno.
 */
let errno: Deno.UnsafePointerView | undefined;

/** Returns the error number (errno) of this thread's last failed call. Read it before anything else is done. */
export function lastErrno(): number {
  return errno?.getInt32() ?? 0;
}

/**
 * Returns an object that binds each C symbol on first use, and keeps the binding for the life of the thread.
 * Deno compiles code for each function that `dlopen` returns and never frees that code. Binding all symbols
 * at once would therefore slow down startup, and binding a symbol twice would leak memory.
 */
function bindOnUse<const S extends Deno.ForeignLibraryInterface>(
  symbols: S,
): Deno.StaticForeignLibraryInterface<S> {
  const bound = {} as Deno.StaticForeignLibraryInterface<S>;
  for (const [name, symbol] of Object.entries(symbols)) {
    Object.defineProperty(bound, name, {
      configurable: true,
      get() {
        errno ??= findErrno();
        const value = openCLibrary({ [name]: symbol }).symbols[name];
        Object.defineProperty(bound, name, { value });
        return value;
      },
    });
  }
  return bound;
}

function findErrno(): Deno.UnsafePointerView {
  const { symbols } = openCLibrary({ __errno_location: { parameters: [], result: "pointer" } });
  return new Deno.UnsafePointerView(symbols.__errno_location()!);
}

/** Binds symbols of the C library. Throws RuntimeError `precondition` if the library is missing or Deno does not permit FFI. */
export function openCLibrary<const S extends Deno.ForeignLibraryInterface>(
  symbols: S,
): Deno.DynamicLibrary<S> {
  let failure: unknown;
  for (const name of C_LIBRARIES) {
    try {
      return Deno.dlopen(name, symbols);
    } catch (error) {
      failure ??= error;
    }
  }
  throw cannot("open the C library", "precondition", reasonOf(failure), { cause: failure });
}

/**
 * Encodes a path as a C string. Throws RuntimeError `invalid` if the path contains NUL, because C would
 * truncate it there.
 */
export function cString(text: string): Uint8Array<ArrayBuffer> {
  return ENCODER.encode(terminated(text));
}

/**
 * Like {@linkcode cString}, but the next call overwrites the result. Use it only for the single string of a
 * synchronous call.
 */
export function transientCString(text: string): Uint8Array<ArrayBuffer> {
  const { read } = ENCODER.encodeInto(terminated(text), TRANSIENT);
  return read > text.length ? TRANSIENT : cString(text);
}

function terminated(text: string): string {
  if (text.includes("\0")) throw cannot(`use path "${text}"`, "invalid", "it has a NUL character");
  return `${text}\0`;
}
