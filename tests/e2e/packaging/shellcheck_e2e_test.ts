import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { dirname } from "node:path";
import { pathToFileURL } from "node:url";
import { sourceFiles } from "../../runner/tiers.ts";

/** A constant whose value is a script. A comment before the value names its shell. */
const EMBEDDED = /^(?:export )?const (\w+) =\s+\/\* (sh|bash) \*\//gm;

/** Returns the errors and warnings of ShellCheck; nothing if it has none. */
function shellcheck(args: readonly string[], input = ""): string {
  // SC3013 is about `test -ef`, which POSIX has had since 2024.
  const flags = ["--severity=warning", "--exclude=SC3013", "--external-sources", "--source-path=SCRIPTDIR"];
  const { error, stdout, stderr } = spawnSync("shellcheck", [...flags, ...args], { input, encoding: "utf8" });
  assert.ifError(error);
  return stdout + stderr;
}

/** Returns a constant that a module need not export, by importing a copy of the module. */
async function constantOf(file: string, name: string): Promise<string> {
  const source = Deno.readTextFileSync(file)
    .replace(/(?<= from ")\.[^"]+/g, (path) => new URL(path, pathToFileURL(file)).href);
  const copy = encodeURIComponent(`${source}\nexport default ${name};`);
  return (await import(`data:application/typescript,${copy}`)).default;
}

Deno.test("ShellCheck finds no fault in the tools, the examples and the scripts of microVMs", () => {
  const files = sourceFiles(".sh").filter((file) =>
    !/^(findings|tests)\//.test(file) || dirname(file) === "tests/long"
  );
  assert.equal(shellcheck([...files, ".ci/run"]), "");
});

Deno.test("ShellCheck finds no fault in the scripts within TypeScript", async (t) => {
  const scripts = sourceFiles().flatMap((file) =>
    Array.from(Deno.readTextFileSync(file).matchAll(EMBEDDED), ([, name, shell]) => ({ file, name, shell }))
  );
  assert.ok(scripts.some(({ file }) => file === "runtime/mirror/space_guard.ts"));
  assert.match(shellcheck(["--shell=sh", "-"], 'kill "$misspelled"'), /SC2154/);
  for (const { file, name, shell } of scripts) {
    await t.step(`${name} in ${file}`, async () => {
      assert.equal(shellcheck([`--shell=${shell}`, "-"], await constantOf(file, name)), "");
    });
  }
});
