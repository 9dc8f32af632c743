import { Buffer } from "node:buffer";
import { UsageError } from "../exit.ts";
import { printable } from "../output/mod.ts";

/** Reads a UTF-8 text file on this machine. `shown` is its path in error messages. Throws {@linkcode UsageError}. */
export function readText(path: string, { shown, maxBytes }: { shown: string; maxBytes: number }): string {
  const fail = (reason: string, cause?: unknown) =>
    new UsageError(`Cannot read "${printable(shown)}": ${reason}`, { cause });
  let bytes: Uint8Array;
  try {
    bytes = readBytes(path, maxBytes);
  } catch (error) {
    throw fail(fileProblem(error), error);
  }
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch (error) {
    throw fail("it is not UTF-8 text", error);
  }
}

/** Reads a file or pipe. Throws an Error if it has more than `maxBytes`. */
export function readBytes(path: string, maxBytes: number): Uint8Array<ArrayBuffer> {
  using file = Deno.openSync(path);
  const chunks: Uint8Array<ArrayBuffer>[] = [];
  let size = 0;
  while (true) {
    const chunk = new Uint8Array(65_536);
    const count = file.readSync(chunk);
    if (count === null) break;
    size += count;
    if (size > maxBytes) throw new Error(`it has more than ${maxBytes} bytes`);
    chunks.push(chunk.subarray(0, count));
  }
  return Buffer.concat(chunks);
}

/** Returns the metadata of a file or folder; undefined if it does not exist. */
export function statOf(path: string): Deno.FileInfo | undefined {
  try {
    return Deno.statSync(path);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound || error instanceof Deno.errors.NotADirectory) return undefined;
    throw error;
  }
}

/** Reports whether a path is a symbolic link. */
export function isLink(path: string): boolean {
  try {
    return Deno.lstatSync(path).isSymlink;
  } catch {
    return false; // whoever opens the path reports the error
  }
}

/** Describes why a file could not be read, without the file's path. */
export function fileProblem(error: unknown): string {
  if (error instanceof Deno.errors.NotFound) return "there is no such file";
  if (error instanceof Deno.errors.PermissionDenied) return "permission denied";
  if (error instanceof Deno.errors.IsADirectory) return "it is a folder";
  return (error as Error).message.replace(/ \(os error \d+\).*$/, "");
}
