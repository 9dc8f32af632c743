/**
 * Which test file runs with which command. A `*_test.ts` is a unit test, unless its name or folder says otherwise:
 *
 * - `*_system_test.ts` tests one module with what a unit test must not need: root, other programs, the proxy's
 *   workers, the real clock or many syncs of the disk.
 * - `*_e2e_test.ts` is also a system test, and runs real agents, containers or parts of the kernel.
 * - `*_story_test.ts` is the one test with real agents in `make test`.
 *
 * @module
 */

/** `make test` runs `unit` and then `story`, `make test-system` runs `system`, and `make test-long` runs `long`. */
export type Tier = "unit" | "story" | "system" | "long";

/** The folders that Git ignores, and its own. */
const NOT_SOURCES = /^(\.git|\.tools|node_modules|build|coverage)$/;

/** Returns the tier of a file, by its path from the repository's root; undefined if no command runs it. */
export function tierOf(file: string): Tier | undefined {
  if (file.startsWith("tests/machine/")) return "long";
  if (!file.endsWith("_test.ts")) return undefined;
  if (file.startsWith("tests/long/")) return "long";
  if (file.endsWith("_story_test.ts")) return "story";
  return /_(system|e2e)_test\.ts$|^tests\/(cluster|interop)\//.test(file) ? "system" : "unit";
}

/** Returns the paths of the project's files below the current directory that end with `suffix`. Needs no Git, which a download lacks. */
export function sourceFiles(suffix = ".ts"): string[] {
  const below = (prefix: string): string[] =>
    Array.from(Deno.readDirSync(`./${prefix}`)).flatMap(({ name, isDirectory }) => {
      const path = prefix + name;
      if (isDirectory) return NOT_SOURCES.test(path) ? [] : below(`${path}/`);
      return name.endsWith(suffix) ? [path] : [];
    });
  return below("").sort();
}
