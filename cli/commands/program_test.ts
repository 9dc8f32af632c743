import assert from "node:assert/strict";
import { runCli } from "../testing/run_cli.ts";
import { FREQUENT_COMMANDS } from "./workloads/mod.ts";

Deno.test("a frequent command is the same alone and in the whole tree", async () => {
  for (const name of FREQUENT_COMMANDS.keys()) {
    assert.deepEqual(await runCli([name, "--help"]), await runCli(["-p", "shop", name, "--help"]));
  }
});
