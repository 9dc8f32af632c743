import assert from "node:assert/strict";
import { Clients } from "../faults/mirrors/clients.ts";
import { postgresImage } from "../support/postgres.ts";
import type { LiveAgent } from "./live_agent.ts";
import { listOn, LiveCluster, step } from "./live_cluster.ts";
import { untilInSync, volumesOn } from "./mirrored_volumes.ts";
import { DATA, IMAGE } from "./postgres_table.ts";

const NAME = "shop_pg";
const COMPOSE = `
services:
  db:
    image: ${IMAGE}
    mem_limit: 256m
    ports: ["5432:5432"]
    volumes: ["pg:${DATA}"]
volumes:
  pg:
    x-hypercore: { copies: 2, size: 512m }
`;
/** Refusals after a mirror has left the set. On a busy machine that can happen at any moment. */
const DROPPED = /no copy in sync|no other copy is in sync|the mirror is not in sync|its mirrors have changed/;
/** Number of attempts of an action that needs the mirror to stay in sync. */
const ATTEMPTS = 4;

Deno.test("a database with two copies survives its machine without losing a write", async (t) => {
  await using cluster = await LiveCluster.start(3, {
    flags: ["--profile", "lan"],
    flagsOf: (i) => i === 0 ? ["--tag", "copies=no"] : [],
    isUrgent: true,
    spareHosts: 1,
  });
  const { lan, agents, agents: [voter, ...others] } = cluster;
  const image = await postgresImage();
  for (const agent of others) await agent.load(image, IMAGE);
  await Deno.writeTextFile(`${voter.dir}/compose.yaml`, COMPOSE);
  await voter.ok("deploy", "--yes", "-p", "shop", "-f", `${voter.dir}/compose.yaml`);
  const [{ id }] = await listOn(voter);
  await using clients = new Clients(lan.hosts.at(-1)!);
  await clients.start(others.map((agent) => agents.indexOf(agent)));

  const inSync = () => clients.nextCommit().then(() => untilInSync(cluster, { name: NAME, count: 2 }));
  /** Repeats an action while it returns false, because the mirror has just left the set. */
  const whileInSync = async (action: (holder: LiveAgent, mirror: LiveAgent) => Promise<boolean>) => {
    for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
      const [holder, mirror] = await inSync();
      if (await action(holder, mirror)) return;
    }
    assert.fail(`the mirror does not stay in sync\n${await cluster.logs()}`);
  };
  /** Waits until the mirror's node confirms commits. Returns false if its copy is behind, so that the volume must wait. */
  const takesOver = async (mirror: LiveAgent) => {
    let isBehind = false;
    await cluster.until("the mirror takes over", async () => {
      const { node, copies = [] } = (await volumesOn(mirror)).at(0) ?? {};
      isBehind = copies.some(({ node, state }) => node === mirror.name && state !== "in sync");
      return isBehind || node === mirror.name;
    });
    if (isBehind) return false;
    await clients.query(agents.indexOf(mirror), "select 1");
    await clients.nextCommit();
    return true;
  };

  await step(t, "a node that only votes gets no copy", async () => {
    assert.deepEqual((await inSync()).map(({ name }) => name).sort(), ["n2", "n3"]);
    const { err } = await voter.cli(["volume", "set", NAME, "--copies", "3"]);
    assert.match(err, /too few other nodes can store a copy \(n1: it has the tag copies=no\)/);
  });

  await step(t, "the mirror takes over from a dead holder", () =>
    whileInSync(async (holder, mirror) => {
      await holder.killMachine();
      const isTaken = await takesOver(mirror);
      const states = [`${holder.name} missing`, `${mirror.name} ${isTaken ? "in sync" : "catching up"}`];
      await cluster.until(`apps shows ${states}`, async () => {
        const { out } = await voter.cli(["apps"]);
        return states.every((state) => out.includes(state));
      });
      await holder.run();
      return isTaken;
    }));

  await step(
    t,
    "the mirror takes over from a holder that only clients reach",
    () =>
      whileInSync(async (holder, mirror) => {
        await lan.cut([agents.indexOf(holder)], [0, agents.indexOf(mirror)]);
        const isTaken = await takesOver(mirror);
        await cluster.heal();
        return isTaken;
      }),
  );

  await step(
    t,
    "the former holder catches up, and nothing is set aside",
    () =>
      whileInSync(async (_, mirror) => {
        const { out, err } = await voter.cli(["volume", "compare", NAME]);
        if (DROPPED.test(err)) return false;
        assert.equal(out + err, `the copy on ${mirror.name} is equal\n`);
        assert.deepEqual((await volumesOn(voter)).map(({ name }) => name), [NAME]);
        return true;
      }),
  );

  await step(t, "a move is a switch", () =>
    whileInSync(async (holder, mirror) => {
      await cluster.until("only the holder has the database", async () => {
        return (await listOn(voter)).map(({ node }) => node).join() === holder.name;
      });
      const { code, err } = await voter.cli(["move", id, "--min-uptime", "1s"]);
      if (DROPPED.test(err)) return false;
      assert.equal(code, 0, err);
      assert.equal((await inSync())[0].name, mirror.name);
      return true;
    }));

  await step(t, "writes go on without a dead mirror, and no commit is missing", async () => {
    const [holder, mirror] = await inSync();
    await mirror.killMachine();
    await clients.nextCommit();
    await clients.check(agents.indexOf(holder));
  });
});
