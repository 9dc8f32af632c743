/** Deno's functions for files, on the {@linkcode Disk} of the running process's machine. @module */
import { Buffer } from "node:buffer";
import { resolve } from "node:path";
import type { Disk, Inode } from "./disk.ts";
import { between } from "./random.ts";
import { Process } from "./scheduler.ts";

/** Longest duration of a read, and of a change or sync; interval at which a hanging disk is tried. Milliseconds. */
const [READ_MS, CHANGE_MS, HANG_MS] = [0.2, 2, 500];

/** What an operation does, and to which file if that is not its first argument. */
interface Access {
  isChange?: boolean;
  path?: string;
}

/** Returns the disk of the running process. */
export function disk(): Disk {
  return Process.current.host.disk;
}

/** Makes an operation asynchronous. It takes effect only at its end, so a process can die between any two operations. */
export function delayed<A extends unknown[], R>(operation: (...args: A) => R, access: Access = {}) {
  const { isChange } = access;
  return async (...args: A): Promise<R> => {
    const wait = (ms: number) => new Promise<void>((resolve) => Process.current.after(ms, resolve));
    await wait(isChange ? between(0, CHANGE_MS) + disk().delayMs : between(0, READ_MS));
    while (isChange && disk().hangs) await wait(HANG_MS);
    return fallible(operation, access)(...args);
  };
}

/** Makes an operation fail with its disk. */
function fallible<A extends unknown[], R>(operation: (...args: A) => R, access: Access = {}) {
  return (...args: A): R => {
    disk().require(access.path ?? String(args[0]), access);
    return operation(...args);
  };
}

const READS = {
  open: openFile,
  stat: (path: string) => infoOf(disk().get(path)),
  lstat: (path: string) => infoOf(disk().get(path)),
  realPath: (path: string) => disk().get(path) && resolve("/", path),
  readFile: (path: string) => new Uint8Array(disk().get(path).data),
  readTextFile: (path: string) => new TextDecoder().decode(disk().get(path).data),
};

const CHANGES = {
  writeFile,
  writeTextFile: writeFile,
  copyFile: (from: string, to: string) => writeFile(to, disk().get(from).data),
  truncate: (path: string, sizeBytes = 0) => disk().resize(disk().get(path), sizeBytes),
  mkdir: (path: string, options?: Deno.MkdirOptions) => disk().mkdir(path, options),
  remove: (path: string, options?: Deno.RemoveOptions) => disk().remove(path, options),
  rename: (from: string, to: string) => disk().rename(from, to),
  link: (from: string, to: string) => disk().link(to, disk().get(from)),
  chmod: (path: string, mode: number) => void (disk().get(path).mode = mode),
};

/** Replaces Deno's functions for files. */
export function installFiles(): void {
  const readSource = Deno.readTextFileSync;
  const readDirSync = (path: string) =>
    Array.from(disk().list(path), ([name, inode]) => ({ name, ...infoOf(inode) }));
  Object.assign(Deno, inBothForms(READS), inBothForms(CHANGES, { isChange: true }), {
    readDirSync,
    // A URL names a file beside the program's sources.
    readTextFileSync: (path: string | URL) =>
      path instanceof URL ? readSource(path) : READS.readTextFile(path),
    async *readDir(path: string) {
      yield* await delayed(readDirSync)(path);
    },
    async writeFile(
      path: string,
      data: Uint8Array | ReadableStream<Uint8Array>,
      options?: Deno.WriteFileOptions,
    ) {
      const bytes = data instanceof ReadableStream ? Buffer.concat(await Array.fromAsync(data)) : data;
      await delayed(writeFile, { isChange: true })(path, bytes, options);
    },
  });
}

/** Returns each operation as `name` and as `nameSync`. */
function inBothForms(
  operations: Record<string, (...args: never[]) => unknown>,
  options?: Access,
) {
  return Object.fromEntries(
    Object.entries(operations).flatMap((
      [name, each],
    ) => [[name, delayed(each, options)], [`${name}Sync`, fallible(each, options)]]),
  );
}

function writeFile(path: string, data: string | Uint8Array, options: Deno.WriteFileOptions = {}): void {
  disk().write(disk().open(path, { create: true, truncate: !options.append, ...options }), Buffer.from(data));
}

function openFile(path: string, options: Deno.OpenOptions = {}) {
  disk().require(path, { isChange: options.write || options.append });
  const inode = disk().open(path, options), sync = () => void (inode.synced = inode.data);
  let offset = 0;
  const reads = {
    stat: () => infoOf(inode),
    seek: (by: number, from: Deno.SeekMode) => offset = [0, offset, inode.data.length][from] + by,
    read(into: Uint8Array) {
      const bytes = inode.data.subarray(offset, offset + into.length);
      into.set(bytes);
      offset += bytes.length;
      return bytes.length || null;
    },
  };
  const changes = {
    sync,
    syncData: sync,
    truncate: (sizeBytes = 0) => disk().resize(inode, sizeBytes),
    write(bytes: Uint8Array) {
      disk().write(inode, bytes, options.append ? {} : { offset });
      offset += bytes.length;
      return bytes.length;
    },
  };
  return {
    ...inBothForms(reads, { path }),
    ...inBothForms(changes, { isChange: true, path }),
    close() {},
    [Symbol.dispose]() {},
  };
}

function infoOf({ entries, data, mode, modifiedMs }: Inode): Partial<Deno.FileInfo> {
  const isDirectory = entries !== undefined, mtime = new Date(modifiedMs);
  return {
    isDirectory,
    isFile: !isDirectory,
    isSymlink: false,
    size: data.length,
    mode,
    mtime,
    uid: 0,
    gid: 0,
  };
}
