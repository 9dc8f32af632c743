import { existsSync } from "node:fs";

/** Returns the path of a program in the first of the directories that has it. */
export function findProgram(name: string, dirs: readonly string[]): string | undefined {
  return dirs.map((dir) => `${dir}/${name}`).find((path) => isFile(path, { isExecutable: true }));
}

/**
 * Reports whether a path is a regular file and, with `isExecutable`, executable. Synchronous, because a search for a program makes
 * dozens of calls, and asynchronous calls take many times the CPU time, especially for missing files.
 */
export function isFile(path: string, options: { isExecutable?: boolean } = {}): boolean {
  if (!existsSync(path)) return false;
  const info = Deno.statSync(path);
  return info.isFile && (!options.isExecutable || ((info.mode ?? 0) & 0o111) !== 0);
}
