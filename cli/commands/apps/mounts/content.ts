/** Reads the files of a path that a deployment copies. All paths are real ones. Symbolic links in a folder stay links, as they do in a bind mount. */

import { createHash } from "node:crypto";
import { basename, join } from "node:path";
import { buffer } from "node:stream/consumers";
import { pipeline } from "node:stream/promises";
import { accessOf, type FileAccess } from "../../../compose/contents.ts";
import { MAX_CONTENT_BYTES } from "../../../compose/limits.ts";
import { type OpenedPath, openPath } from "../../../compose/project_path.ts";

/** Block size of tar archives, bytes. */
const BLOCK_BYTES = 512;
/** Length of a name from which an entry needs an extended header, bytes. */
const LONG_NAME_BYTES = 100;
/** Files that only make Git keep an empty folder. */
const PLACEHOLDERS = [".gitkeep", ".keep", ".gitignore"];

/** A file, folder or symbolic link. */
export interface Entry {
  /** Its relative path in an archive. */
  name: string;
  path: string;
  stat: Deno.FileInfo;
  linkname?: string;
}

/** The copy of a path in a revision: a file's bytes, or the tar archive of a folder. */
export interface SmallContent {
  data: Uint8Array;
  access: FileAccess;
  isDirectory: boolean;
}

/** Yields a path under `name`, and then all below it in a fixed order, without sockets and the like. Yields nothing if it is missing. */
export function* entriesAt(path: string, name = "."): Generator<Entry> {
  const stat = statAt(path);
  if (stat !== undefined) yield* walk({ name, path, stat });
}

/** Reports whether a path has a {@linkcode smallContent}. Stops reading at that limit. */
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

/** Returns undefined if a path is too large. A missing one is an empty folder. The result does not depend on the files' times. */
export async function smallContent(path: string): Promise<SmallContent | undefined> {
  if (!isSmall(path)) return undefined;
  if (statAt(path)?.isFile) {
    using file = openFile(path);
    return { data: file.read(MAX_CONTENT_BYTES), access: accessOf(file.stat), isDirectory: false };
  }
  const data = await buffer(archiveOf(entriesAt(path).drop(1), { hasTimes: false }));
  return { data, access: { uid: 0, gid: 0, mode: 0o755 }, isDirectory: true };
}

/** Reports whether a path has more than a clone has of a folder that Git ignores. */
export function hasFiles(path: string): boolean {
  return entriesAt(path).some(isData);
}

/** Returns the SHA-256 of the names and contents at a path, in hexadecimal; empty unless it {@linkcode hasFiles}. */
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

/** Yields a reproducible tar archive. With `hasTimes`, files keep their times of modification. */
export function archiveOf(
  entries: IteratorObject<Entry>,
  { hasTimes }: { hasTimes: boolean },
): AsyncGenerator<Uint8Array> {
  return tarOf(entries.map(({ name, path, stat, linkname }) => {
    const header = { name, linkname, ...accessOf(stat) };
    if (!stat.isFile) return { ...header, type: stat.isDirectory ? "directory" : "symlink" };
    return {
      ...header,
      size: stat.size,
      mtime: hasTimes ? stat.mtime! : undefined,
      data: chunksOf(path),
    };
  }));
}

/** An entry of a tar archive. A regular file has `size` and `data`. */
interface TarEntry extends Partial<FileAccess> {
  name: string;
  type?: "directory" | "symlink";
  linkname?: string;
  mtime?: Date;
  size?: number;
  data?: Iterable<Uint8Array> | AsyncIterable<Uint8Array>;
}

/** Yields a tar archive, and reads the entries only as fast as that is consumed. */
export async function* tarOf(entries: Iterable<TarEntry>): AsyncGenerator<Uint8Array> {
  // @ts-types="@types/tar-stream"
  const { pack } = await import("tar-stream"); // imported on demand, because few applications send folders
  const archive = pack();
  const write = async () => {
    for (const { data, mtime = new Date(0), ...header } of entries) {
      const sink = archive.entry({ ...header, mtime });
      if (data !== undefined) await pipeline(data, sink);
    }
    archive.finalize();
  };
  const writing = write().catch((error) => archive.destroy(error));
  try {
    yield* archive as unknown as AsyncIterable<Uint8Array>;
  } finally {
    archive.destroy();
    await writing;
  }
}

function* walk(entry: Entry): Generator<Entry> {
  const { isFile, isDirectory, isSymlink } = entry.stat;
  if (isFile || isDirectory || isSymlink) yield entry;
  if (!isDirectory) return;
  using directory = openPath({ realPath: entry.path });
  for (const { name, ...rest } of directory.entries()) {
    yield* walk({ ...rest, name: join(entry.name, name), path: join(entry.path, name) });
  }
}

/** Returns undefined if nothing is at a path. */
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
  yield* file.stream();
}

function isData({ name, stat }: Entry): boolean {
  return !stat.isDirectory && !PLACEHOLDERS.includes(basename(name));
}
