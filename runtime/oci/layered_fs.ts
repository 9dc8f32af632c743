import { cannot } from "../lib/errors.ts";
import type { ForeignFile } from "../trees/foreign_trees.ts";
import type { LayerFiles } from "./layer_files.ts";

/** Maximum number of path components to resolve, including the components of symbolic links' targets. */
export const MAX_COMPONENTS = 256;

/** Maximum size of a file that is read from a container's layers, in bytes. */
export const MAX_FILE_BYTES = 1 << 20;

/** Access to the files in the layers of images and containers. */
export type LayerAccess = Pick<LayerFiles, "find" | "isOpaque">;

/**
 * Reads a file of a container's root file system from its layers, topmost first. Returns the same content as overlayfs,
 * but mounts nothing. Prevents path traversal: symbolic links are resolved within the root, even while the container
 * modifies its files. FIFOs and devices are never opened. Returns undefined if there is no such regular file. Throws
 * `invalid` for a file larger than {@linkcode MAX_FILE_BYTES}, or a path with more than {@linkcode MAX_COMPONENTS}
 * components.
 */
export async function readLayeredFile(
  layers: readonly string[],
  path: string,
  files: LayerAccess,
): Promise<string | undefined> {
  const found = await walk(layers, path, files);
  if (found?.kind !== "file") return undefined;
  using file = found.file;
  return await readBounded(file, path);
}

/**
 * Finds a directory in a container's layers, with the same rules as {@linkcode readLayeredFile}. Returns the
 * directories of all layers that overlayfs would merge, topmost first; undefined if there is none.
 */
export async function findLayeredDirectory(
  layers: readonly string[],
  path: string,
  files: LayerAccess,
): Promise<string[] | undefined> {
  const found = await walk(layers, path, files);
  if (found?.kind === "directory") return found.dirs.map((dir) => `${dir.layer}/${dir.path}`);
  if (found?.kind === "file") found.file[Symbol.dispose]();
  return undefined;
}

/** Follows a path and its symbolic links within the layers. */
async function walk(
  layers: readonly string[],
  path: string,
  files: LayerAccess,
): Promise<Exclude<Entry, { kind: "symlink" }> | undefined> {
  const pending = split(path).reverse();
  /**
   * Merged directories along the path, from the root to the current one. Each entry lists the directories that overlayfs would
   * merge, topmost layer first.
   */
  const walked: (readonly Directory[])[] = [layers.map((layer) => ({ layer, path: "" }))];
  for (let components = 0; pending.length > 0; components++) {
    if (components === MAX_COMPONENTS) {
      throw cannot(`read "${path}" of the image`, "invalid", "too many symbolic links");
    }
    const name = pending.pop() as string;
    if (name === "..") {
      if (walked.length > 1) walked.pop();
      continue;
    }
    const entry = await lookUp(walked[walked.length - 1], name, files);
    switch (entry?.kind) {
      case undefined:
        return undefined;
      case "directory":
        walked.push(entry.dirs);
        break;
      case "symlink": {
        if (entry.target.startsWith("/")) walked.length = 1;
        pending.push(...split(entry.target).reverse());
        break;
      }
      case "file":
        if (pending.length === 0) return entry;
        entry.file[Symbol.dispose]();
        return undefined;
    }
  }
  return { kind: "directory", dirs: walked[walked.length - 1] };
}

/** A directory in one layer of a container's root file system. */
interface Directory {
  layer: string;
  /** Path of the directory relative to the layer; empty for the layer's root. */
  path: string;
}

type Entry =
  | { kind: "directory"; dirs: readonly Directory[] }
  | { kind: "symlink"; target: string }
  | { kind: "file"; file: ForeignFile };

/** Looks up `name` in a merged directory. `dirs` lists the directories of which it consists, topmost layer first. */
async function lookUp(
  dirs: readonly Directory[],
  name: string,
  files: LayerAccess,
): Promise<Entry | undefined> {
  const merged: Directory[] = [];
  for (const dir of dirs) {
    const path = dir.path === "" ? name : `${dir.path}/${name}`;
    using stack = new DisposableStack();
    const file = files.find(dir.layer, path);
    if (file === undefined) continue;
    stack.use(file);
    const info = await Deno.stat(file.path);
    if (!info.isDirectory) {
      if (merged.length > 0) break;
      if (info.isSymlink) return { kind: "symlink", target: file.readLink() };
      // Treats devices, FIFOs and sockets as missing files. This includes overlayfs' whiteouts, which are character devices 0:0.
      if (!info.isFile) return undefined;
      stack.move();
      return { kind: "file", file };
    }
    merged.push({ layer: dir.layer, path });
    if (files.isOpaque(file)) break;
  }
  return merged.length > 0 ? { kind: "directory", dirs: merged } : undefined;
}

function split(path: string): string[] {
  return path.split("/").filter((part) => part !== "" && part !== ".");
}

/** Reads a regular file up to its initial size. Ignores data that is appended during the read. */
async function readBounded(file: ForeignFile, path: string): Promise<string> {
  using opened = await Deno.open(file.path);
  const { size } = await opened.stat();
  if (size > MAX_FILE_BYTES) {
    throw cannot(`read "${path}" of the image`, "invalid", `${size} bytes, over ${MAX_FILE_BYTES}`);
  }
  const buffer = new Uint8Array(size);
  let length = 0;
  while (length < size) {
    const read = await opened.read(buffer.subarray(length));
    if (read === null) break;
    length += read;
  }
  return new TextDecoder().decode(buffer.subarray(0, length));
}
