/**
 * Reads the files that a deployment copies, or whose copy the home node keeps current. All paths must already
 * be free of symbolic links. Links inside a directory are preserved, as in a bind mount.
 */

import { createHash } from "node:crypto";
import { basename } from "node:path";
import { buffer } from "node:stream/consumers";
import type { ContentFile } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { MAX_CONTENT_BYTES } from "../core/limits.ts";
import { type FileStatus, readSmallFile } from "../../../runtime/trees/small_files.ts";
import { tarOf } from "../../../runtime/lib/tar_writer.ts";
import { type OpenedPath, openPath } from "../../../runtime/trees/resolved_paths.ts";

/** Block size of tar archives, in bytes. */
const BLOCK_BYTES = 512;
/** Name length, in bytes, from which a tar entry needs an extended header. */
const LONG_NAME_BYTES = 100;
/** Size up to which a file is read at once, in bytes. A stream costs much more than reading a small file. */
export const WHOLE_FILE_BYTES = 256 << 10;
/** Placeholder files that exist only to make Git keep an empty directory. */
const PLACEHOLDERS = [".gitkeep", ".keep", ".gitignore"];

/** Owner and permissions of a file in a container. */
export type FileAccess = Pick<ContentFile, "uid" | "gid" | "mode">;

/** A file, directory or symbolic link. */
export interface Entry {
  /** The entry's relative path in an archive. */
  name: string;
  path: string;
  stat: FileStatus;
  linkname?: string;
  /** The content of a small file, if it was requested and could be read at once. */
  data?: Uint8Array;
}

/**
 * Content that is small enough to be stored in a revision: a file's bytes, or the tar archive of a directory.
 */
export interface SmallContent {
  data: Uint8Array;
  access: FileAccess;
  isDirectory: boolean;
}

/**
 * Yields `path` as an entry called `name`, and then all entries below it in a fixed order. Skips special
 * files such as sockets. Yields nothing if the path is missing. With `hasData`, also reads the small files in
 * directories, which is faster than opening them again later.
 */
export function* entriesAt(path: string, name = ".", { hasData = false } = {}): Generator<Entry> {
  const stat = statAt(path);
  if (stat !== undefined) yield* walk({ name, path, stat }, { hasData });
}

/** Whether a path is small enough for {@linkcode smallContent}. Stops scanning once the limit is exceeded. */
export function isSmall(path: string): boolean {
  const top = statAt(path);
  if (top !== undefined && !top.isDirectory) return top.isFile && top.size <= MAX_CONTENT_BYTES;
  let blocks = 2;
  for (const { name, stat, linkname = "" } of entriesAt(path)) {
    const nameBytes = new TextEncoder().encode(name + linkname).length;
    const isExtended = nameBytes >= LONG_NAME_BYTES || nameBytes > (name + linkname).length;
    if (isExtended) blocks += 2 + Math.ceil(nameBytes / BLOCK_BYTES);
    blocks += 1 + (stat.isFile ? Math.ceil(stat.size / BLOCK_BYTES) : 0);
    if (blocks * BLOCK_BYTES > MAX_CONTENT_BYTES) return false;
  }
  return true;
}

/**
 * Reads a file, or archives a directory, for storing in a revision. Returns undefined if it is too large. A
 * missing path counts as an empty directory. The result does not depend on file timestamps.
 */
export async function smallContent(path: string): Promise<SmallContent | undefined> {
  if (!isSmall(path)) return undefined;
  if (statAt(path)?.isFile) {
    using file = openFile(path);
    return { data: file.read(MAX_CONTENT_BYTES), access: accessOf(file.stat), isDirectory: false };
  }
  const data = await buffer(archiveOf(entriesAt(path, ".", { hasData: true }).drop(1), { hasTimes: false }));
  return { data, access: { uid: 0, gid: 0, mode: 0o755 }, isDirectory: true };
}

/**
 * Whether a path contains data, that is, anything but empty directories and placeholders such as `.gitkeep`.
 */
