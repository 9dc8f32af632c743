/**
 * Reads a file in `/proc` or `/sys/fs/cgroup`. Returns an empty string if the process or cgroup no longer
 * exists.
 */
export async function readIfThere(path: string): Promise<string> {
  try {
    return await Deno.readTextFile(path);
  } catch (error) {
    if (!hasEnded(error)) throw error;
    return "";
  }
}

/**
 * Reads a file of kernel counters below /proc or /sys/fs/cgroup. Returns "" if the process or cgroup no
 * longer exists. Unlike {@linkcode readIfThere}, it is synchronous, which is faster because the kernel has
 * the data in memory.
 */
export function readCounters(path: string): string {
  try {
    return Deno.readTextFileSync(path);
  } catch (error) {
    if (!hasEnded(error)) throw error;
    return "";
  }
}

/**
 * Returns whether a read in `/proc` or `/sys/fs/cgroup` failed because the process (ENOENT, ESRCH) or cgroup
 * (ENOENT, ENODEV) no longer exists. Also true for the process list of a threaded cgroup (EOPNOTSUPP), whose
 * processes are listed by the parent cgroup. Any other error, such as too many open files, says nothing about
 * the process.
 */
export function hasEnded(error: unknown): boolean {
  return error instanceof Deno.errors.NotFound ||
    (error instanceof Error && /os error (3|19|95)\b/.test(error.message));
}

/** Returns the value after `key` in a list of keys and values, such as `cpu.stat`; 0 if the key is missing. */
export function valueOf(text: string, key: string): number {
  return sumOf(text, new RegExp(`^${key} (\\d+)$`, "gm"));
}

/** Returns the sum of the numbers that the first group of a pattern matches. */
export function sumOf(text: string, pattern: RegExp): number {
  return [...text.matchAll(pattern)].reduce((sum, [, value]) => sum + Number(value), 0);
}
