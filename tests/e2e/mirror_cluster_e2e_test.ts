import assert from "node:assert/strict";
import { postgresImage } from "../support/postgres.ts";
import { listOn, LiveCluster, step } from "./live_cluster.ts";
import { untilInSync, volumesOn } from "./mirrored_volumes.ts";
import { DATA, IMAGE, Table } from "./postgres_table.ts";

const COMPOSE = `
services:
  db:
    image: ${IMAGE}
    mem_limit: 256m
    volumes: ["pg:${DATA}"]
volumes:
  pg:
    x-hypercore: { copies: 2, size: 512m }
`;

Deno.test("a database with two copies survives its machine without losing a write", async (t) => {
  await using cluster = await LiveCluster.start(3, {
    flags: ["--profile", "lan"],
    flagsOf: (i) => i === 0 ? ["--tag", "copies=no"] : [],
    isUrgent: true,
  });
  const [voter, ...others] = cluster.agents;
  const image = await postgresImage();
  for (const agent of others) await agent.load(image, IMAGE);
  await Deno.writeTextFile(`${voter.dir}/compose.yaml`, COMPOSE);
  await voter.ok("deploy", "--yes", "-p", "shop", "-f", `${voter.dir}/compose.yaml`);
  const name = "shop_pg";
  const [first, second] = await untilInSync(cluster, { name, count: 2 });
  const [{ id }] = await listOn(voter);
  const table = new Table(voter, id);
  await table.create();

  await step(t, "a node that only votes gets no copy", async () => {
    assert.deepEqual([first.name, second.name].sort(), ["n2", "n3"]);
    const { err } = await voter.cli(["volume", "set", name, "--copies", "3"]);
    assert.match(err, /too few other nodes take a copy \(n1: it has the tag copies=no\)/);
  });

  await step(t, "the mirror takes over from a dead holder", async () => {
    await table.insert();
    await first.killMachine();
    await cluster.until("it runs on the mirror's node", () => second.workloadPids(id).length > 0);
    await table.isComplete();
    await table.insert();
    assert.match(await voter.ok("apps"), RegExp(`${name}: ${first.name} missing, ${second.name} in sync`));
  });

  await step(t, "the former holder catches up, and nothing is set aside", async () => {
    await first.run();
    await untilInSync(cluster, { name, count: 2 });
    assert.equal(await voter.ok("volume", "compare", name), `the copy on ${first.name} is equal\n`);
    assert.deepEqual((await volumesOn(voter)).map((each) => each.name), [name]);
  });

  await step(t, "a move is a switch", async () => {
    await voter.ok("move", id, "--min-uptime", "1s");
    assert.equal((await untilInSync(cluster, { name, count: 2 }))[0].name, first.name);
    await table.isComplete();
  });

  await step(t, "writes go on without a dead mirror", async () => {
    await second.killMachine();
    await table.insert();
  });
});
