/** The part of `node:fs` that the agent and `MemoryBlockStore` use, on the running process's disk. @module */
import { Buffer } from "node:buffer";
import { disk } from "./files.ts";

export * from "node:fs";

export function existsSync(path: string): boolean {
  return disk().find(path) !== undefined;
}

export function statSync(path: string): { isDirectory(): boolean } {
  const { entries } = disk().get(path);
  return { isDirectory: () => entries !== undefined };
}

export function readdirSync(path: string, { recursive = false } = {}): string[] {
  return [...disk().list(path)].flatMap(([name, { entries }]) => {
    const below = recursive && entries ? readdirSync(`${path}/${name}`, { recursive }) : [];
    return [name, ...below.map((each) => `${name}/${each}`)];
  });
}

export function readFileSync(path: string, encoding: BufferEncoding): string {
  return Buffer.from(disk().get(path).data).toString(encoding);
}

/** Needs no free space, because only the files inside of mounted volumes are written with it. */
export function writeFileSync(path: string, text: string, encoding?: BufferEncoding): void {
  disk().open(path, { create: true }).data = Buffer.from(text, encoding);
}

export function mkdirSync(path: string, options?: Deno.MkdirOptions): void {
  disk().mkdir(path, options);
}

export function rmSync(path: string, options?: { recursive?: boolean; force?: boolean }): void {
  disk().remove(path, options);
}
