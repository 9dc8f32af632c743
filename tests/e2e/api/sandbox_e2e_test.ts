import assert from "node:assert/strict";
import { serve } from "../../../runtime/network/testing.ts";
import { SandboxClient } from "../../support/sandbox_client.ts";
import { IMAGE, sharedAgent } from "../support/shared_agent.ts";

Deno.test("a sandbox does not reach its node, and junk on its helper's pipe fails only its own call", async () => {
  const agent = await sharedAgent();
  await agent.ok(
    "spawn",
    IMAGE,
    "--name",
    "box",
    "--pool",
    "1",
    "--runtime",
    "runc",
    "--mem",
    "32",
    "--disk",
    "16m",
  );
  await using _pool = { [Symbol.asyncDispose]: async () => void await agent.ok("stop", "box") };
  const client = SandboxClient.on(agent, agent.token);
  const [id, other] = await client.createGroup("box", 2);
  await client.write(other, "/tmp/own", "kept");

  await using _server = await serve(agent.host.netnsPath, 8090);
  const gateway = (await client.run(id, "ip route | awk '/default/ { print $3 }'")).stdout.trim();
  assert.notEqual(await agent.curl(`http://${gateway}:8090`), "");
  assert.equal((await client.run(id, `timeout 1 wget -qO- http://${gateway}:8090`)).stdout, "");

  assert.equal((await client.tryRun(id, "cat /bin/busybox >/proc/$PPID/fd/1")).status, 503);
  assert.equal(await client.read(other, "/tmp/own"), "kept");
  assert.deepEqual(await client.run(id, "ls /tmp; exit 3"), { stdout: "", stderr: "", exitCode: 3 });
  await Promise.all([client.delete(id), client.delete(other)]);
});
