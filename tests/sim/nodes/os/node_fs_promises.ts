/** The part of `node:fs/promises` that the agent and `MemoryBlockStore` use, on the running process's disk. @module */
import { DISK_BYTES } from "./disk.ts";
import { delayed, disk } from "./files.ts";
import { readdirSync, rmSync } from "./node_fs.ts";

export * from "node:fs/promises";

const BLOCK_BYTES = 4_096;

export const readdir = delayed(readdirSync);

export const rm = delayed(rmSync, { isChange: true });

export const writeFile = (path: string, text: string) => Deno.writeTextFile(path, text);

export const statfs = delayed(() => {
  const free = Math.floor(disk().freeBytes / BLOCK_BYTES);
  return {
    bsize: BLOCK_BYTES,
    blocks: DISK_BYTES / BLOCK_BYTES,
    bfree: free,
    bavail: free,
    files: 0,
    ffree: 0,
  };
});
