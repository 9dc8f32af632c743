import assert from "node:assert/strict";
import { AUDIT_FILE } from "../../../agent/api/audit/audit_log.ts";
import { TestLan } from "../../support/lan.ts";
import { LiveAgent } from "../support/live_agent.ts";
import { joinAddress, memberOf } from "../support/live_cluster.ts";
import { clientWith, IMAGE, type Steps } from "./trust_cluster.ts";

export const steps: Steps = async (test, trust) => {
  const { agents, agents: [n1, n2], cluster, neighbor } = trust;
  const flags = ["--cluster-bind-addr", `${TestLan.address(3)}:7946`, "--join", await joinAddress(n1)];
  await using n4 = await LiveAgent.prepare({ host: trust.stranger, name: "members-n4", flags });
  await n4.run();
  await cluster.isWhole([...agents, n4]);
  const client = clientWith((await n4.ok("token", "create", "members-ci", "--role", "read")).trim());
  const isAccepted = async () => (await client.cli(n2, "node", "info")).code === 0;
  const reachesNeighbor = async () => /^Hello/.test(await n4.page(neighbor));

  await test.step("a member can do everything, and the audit log of another node names it", async () => {
    await cluster.until("it reaches a workload of another node", reachesNeighbor);
    await cluster.until("its token is accepted", isAccepted);
    await n4.ok("stop", await n4.spawn("--image", IMAGE, "--node", "n2"), "--grace", "0");
    const { id } = (await memberOf(n2, n4.name))!;
    await cluster.until(
      "the audit log names it",
      async () => (await Deno.readTextFile(`${n2.dataDir}/${AUDIT_FILE}`)).includes(`"via":"${id}"`),
    );
  });

  await test.step("a revoked node reaches no member, and its token waits for a confirmation", async () => {
    const gateway =
      /inet ([\d.]+)/.exec((await n2.host.run("ip", "address", "show", "hc-tunnel")).stdout)![1];
    const hasTunnel = () =>
      n4.host.run("busybox", "ping", "-c1", "-W1", gateway).then(() => true, () => false);
    await cluster.until("its tunnel works", hasTunnel);
    const printed = await n1.ok("node", "revoke", n4.name);
    await cluster.until("its tunnel leads nowhere", async () => !await hasTunnel());
    assert.match(
      printed,
      /quarantined until you run "hypercore node confirm members-n4":\n {2}api-token\/members-ci: role read/,
    );
    // Its proxy would wait for a new route.
    assert.doesNotMatch(
      await n4.curl("-m", "3", "-H", `Host: ${neighbor}.example.com`, "http://127.0.0.1:8080/"),
      /^Hello/,
    );
    assert.notEqual((await n4.cli(["exec", neighbor, "true"])).code, 0);
    assert.match(
      (await client.cli(n2, "node", "info")).err,
      /quarantined, because a revoked node created it/,
    );
    for (const agent of agents) assert.match(await agent.page(neighbor), /^Hello/);
    assert.match(await n2.ok("node", "review"), /^members-n4 +api-token\/members-ci +quarantined/m);
    await n1.ok("node", "confirm", n4.name);
    await cluster.until("its token is accepted again", isAccepted);
    await n1.ok("token", "remove", "members-ci");
    await cluster.isWhole();
  });
};
