import { CHUNK_BYTES } from "../../runtime/lib/chunks.ts";
import type { TarEntry } from "../../runtime/lib/tar_entries.ts";
import type { OpenedPath } from "../../runtime/trees/resolved_paths.ts";
import { fileProblem } from "../compose/local_files.ts";
import { printable } from "../output/mod.ts";
import { requireUtf8 } from "./file_names.ts";

export interface PackOptions {
  /** The entry of the directory to pack. By default, the directory itself. */
  entry?: string;
  /** Name that the entry gets in the archive. With ".", a directory's content is at the top level. */
  name: string;
  /** Whether files keep their owners; otherwise they belong to root. */
  keepsOwners: boolean;
  signal: AbortSignal;
}

/**
 * Yields a tar archive of a directory or one of its entries, without sockets. Opens each entry relative to its
 * directory, and follows no link. Throws an Error with the reason if a part could not be read.
 */
export async function* pack(
  directory: OpenedPath,
  { entry = ".", name, keepsOwners, signal }: PackOptions,
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  /** The first path of each file that has hard links. */
  const firstPaths = new Map<string, string>();
  let current = name;
  function* walk(parent: OpenedPath, entry: string, path: string): Generator<TarEntry> {
    signal.throwIfAborted();
    current = path;
    const { stat, linkname } = parent.examine(requireUtf8(entry));
    const owners = keepsOwners ? { uid: stat.uid!, gid: stat.gid! } : { uid: 0, gid: 0 };
    const header = {
      path,
      ...owners,
      mode: stat.mode!,
      modifiedAtMs: Number(stat.mtime),
      sizeBytes: 0,
      content: [],
    };
    if (stat.isSocket) return;
    if (stat.isFifo) return yield { ...header, type: "fifo" };
    if (stat.isSymlink) return yield { ...header, type: "symlink", linkname: requireUtf8(linkname!) };
    const first = stat.isFile && stat.nlink! > 1
      ? firstPaths.getOrInsert(`${stat.dev}:${stat.ino}`, path)
      : path;
    if (first !== path) return yield { ...header, type: "link", linkname: first };
    using opened = parent.open(entry);
    const { isFile, isDirectory, size } = opened.stat;
    if (isFile) return yield { ...header, type: "file", sizeBytes: size, content: contentOf(opened) };
    if (!isDirectory) throw new Error("it is a device");
    yield { ...header, type: "directory" };
    for (const child of opened.entries()) yield* walk(opened, child.name, `${path}/${child.name}`);
  }
  // Imported on demand, because the tar library would slow down each `up`.
  const { packEntries } = await import("../../runtime/lib/tar_entries.ts");
  try {
    yield* packEntries(walk(directory, entry, name));
  } catch (cause) {
    throw new Error(printable(`${current}: ${fileProblem(cause)}`, Infinity), { cause });
  }
}

/** Yields as many bytes as a file had when it was opened, so that a growing log can be copied. */
async function* contentOf(file: OpenedPath): AsyncGenerator<Uint8Array> {
  let bytes = file.stat.size;
  // A stream costs much more than reading a small file.
  for await (const chunk of bytes > CHUNK_BYTES ? file.stream() : [file.read(Infinity)]) {
    yield chunk.subarray(0, bytes);
    if ((bytes -= chunk.length) <= 0) return;
  }
}
