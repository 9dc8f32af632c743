import assert from "node:assert/strict";
import { postgresImage } from "../../support/postgres.ts";
import { updateDatabase } from "./deployed_postgres.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { killAndWait } from "../../e2e/support/processes.ts";
import { DATA, IMAGE, SPAWN, Table } from "../../e2e/support/postgres_table.ts";
import { until } from "../../support/until.ts";

Deno.test("PostgreSQL keeps its committed rows after every kind of crash", async (t) => {
  await using agent = await LiveAgent.start();
  await agent.load(await postgresImage(), IMAGE);
  await agent.cli(["secret", "set", "key"], { stdin: "s3cret" });
  const { code, out, err } = await agent.cli([
    ...SPAWN,
    "--secret",
    "key,uid=1,mode=0400",
    "--secret",
    "key=KEY",
  ]);
  assert.equal(code, 0, err);
  const { id } = JSON.parse(out);
  const table = new Table(agent, id);
  await table.create();
  assert.equal(
    await agent.ok("exec", "-u", "postgres", id, "sh", "-c", "echo $HOME"),
    "/var/lib/postgresql\n",
  );
  const pid = async () => JSON.parse(await agent.ok("inspect", id, "--json")).pid;
  const faults: Record<string, () => Promise<unknown>> = {
    "its process is killed": async () => await killAndWait(await pid()),
    "it is restarted": () => agent.ok("restart", "db"),
    "the agent is killed": async () => {
      await agent.end("SIGKILL");
      await agent.run();
    },
    "containerd is killed": async () => {
      await killAndWait(agent.containerdPid);
      await until("containerd is back", () => agent.isReady());
    },
    "agent, containerd and process are killed": async () => {
      const running = await pid();
      await agent.end("SIGKILL");
      await killAndWait(agent.containerdPid);
      await killAndWait(running);
      await agent.run();
    },
    "the machine loses its power": async () => {
      await agent.killMachine();
      await agent.loseState();
      await agent.run();
    },
  };
  for (const [name, fault] of Object.entries(faults)) {
    await t.step(name, async () => {
      await table.insert();
      await fault();
      await table.isComplete();
      const secrets = "cat /run/secrets/key; stat -c %u%a /run/secrets/key; echo $KEY";
      assert.equal(await agent.ok("exec", id, "sh", "-c", secrets), "s3cret1400\ns3cret\n");
    });
  }
  await t.step("it is stopped, and another workload gets its volume", async () => {
    await table.insert();
    await agent.ok("stop", id);
    const [{ name, workload, target }] = JSON.parse(await agent.ok("volume", "list", "--json"));
    assert.deepEqual([workload, target], ["db", DATA]);
    const { stdout: archive } = await agent.spawnCli(["volume", "export", name]).output();
    const cut = await agent.cli(["volume", "import", "copy"], { stdin: archive.subarray(0, 1 << 20) });
    assert.match(cut.err, /Cannot import volume "copy": Unexpected EOF in archive$/m);
    await agent.cli(["volume", "import", "copy"], { stdin: archive });
    const again = await agent.cli(["volume", "import", "copy"], { stdin: archive });
    assert.match(again.err, /it exists already, on "n1"/);
    table.id = JSON.parse(await agent.ok(...SPAWN, "--volume", `copy:${DATA}`)).id;
    await table.isComplete();
    assert.match((await agent.cli(["volume", "export", "copy"])).err, /workload .* is using it/);
    await agent.ok("stop", "--volumes", table.id);
    table.id = JSON.parse(await agent.ok(...SPAWN, "--volume", `${name}:${DATA}`)).id;
    await table.isComplete();
    await agent.ok("stop", "--volumes", table.id);
    await agent.ok("volume", "remove", "copy", name);
    assert.equal(await agent.ok("volume", "list", "--json"), "[]\n");
  });
  await t.step("an update of an application keeps the data of its services", async () => {
    await updateDatabase(agent);
    assert.equal(await agent.ok("volume", "list", "--json"), "[]\n");
  });
});
