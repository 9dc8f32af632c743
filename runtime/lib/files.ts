import { dirname } from "node:path";
import { syncDirectory, syncFile } from "./sync_path.ts";

/** Options of {@linkcode writeAtomically}. */
export interface AtomicWriteOptions {
  /** Mode of the file; 0600 by default. */
  mode?: number;
  /** Whether to throw `Deno.errors.AlreadyExists` instead of replacing an existing file. */
  createNew?: boolean;
  /** Whether to skip the syncs. Only for a file whose readers cope with it being missing, old or empty after a power failure. */
  isVolatile?: boolean;
  /**
   * Path of the temporary file, which must be in the same directory. By default, the path is unique, so that concurrent writers do
   * not conflict.
   */
  draft?: string;
}

/**
 * Writes a file atomically, by renaming a temporary file. Readers see either the old or the complete new content, even after a crash
 * or a power failure. Resolves once the file and its name are on the disk.
 */
export async function writeAtomically(
  path: string,
  content: string | Uint8Array,
  options: AtomicWriteOptions = {},
): Promise<void> {
  const { mode = 0o600, createNew = false, isVolatile = false } = options;
  const draft = options.draft ?? `${path}.${crypto.randomUUID()}`;
  const bytes = typeof content === "string" ? new TextEncoder().encode(content) : content;
  try {
    await Deno.writeFile(draft, bytes, { mode });
    if (!isVolatile) await syncFile(draft);
    if (createNew) await Deno.link(draft, path);
    else await Deno.rename(draft, path);
  } catch (error) {
    await remove(draft);
    throw error;
  }
  if (createNew) await remove(draft);
  if (!isVolatile) await syncDirectory(dirname(path));
}

async function remove(draft: string): Promise<void> {
  await Deno.remove(draft).catch(() => {}); // the file may not exist
}