export function hasFiles(path: string): boolean {
  return entriesAt(path).some(isData);
}

/**
 * Returns the hexadecimal SHA-256 of the file names and contents at a path. Returns an empty string if
 * {@linkcode hasFiles} is false.
 */
export async function digestOfFiles(path: string): Promise<string> {
  if (!hasFiles(path)) return "";
  const hash = createHash("sha256");
  for (const entry of entriesAt(path).filter(isData)) {
    hash.update(JSON.stringify([entry.name, entry.linkname ?? entry.stat.size]));
    if (!entry.stat.isFile) continue;
    for await (const chunk of chunksOf(entry.path)) hash.update(chunk);
  }
  return hash.digest("hex");
}

/** Yields a reproducible tar archive. With `hasTimes`, files keep their modification times. */
export function archiveOf(
  entries: IteratorObject<Entry>,
  { hasTimes }: { hasTimes: boolean },
): AsyncGenerator<Uint8Array> {
  return tarOf(entries.map(({ name, path, stat, linkname, data }) => {
    const { uid, gid, mode } = accessOf(stat);
    if (!stat.isFile) {
      return { name, linkname, uid, gid, mode, type: stat.isDirectory ? "directory" : "symlink" };
    }
    const mtime = hasTimes ? stat.mtime! : undefined;
    return { name, uid, gid, mode, size: stat.size, mtime, data: data ?? chunksOf(path) };
  }));
}

/**
 * Returns the owner and permissions that a local file gets in containers. A world-readable file is owned by
 * root, and only root can write it. Other files keep their owner and permissions.
 */
export function accessOf({ uid, gid, mode }: Pick<Deno.FileInfo, "uid" | "gid" | "mode">): FileAccess {
  const permissions = (mode ?? 0o644) & 0o777;
  if ((permissions & 0o004) !== 0) return { uid: 0, gid: 0, mode: 0o444 | (permissions & 0o311) };
  return { uid: uid ?? 0, gid: gid ?? 0, mode: permissions };
}

function* walk(entry: Entry, options: { hasData: boolean }): Generator<Entry> {
  const { isFile, isDirectory, isSymlink } = entry.stat;
  if (isFile || isDirectory || isSymlink) yield entry;
  if (!isDirectory) return;
  using directory = openPath({ realPath: entry.path });
  const namePrefix = entry.name === "." ? "" : `${entry.name}/`;
  const pathPrefix = entry.path.replace(/\/?$/, "/");
  for (const child of directory.entries()) {
    const name = namePrefix + child.name;
    const path = pathPrefix + child.name;
    const small = child.isFile && options.hasData && directory.descriptor !== undefined
      ? readSmallFile(directory.descriptor, { name: child.name, maxBytes: WHOLE_FILE_BYTES })
      : undefined;
    if (small !== undefined) yield { name, path, stat: small.stat, data: small.data };
    else yield* walk({ name, path, ...directory.examine(child.name) }, options);
  }
}

/** Returns the metadata of a path, or undefined if it does not exist. */
function statAt(realPath: string): Deno.FileInfo | undefined {
  try {
    using opened = openPath({ realPath });
    return opened.stat;
  } catch (error) {
    if (error instanceof Deno.errors.NotFound || error instanceof Deno.errors.NotADirectory) return undefined;
    throw error;
  }
}

function openFile(realPath: string): OpenedPath {
  const file = openPath({ realPath });
  if (file.stat.isFile) return file;
  file[Symbol.dispose]();
  throw new Error(`${realPath} is no longer a regular file; run the command again`);
}

async function* chunksOf(path: string): AsyncGenerator<Uint8Array> {
  using file = openFile(path);
  if (file.stat.size > WHOLE_FILE_BYTES) yield* file.stream();
  else yield file.read(2 * WHOLE_FILE_BYTES); // the file may be growing
}

function isData({ name, stat }: Entry): boolean {
  return !stat.isDirectory && !PLACEHOLDERS.includes(basename(name));
}
