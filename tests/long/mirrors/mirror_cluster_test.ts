import assert from "node:assert/strict";
import { listOn, step } from "../../e2e/support/live_cluster.ts";
import { NAME, startMirroredDatabase } from "../../e2e/support/mirrored_database.ts";
import { volumesOn } from "../../e2e/support/mirrored_volumes.ts";

/** Refusals after a mirror has left the set. On a busy machine that can happen at any moment. */
const DROPPED = /no copy in sync|no other copy is in sync|the mirror is not in sync|its mirrors have changed/;

Deno.test("a mirrored database loses no write through deaths, a partition and a move", async (t) => {
  await using database = await startMirroredDatabase();
  const { cluster, clients, inSync, whileInSync, takesOver } = database;
  const { lan, agents, agents: [voter] } = cluster;
  const [{ id }] = await listOn(voter);

  await step(t, "a node that only votes gets no copy", async () => {
    assert.deepEqual((await inSync()).map(({ name }) => name).sort(), ["n2", "n3"]);
    const { err } = await voter.cli(["volume", "set", NAME, "--copies", "3"]);
    assert.match(err, /too few other nodes can store a copy \(n1: it has the tag copies=no\)/);
  });

  await step(t, "the mirror takes over from a dead holder", () =>
    whileInSync(async (primary, mirror) => {
      await primary.killMachine();
      const isTaken = await takesOver(mirror);
      const states = [`${primary.name} missing`, `${mirror.name} ${isTaken ? "in sync" : "catching up"}`];
      await cluster.until(`apps shows ${states}`, async () => {
        const { out } = await voter.cli(["apps"]);
        return states.every((state) => out.includes(state));
      });
      await primary.run();
      return isTaken;
    }));

  await step(
    t,
    "the mirror takes over from a holder that only clients reach",
    () =>
      whileInSync(async (primary, mirror) => {
        await lan.cut([agents.indexOf(primary)], [0, agents.indexOf(mirror)]);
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
    whileInSync(async (primary, mirror) => {
      await cluster.until("only the holder has the database", async () => {
        return (await listOn(voter)).map(({ node }) => node).join() === primary.name;
      });
      const { code, err } = await voter.cli(["move", id, "--min-uptime", "1s"]);
      if (DROPPED.test(err)) return false;
      assert.equal(code, 0, err);
      assert.equal((await inSync())[0].name, mirror.name);
      return true;
    }));

  await step(t, "writes go on without a dead mirror, and no commit is missing", async () => {
    const [primary, mirror] = await inSync();
    await mirror.killMachine();
    await clients.nextCommit();
    await clients.check(agents.indexOf(primary));
  });
});
