import assert from "node:assert/strict";
import { runCli } from "../testing/run_cli.ts";
import { EVERYDAY_COMMANDS } from "./workloads/everyday.ts";
import { FREQUENT_COMMANDS } from "../mod.ts";

Deno.test("a frequent command is the same alone and in the whole tree", async () => {
  for (const name of FREQUENT_COMMANDS.keys()) {
    assert.deepEqual(await runCli([name, "--help"]), await runCli(["-p", "shop", name, "--help"]));
  }
});

Deno.test("the launcher and the bundle start the small program for all of its commands", () => {
  const namesIn = (file: string, pattern: RegExp) =>
    pattern.exec(Deno.readTextFileSync(new URL(file, import.meta.url)))?.[1].match(/\w+/g);
  const names = [...EVERYDAY_COMMANDS.keys()];
  assert.deepEqual(namesIn("../bundle_main.ts", /^const EVERYDAY = (.*)/m), names);
  assert.deepEqual(namesIn("../../tools/launcher.sh", / in (.*)\) flags=\S+--no-lazy/), names);
});
