/**
 * Keeps spare copies of the small files without which no backup in a repository can be restored. A spare
 * begins with the SHA-256 of its content. It is written before the main file, so an intact spare is always
 * correct.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import { dirname } from "node:path";
import { ignoreMissing, makeDirectory, writeAtomically } from "../../../../runtime/lib/files.ts";
import { isIoError } from "./stored_files.ts";

const HASH_BYTES = 32;

export async function writeSpare(spare: string, content: Uint8Array): Promise<void> {
  await write(spare, Buffer.concat([hashOf(content), content]));
}

/**
 * Reads the spare copy of a file of a backup repository. Returns its content, or undefined if it is missing
 * or damaged.
 */
export async function readSpare(spare: string): Promise<Buffer | undefined> {
  const bytes = await read(spare);
  const content = bytes?.subarray(HASH_BYTES);
  return content && hashOf(content).equals(bytes!.subarray(0, HASH_BYTES)) ? content : undefined;
}

/** Restores a file from its spare copy, or the spare from the file, if one of them is missing or damaged. */
export async function reconcile(original: string, spare: string): Promise<void> {
  const right = await readSpare(spare);
  const found = await read(original);
  if (right !== undefined && !found?.equals(right)) await write(original, right);
  if (right === undefined && found !== undefined) await writeSpare(spare, found);
}

async function read(path: string): Promise<Buffer | undefined> {
  const bytes = await Deno.readFile(path).catch((error) =>
    isIoError(error) ? undefined : ignoreMissing(error)
  );
  return bytes && Buffer.from(bytes);
}

async function write(path: string, bytes: Uint8Array): Promise<void> {
  await makeDirectory(dirname(path), { mode: 0o700 });
  await writeAtomically(path, bytes);
}

function hashOf(content: Uint8Array): Buffer {
  return createHash("sha256").update(content).digest();
}
