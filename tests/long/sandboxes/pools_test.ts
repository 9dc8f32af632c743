import assert from "node:assert/strict";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { workloadOf } from "../../support/sandbox_client.ts";
import { until } from "../../support/until.ts";
import { vmFlags } from "../../support/guest_kernel.ts";
import { POOL, SETTLE_MS, tenantOf, untilReady } from "./setup.ts";

for (const runtime of ["runc", "vm"]) {
  Deno.test(`with ${runtime}, a killed agent keeps its sandboxes, and replaces its ready members`, async () => {
    await using agent = await LiveAgent.prepare({ flags: runtime === "vm" ? await vmFlags() : [] });
    await agent.run();
    const [client] = await tenantOf([agent]);
    const pool = ["spawn", "busybox:1", "--name", POOL, "--pool", "1", "--runtime", runtime, "--mem", "64"];
    await agent.ok(...pool, "--disk", "64m");
    const id = await client.create(POOL, { ttl_seconds: 3_600 });
    await client.write(id, "/tmp/own", "kept");
    await untilReady(agent, 1);
    const [unused] = agent.shimIds().filter((each) => each !== workloadOf(id));
    assert.match((await agent.cli(["exec", unused, "true"])).err, /unused member/);
    assert.equal(await agent.ok("exec", workloadOf(id), "cat", "/tmp/own"), "kept");

    await agent.end("SIGKILL");
    await agent.run();
    assert.equal(await client.read(id, "/tmp/own"), "kept");
    await untilReady(agent, 1);
    await until("the unused member is gone", () => !agent.shimIds().includes(unused), SETTLE_MS);

    await client.delete(id);
    await until("the sandbox is gone", () => !agent.shimIds().includes(workloadOf(id)), SETTLE_MS);
    await agent.ok(...pool, "--disk", "64m", "--", "/bin/sh", "-c", "exit 3");
    const isReported = async () => /cannot fill .*exit code 3/.test((await agent.cli(["check"])).out);
    await until("check reports the pool", isReported, SETTLE_MS);
    await agent.ok("stop", POOL);
    await until("all members are gone", () => agent.shimIds().length === 0, SETTLE_MS);
  });
}
