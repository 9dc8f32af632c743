import { listedMembers } from "../../e2e/support/listed.ts";
import assert from "node:assert/strict";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { startRegistry } from "../../support/registry.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { findOn, LiveCluster } from "../../e2e/support/live_cluster.ts";

/** Policy of the spawned workload: never on n1, and outgoing connections only to TCP port 4443. */
const OWN_POLICY = {
  name: "own",
  mode: "enforce",
  rules: { not_nodes: ["n1"] },
  network: { egress: [{ protocol: "tcp", ports: [4443] }] },
};

/** A registry in n1's network that wants credentials. */
const REGISTRY = `${TestLan.address(0)}:5000`;
const AUTH = { user: "ann", password: "pass" };

Deno.test("rules 3 and 4: a failed node's workload is rescheduled exactly once", async () => {
  await using cluster = await LiveCluster.start(3, {
    flags: ["--respawn-on-node-failure", "--profile", "lan", "--insecure-registry", REGISTRY],
  });
  const [n1, n2, n3] = cluster.agents;
  await using registry = await startRegistry({ auth: AUTH });
  await registry.push(busyboxImage(), "private/web:1");
  await using _served = await registry.serveOn(n1.host, REGISTRY);
  const login = ["login", REGISTRY, "--username", AUTH.user, "--password-stdin"];
  assert.match((await n1.cli(login, { stdin: "guess" })).err, /the registry rejected the credentials/);
  assert.equal((await n1.cli(login, { stdin: AUTH.password })).out, `${REGISTRY}\n`);
  await n1.cli(["secret", "set", "key"], { stdin: "file-secret" });
  // Cordons n1 and n2 instead of using --node n3, because a workload bound to a node is not rescheduled.
  for (const name of ["n1", "n2"]) await n1.ok("node", "cordon", name);
  await cluster.until("n1 knows who is cordoned", async () => {
    return (await listedMembers(n1)).filter(({ cordoned }) => cordoned).length === 2;
  });
  const policy = `${n1.dir}/own.json`;
  await Deno.writeTextFile(policy, JSON.stringify(OWN_POLICY));
  const flags = ["--ports", "8080:8080", "--env", "SECRET=s3cret", "--secret", "key", "--policy", policy];
  const id = await n1.spawn("--image", `${REGISTRY}/private/web:1`, ...flags);
  for (const name of ["n1", "n2"]) await n1.ok("node", "uncordon", name);
  await cluster.until("n1 knows it", async () => (await findOn(n1, id))?.node === "n3");
  const before = (await findOn(n1, id))!;
  // Secrets are not gossiped. All nodes receive the complete request in a sealed record.
  for (const agent of [n1, n2]) {
    await cluster.until(`${agent.name} has stored its request`, async () => {
      return /^hypercore_request_records 1$/m.test(
        await agent.metrics(),
      );
    });
  }

  // The registry chooses another image for the tag, which the workload does not get.
  const other = busyboxImage({ text: "other" });
  await registry.push(other, "private/web:1");
  assert.ok((await n1.ok("image", "pull", `${REGISTRY}/private/web:1`)).includes(other.manifest.digest));

  await cluster.lan.cut([2], [0, 1]);
  await cluster.until("it runs elsewhere", async () => {
    const now = await findOn(n1, id);
    return now !== undefined && now.node !== "n3" && now.status === "running";
  });
  const after = (await findOn(n1, id))!;
  assert.equal(after.url, before.url);
  assert(after.generation > before.generation);
  // The policy of the spawn still applies after the reschedule: excluded nodes and network rules.
  assert.equal(after.node, "n2");
  const owner = n2;
  const rules = async (agent: LiveAgent) => (await agent.host.run("nft", "list", "ruleset")).stdout;
  assert.match(await rules(n2), /tcp dport 4443/);
  // It has never seen the image, and the node that had it is away.
  const values = await owner.ok("exec", id, "/bin/sh", "-c", "echo $SECRET; cat /run/secrets/key");
  assert.equal(values, "s3cret\nfile-secret");
  for (const agent of [n1, n2]) {
    await cluster.until(`${agent.name} serves it`, async () => /Hello/.test(await agent.page(id)));
  }
  // The isolated node keeps its instance, because it cannot know of the rescheduled one. Once it knows that it has no majority, its instance
  // loses against that one.
  const isAlone = async () => /paused: 1 of 3 members can be reached/.test(await n3.ok("node", "info"));
  await cluster.until("n3 knows that it is alone", isAlone);
  assert.match(await n3.page(id), /Hello/);

  await cluster.heal();
  await cluster.until("one instance is left, and everybody says so", async () => {
    const views = await Promise.all(cluster.agents.map((agent) => findOn(agent, id)));
    return views.every((view) => view?.node === owner.name && view.status === "running") &&
      (await n3.inventory()).containers.length === 0;
  });
  for (const agent of cluster.agents) {
    await cluster.until(`${agent.name} serves it`, async () => /Hello/.test(await agent.page(id)));
  }
  await n3.ok("stop", id);
  await cluster.until("it is gone everywhere", async () => {
    const views = await Promise.all(cluster.agents.map((agent) => findOn(agent, id)));
    return views.every((view) => view === undefined);
  });

  // An isolated node that sees all others fail reschedules nothing, and their workloads keep running.
  for (const agent of cluster.agents) await agent.load(busyboxImage(), "test/web:1");
  await n1.ok("node", "cordon", "n3");
  const rows = "for i in 1 2 3; do echo $i >> /rows; done";
  const ids: string[] = [];
  for (const _ of [n1, n2]) ids.push(await n1.spawn("--image", "test/web:1", "--ports", "8080:8080"));
  for (const each of ids) await n1.ok("exec", each, "/bin/sh", "-c", rows);
  await n1.ok("node", "uncordon", "n3");
  const shims = () => [n1, n2].map((agent) => ids.map((each) => agent.shimPids(each)));
  const originals = shims();
  assert.equal(originals.flat(2).length, ids.length);
  const cutMs = Date.now();
  await cluster.lan.cut([2], [0, 1]);
  await cluster.until("n3 has seen both others fail, and 15 s have passed", async () => {
    return await isAlone() && Date.now() - cutMs >= 15_000;
  });
  assert.equal((await n3.inventory()).containers.length, 0, await cluster.logs());
  await cluster.heal();
  await cluster.until("all list them as running", async () => {
    const views = await Promise.all(
      cluster.agents.map((agent) => Promise.all(ids.map((each) => findOn(agent, each)))),
    );
    return views.flat().every((view) => view?.status === "running" && view.generation === 1);
  });
  assert.deepEqual(shims(), originals);
  for (const each of ids) assert.equal(await n3.ok("exec", each, "/bin/cat", "/rows"), "1\n2\n3\n");
});
