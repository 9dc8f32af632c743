/**
 * A minimal replacement for ext4 in a {@linkcode MemoryImage}. Block 0 starts with the length of a JSON list
 * of paths and contents, followed by that list. The format supports only directories, regular files and
 * symbolic links, without owners or times.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import {
  lstatSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { blocksOf } from "../resync/block_ranges.ts";
import { BLOCK_BYTES } from "../contract.ts";
import type { MemoryImage } from "./memory_image.ts";

const LENGTH_BYTES = 4;

/**
 * A relative path, and the file's content in base64 or the target of a link. The content is null for a
 * directory.
 */
type Entry = [path: string, content: string | null, isLink?: true];

/** Packs a directory's files into the blocks of a simulated disk image, and returns these blocks. */
export function packDirectory(dir: string): { blocks: number[]; data: Uint8Array } {
  const entries = readdirSync(dir, { recursive: true, encoding: "utf8" }).sort().map((path): Entry => {
    const file = `${dir}/${path}`;
    const stat = lstatSync(file);
    if (stat.isSymbolicLink()) return [path, readlinkSync(file), true];
    return [path, stat.isDirectory() ? null : readFileSync(file, "base64")];
  });
  const list = Buffer.from(JSON.stringify(entries));
  const blocks = blocksFor(list.length);
  const data = Buffer.alloc(blocks.length * BLOCK_BYTES);
  list.copy(data, data.writeUInt32LE(list.length));
  return { blocks, data };
}

/** Replaces a directory, which need not exist, with one that has the files of an image. */
export async function unpackImage(image: MemoryImage, dir: string): Promise<void> {
  const length = (await image.read([0])).readUInt32LE();
  const list = (await image.read(blocksFor(length))).toString("utf8", LENGTH_BYTES, LENGTH_BYTES + length);
  rmSync(dir, { recursive: true, force: true });
  mkdirSync(dir);
  for (const [path, content, isLink] of JSON.parse(list || "[]") as Entry[]) {
    if (content === null) mkdirSync(`${dir}/${path}`);
    else if (isLink) symlinkSync(content, `${dir}/${path}`);
    else writeFileSync(`${dir}/${path}`, content, "base64");
  }
}

function blocksFor(listBytes: number): number[] {
  return blocksOf({ first: 0, count: Math.ceil((LENGTH_BYTES + listBytes) / BLOCK_BYTES) });
}
