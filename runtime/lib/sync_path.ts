import { dirname, resolve } from "node:path";

/** Syncs the content of a file to the disk, so that it survives a power failure. Its name needs {@linkcode syncDirectory}. */
export async function syncFile(path: string): Promise<void> {
  using file = await Deno.open(path);
  await file.sync();
}

/** Syncs the names in a directory to the disk, so that creations, renames and removals in it survive a power failure. */
export async function syncDirectory(path: string): Promise<void> {
  try {
    await syncFile(path);
  } catch (error) {
    // EINVAL and ENOTSUP: some file systems cannot sync directories, and do not need it.
    if (!/os error (22|95)\b/.test(String(error))) throw error;
  }
}

/** Creates a directory and its missing parents, so that they survive a power failure. Does nothing if it exists. */
export async function makeDirectory(path: string, { mode }: { mode?: number } = {}): Promise<void> {
  const missing: string[] = [];
  for (let dir = resolve(path); await isMissing(dir); dir = dirname(dir)) missing.push(dir);
  await Deno.mkdir(path, { recursive: true, mode });
  for (const dir of missing) await syncDirectory(dirname(dir));
}

function isMissing(path: string): Promise<boolean> {
  return Deno.lstat(path).then(() => false, (error) => error instanceof Deno.errors.NotFound);
}
