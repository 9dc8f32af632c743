import assert from "node:assert/strict";
import { runCommand } from "../../../runtime/lib/command.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { Io } from "../../io.ts";
import { proxyForNode } from "./node_proxy.ts";

Deno.test("a new node gets the proxy of its login, of the command, or of this node", async () => {
  const chosen = async (there: Record<string, string>, command: Record<string, string>, settings: string) => {
    const run = async (script: string) =>
      (await runCommand({ program: "sh", args: ["-c", script], env: there, timeoutMs: Infinity })).stdout;
    const io = fake<Io>({ environment: () => command, readTextFile: () => settings });
    return (await proxyForNode({ run }, { io }))?.https?.host;
  };
  const node = "HTTPS_PROXY='http://node:3'\n";
  assert.equal(
    await chosen({ https_proxy: "localhost:1" }, { HTTPS_PROXY: "command:2" }, node),
    "localhost:1",
  );
  assert.equal(await chosen({}, { HTTPS_PROXY: "command:2" }, node), "command:2");
  assert.equal(await chosen({}, { HTTPS_PROXY: "127.0.0.1:2" }, node), "node:3");
  assert.equal(await chosen({}, {}, ""), undefined);
});
