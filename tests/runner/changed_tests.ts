/**
 * Selects the tests for `make test-changed`. `deno test --changed` knows no tiers, and loads all modules anew for each test file.
 *
 * @module
 */
import { execFileSync } from "node:child_process";
import { dirname, join } from "node:path";

/** A statement that loads nothing when a test runs. */
const TYPE_IMPORT = /^(import|export) type [^;=]* from "[^"]*";$/gm;
/** A relative path, as in an import or in the URL of a worker. */
const RELATIVE_PATH = /"(\.{1,2}\/[^"\n]+)"/g;

/** Returns the files that differ from a commit, including those that Git does not track yet. */
export function changedFiles(since: string): string[] {
  return [
    ["diff", "-z", "--name-only", "--no-renames", "--relative", "--end-of-options", since, "--"],
    ["ls-files", "-z", "--others", "--exclude-standard"],
  ].flatMap((args) =>
    execFileSync("git", args, { encoding: "utf8", stdio: "pipe" }).split("\0").slice(0, -1)
  );
}

/** Returns the changed files, and the sources that load one of them, directly or through other sources. `sources` has the text of each path. */
export function affectedFiles(changed: readonly string[], sources: ReadonlyMap<string, string>): Set<string> {
  const importers = new Map<string, string[]>();
  for (const [path, text] of sources) {
    for (const [, target] of text.replace(TYPE_IMPORT, "").matchAll(RELATIVE_PATH)) {
      importers.getOrInsert(join(dirname(path), target), []).push(path);
    }
  }
  // These two files choose the libraries of all sources.
  const affected = new Set(
    changed.flatMap((path) => /^deno\.(json|lock)$/.test(path) ? [...sources.keys()] : path),
  );
  for (const path of affected) for (const importer of importers.get(path) ?? []) affected.add(importer);
  return affected;
}
