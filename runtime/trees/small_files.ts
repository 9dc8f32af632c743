/**
 * Reads the small files of a directory through the C library. With thousands of files, the overhead of Deno's
 * calls would be most of the time.
 */

import { Buffer } from "node:buffer";
import { constants } from "node:fs";
import { libc, transientCString } from "../deno/c_library.ts";
import { type ForeignFile, PathError } from "./foreign_trees.ts";

const AT_EMPTY_PATH = 0x1000;
const STATX_BASIC_STATS = 0x7ff;
const O_CLOEXEC = 0o2000000;
/** Offsets in a `struct statx`, which are the same on every architecture. */
const STATX = { uid: 20, gid: 24, mode: 28, size: 40, mtimeSeconds: 112, mtimeNanoseconds: 120 } as const;
const STATUS = new DataView(new ArrayBuffer(256));
const NO_PATH = new Uint8Array(1);

/** The part of a file's status that an archive stores. */
export type FileStatus = Pick<
  Deno.FileInfo,
  "isFile" | "isDirectory" | "isSymlink" | "size" | "mtime" | "uid" | "gid" | "mode"
>;

export interface SmallFile {
  stat: FileStatus;
  data: Uint8Array;
}

/**
 * Reads a regular file of at most `maxBytes` in a directory. Follows no link, and opens no device. Returns
 * undefined for any other entry, for a file that is being written, and after any failure; the caller then
 * opens the entry in the usual way, which reports the reason.
 */
export function readSmallFile(
  directory: ForeignFile,
  { name, maxBytes }: { name: string; maxBytes: number },
): SmallFile | undefined {
  try {
    using file = directory.open(name);
    return read(file, maxBytes);
  } catch (error) {
    if (error instanceof PathError) return undefined;
    throw error;
  }
}

function read(file: ForeignFile, maxBytes: number): SmallFile | undefined {
  if (libc.statx(file.fd, NO_PATH, AT_EMPTY_PATH, STATX_BASIC_STATS, STATUS) < 0) return undefined;
  const stat = statusOf(STATUS);
  if (!stat.isFile || stat.size > maxBytes) return undefined;
  const fd = libc.open(transientCString(`/proc/self/fd/${file.fd}`), constants.O_RDONLY | O_CLOEXEC);
  if (fd < 0) return undefined;
  // Ask for one more byte, to notice a file that has grown.
  const data = Buffer.allocUnsafe(stat.size + 1);
  const count = Number(libc.read(fd, data, BigInt(data.length)));
  libc.close(fd);
  return count === stat.size ? { stat, data: data.subarray(0, count) } : undefined;
}

function statusOf(status: DataView): FileStatus {
  const mode = status.getUint16(STATX.mode, true);
  const type = mode & constants.S_IFMT;
  const seconds = Number(status.getBigInt64(STATX.mtimeSeconds, true));
  return {
    isFile: type === constants.S_IFREG,
    isDirectory: type === constants.S_IFDIR,
    isSymlink: type === constants.S_IFLNK,
    size: Number(status.getBigUint64(STATX.size, true)),
    mtime: new Date(seconds * 1000 + Math.floor(status.getUint32(STATX.mtimeNanoseconds, true) / 1e6)),
    uid: status.getUint32(STATX.uid, true),
    gid: status.getUint32(STATX.gid, true),
    mode,
  };
}
