import assert from "node:assert/strict";
import { postgresImage } from "../../support/postgres.ts";
import { findOn, LiveCluster } from "../../e2e/support/live_cluster.ts";
import { DATA, IMAGE, SPAWN, Table } from "../../e2e/support/postgres_table.ts";

Deno.test("only node lost restores a database, and the lost node then ends its own", async () => {
  await using cluster = await LiveCluster.start(3, {
    flags: ["--profile", "lan", "--respawn-on-node-failure"],
  });
  const [n1, n2, n3] = cluster.agents;
  const image = await postgresImage();
  await n1.load(image, IMAGE);
  const backup = ["--volume", `pg:${DATA}`, "--backup", "every=1h,stores=2"];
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

  await cluster.until("check expects it to wait, and finds all ports open", async () => {
    const { out } = await n2.cli(["check"]);
    return /^Forecast \(warning\): Workload .* if n1 dies, .* would stay down .*\n.*--copies 2.*node lost/m
      .test(out) &&
      !/cannot be reached from|does not respond|cannot open host port/.test(out);
  });
  const [{ outcome, maxLossSeconds }] = JSON.parse((await n2.cli(["check", id, "--json"])).out).findings;
  assert.deepEqual([outcome, maxLossSeconds], ["waits", 3600]);
  assert.match((await n2.cli(["node", "lost", "n1", "--yes"])).err, /"n1" lost: it is alive/);

  await cluster.lan.cut([0], [1, 2]);
  await cluster.isWhole([n2, n3]);
  await cluster.until(
    "n1 has failed",
    async () => (await n2.cli(["node", "lost", "n1", "--dry-run"])).code === 0,
  );
  assert.equal((await n2.cli(["check"])).code, 2);
  assert.equal((await findOn(n2, id))?.node, "n1");
  assert(n1.workloadPids(id).includes(server), "the database needs no majority");

  assert.match(await n2.ok("node", "lost", "n1", "--yes"), /is restored as of 20.*^started \S+ on n[23]$/ms);
  table.agent = n2;
  await table.isComplete();
  assert.match((await n2.cli(["exec", id, "psql", "-qc", "select from newer"])).err, /does not exist/);
  assert.match(JSON.parse(await n2.ok("inspect", id, "--json")).notice, /^volume "pg" is restored as of 20/);

  await cluster.lan.heal();
  await cluster.until("n1 has ended its database", () => n1.workloadPids(id).length === 0);
});
