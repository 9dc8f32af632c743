import assert from "node:assert/strict";
import { stopProxies } from "../../../agent/proxy/process/child.ts";
import { busyboxImage } from "../../support/images.ts";
import { postgresImage } from "../../support/postgres.ts";
import { writeRevisionsApp } from "../../support/revisions.ts";
import { shopImage } from "../../support/shop.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { listOn, LiveCluster } from "../../e2e/support/live_cluster.ts";
import type { RevisionEvent, Traffic } from "./revision_client.ts";
import { RevisionLoad } from "./revision_load.ts";

const GOOD = "test/web:1", BROKEN = "test/web:broken", DATABASE = "test/postgres:15";

/** Number of updates. */
const UPDATES = Number(Deno.env.get("HYPERCORE_UPDATES") ?? 20);
/** Every fifth update, and at least one, has an image that does not start. */
const isBroken = (update: number) => update % 5 === Math.min(UPDATES - 1, 5) % 5;
/** Two of 20 updates, and at least one, lose a node. */
const losesNode = (update: number) => UPDATES > 1 && update % 10 === Math.min(UPDATES, 7);

Deno.test("updates under load fail no request, mix no revisions and lose no row, also when a node dies", async () => {
  await using cluster = await LiveCluster.start(3, { flags: ["--profile", "lan"] });
  const [n1] = cluster.agents;
  await n1.load(await postgresImage(), DATABASE);
  await n1.load(await shopImage(), GOOD);
  await n1.load(busyboxImage(), BROKEN);
  const cwd = `${n1.dir}/shop`;
  await writeRevisionsApp(cwd);
  const deploy = async (agent: LiveAgent, revision: number, image = GOOD) => {
    const variables = { REVISION: `r${revision}`, IMAGE: image, DATABASE };
    const lines = Object.entries(variables).map(([name, value]) => `${name}=${value}\n`);
    await Deno.writeTextFile(`${cwd}/.env`, lines.join(""));
    return await agent.cli(["deploy", "-f", `${cwd}/compose.yaml`]);
  };

  const first = await deploy(n1, 0);
  assert.equal(first.code, 0, `${first.err}\n${await cluster.logs()}`);
  // The node that dies has neither clients nor the database.
  const home = (await listOn(n1)).find(({ name }) => name.startsWith("shop-db"))?.node;
  const victim = cluster.agents.findLast(({ name }) => name !== home)!;
  const others = cluster.agents.filter((agent) => agent !== victim);
  await using clients = new AsyncDisposableStack();
  const loads = others.map((agent) => clients.use(new RevisionLoad(agent)));
  for (const load of loads) await load.reach("r0");

  const deaths: { fromMs: number; toMs: number }[] = [];
  let served = 0;
  for (let update = 1; update <= UPDATES; update++) {
    const startMs = performance.now();
    const deployed = deploy(others[update % 2], update, isBroken(update) ? BROKEN : GOOD);
    if (losesNode(update)) {
      await cluster.until("the update has begun", async () => (await listOn(others[0])).length > 3);
      // Its connections close while its processes end, which takes longer than a request.
      const fromMs = Date.now();
      await Promise.all([victim.end("SIGKILL"), stopProxies(victim.stateDir, 0)]);
      deaths.push({ fromMs, toMs: Date.now() });
      await victim.killMachine();
    }
    const { code, err } = await deployed;
    assert.equal(code === 0, !isBroken(update), `update ${update}: ${err}\n${await cluster.logs()}`);
    if (code === 0) served = update;
    for (const load of loads) await load.reach(`r${served}`);
    console.log(
      `update ${update}: ${((performance.now() - startMs) / 1000).toFixed(1)} s, r${served} serves`,
    );
    if (losesNode(update)) {
      await victim.loseState();
      await victim.run();
      await cluster.isWhole();
    }
  }

  await clients.disposeAsync();
  const rows = new Set<string>(JSON.parse(await others[0].curl("http://127.0.0.1:8080/rows")));
  const expected = [
    "r0",
    ...Array.from({ length: UPDATES }, (_, i) => i + 1).filter((each) => !isBroken(each)).map((each) =>
      `r${each}`
    ),
  ];
  const isInFlight = ({ sentAtMs, tookMs = 0 }: RevisionEvent) =>
    deaths.some(({ fromMs, toMs }) => sentAtMs <= toMs && fromMs <= sentAtMs + tookMs);
  const failures = loads.flatMap(({ events }) => events.filter(({ failure }) => failure !== undefined));
  const count = (traffic: Traffic) => loads.reduce((sum, load) => sum + load.count(traffic), 0);
  console.log(
    `${UPDATES} updates, ${deaths.length} killed nodes: ${count("GET")} GET, ${count("POST")} POST, ` +
      `${count("WebSocket")} messages; ${failures.length} failed, ${
        failures.filter(isInFlight).length
      } of them in flight; ${rows.size} rows`,
  );
  assert.deepEqual(failures.filter((failure) => !isInFlight(failure)), []);
  for (const load of loads) {
    for (const traffic of ["GET", "POST", "WebSocket"] as const) {
      assert.deepEqual(load.revisions(traffic), expected, `${traffic} through ${load.agent.name}`);
    }
    assert.deepEqual(load.stored().filter((id) => !rows.has(id)), [], "lost rows");
  }
});
