import assert from "node:assert/strict";
import { postgresImage } from "../../support/postgres.ts";
import { findOn, LiveCluster } from "../../e2e/support/live_cluster.ts";
import { DATA, IMAGE, SPAWN, Table } from "../../e2e/support/postgres_table.ts";

Deno.test("a database continues with its backup when its node is lost, which keeps its newer data", async () => {
  await using cluster = await LiveCluster.start(3, {
    flags: ["--profile", "lan", "--respawn-on-node-failure"],
    // The lease is a real one, which starved agents lose.
    isUrgent: true,
  });
  const [n1, n2, n3] = cluster.agents;
  const image = await postgresImage();
  await n1.load(image, IMAGE);
  const backup = ["--volume", `pg:${DATA}`, "--backup", "every=1h,stores=2,restore-after=1s"];
  const { id } = JSON.parse(await n1.ok(...SPAWN, ...backup));
  const table = new Table(n1, id);
  await table.create();
  await table.insert();
  const [server] = n1.workloadPids(id);
  await n1.end("SIGTERM");
  await n1.run();
  await cluster.isWhole();
  assert(
    n1.workloadPids(id).includes(server),
    `a restart of the agent ends no workload\n${await cluster.logs()}`,
  );
  // A start makes sure that the lease is short again.
  await n1.ok("restart", id);
  await table.isComplete();
  const { nodes } = JSON.parse(await n3.ok("volume", "backup", "pg", "--json"));
  assert.deepEqual(nodes.toSorted(), ["n2", "n3"]);
  await n1.ok("exec", id, "psql", "-qc", "create table newer ()");
  const backupAt = async () => (await findOn(n2, id) as { backupAt?: string } | undefined)?.backupAt;
  await cluster.until("n2 knows the backup", async () => await backupAt() !== undefined);
  // Only n1 has loaded the image, and no registry has it.
  for (const agent of [n2, n3]) {
    await cluster.until(`${agent.name} has the image`, async () => {
      return (await agent.ok("image", "list", "--json")).includes(image.manifest.digest);
    });
  }

  await cluster.until("check expects the failover", async () => {
    const [{ outcome, maxLossSeconds }] = JSON.parse((await n2.cli(["check", id, "--json"])).out).findings;
    return outcome === "returns" && maxLossSeconds === 3600;
  });

  await cluster.lan.cut([0], [1, 2]);
  // Only the fence can end the database now.
  n1.signal("SIGSTOP");
  using stalled = new DisposableStack();
  stalled.defer(() => n1.signal("SIGCONT"));
  await cluster.until("the fence has ended it", async () => {
    const found = await findOn(n2, id);
    const hasEnded = n1.workloadPids(id).length === 0;
    assert(hasEnded || found?.node === "n1", "two databases run");
    return hasEnded;
  });
  // A list of volumes fails while it still asks n1.
  await cluster.isWhole([n2, n3]);
  // A step of its own, because the new holder then waits for the lease.
  await cluster.until("another node has restored its volume", async () => {
    const [volume] = JSON.parse(await n2.ok("volume", "list", "--json"));
    return volume?.restoredAt !== undefined;
  });
  let node: string | undefined;
  await cluster.until("it runs on another node", async () => {
    const found = await findOn(n2, id);
    node = found?.node;
    return node !== "n1" && found?.status === "running";
  });
  stalled.dispose();
  const successor = node === "n2" ? n2 : n3;
  table.agent = successor;
  await table.isComplete();
  assert.match((await successor.cli(["exec", id, "psql", "-qc", "select from newer"])).err, /does not exist/);
  assert.match(
    JSON.parse(await n2.ok("inspect", id, "--json")).notice,
    /^volume "pg" is restored as of 20/,
  );

  await cluster.heal();
  const volumes = async () => {
    const all: { name: string; node: string }[] = JSON.parse(await n2.ok("volume", "list", "--json"));
    return all.map(({ name, node }) => `${name} ${node}`).sort();
  };
  await cluster.until("n1 has renamed its volume", async () => {
    const [restored, renamed] = await volumes();
    return restored === `pg ${node}` && /^pg-[0-9]{8}-[0-9]{6} n1$/.test(renamed);
  });
  const kept = (await volumes())[1].split(" ")[0];
  await n1.ok("stop", id);
  table.id = JSON.parse(await n1.ok(...SPAWN, "--volume", `${kept}:${DATA}`, "--backup", "every=1h")).id;
  table.agent = n1;
  await table.isComplete();
  await n1.ok("exec", table.id, "psql", "-qc", "select from newer");

  // Without restore-after, the database waits for an operator.
  await n1.ok("volume", "backup", kept);
  await cluster.until("check expects that, and finds all ports open", async () => {
    const { out } = await n2.cli(["check"]);
    return /^warning +workload .* if n1 dies, .* stays down .*node lost/m.test(out) &&
      !/^\w+ +port /m.test(out);
  });
  assert.match((await n2.cli(["node", "lost", "n1", "--yes"])).err, /"n1" lost: it is alive/);
  await cluster.lan.cut([0], [1, 2]);
  await cluster.isWhole([n2, n3]);
  await cluster.until(
    "n1 has failed",
    async () => (await n2.cli(["node", "lost", "n1", "--dry-run"])).code === 0,
  );
  assert.equal((await n2.cli(["check"])).code, 2);
  assert.match(await n2.ok("node", "lost", "n1", "--yes"), /is restored as of 20.*^started \S+ on n[23]$/ms);
  table.agent = n2;
  await table.isComplete();
  await cluster.lan.heal();
  await cluster.until("n1 has ended its database", () => n1.workloadPids(table.id).length === 0);
});
