import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { type AddressInfo, connect, createServer } from "node:net";
import { buffer } from "node:stream/consumers";
import { type CliWorld, runCli } from "../../cli/testing/run_cli.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { isolate, startNodes } from "./nodes.ts";

const compose = (version: number) => `
x-all: &all {mem_limit: 64m, restart: always, healthcheck: {test: [CMD, "true"]}}
services:
  web: {<<: *all, image: "web:${version}", depends_on: {db: {condition: service_healthy}}}
  db: {<<: *all, image: "db:${version}", container_name: shop_db}
  tool: {<<: *all, image: "tool:1", profiles: [tools]}
`;

Deno.test("commands in a project's folder reach its services on all nodes", async (t) => {
  const key = new Uint8Array(32).fill(1);
  await using cluster = await startNodes(["n1", "n2", "n3"], () => ({ isEnrolled: true, cluster: { key } }));
  const { nodes } = cluster;
  for (const { engine } of nodes) Object.assign(engine, { onExec: withoutShell(), network: "127.0.0" });
  const cwd = `${nodes[0].dataDir}/shop`;
  await Deno.mkdir(cwd);
  const write = (text: string) => Deno.writeTextFile(`${cwd}/compose.yaml`, text);
  const env = {
    HYPERCORE_API: `127.0.0.1:${nodes[0].running.apiAddress.port}`,
    HYPERCORE_DATA_DIR: nodes[0].dataDir,
  };
  const cli = (line: string, world: CliWorld = {}) => runCli(line.split(" "), { cwd, env, ...world });
  const ok = async (line: string, world?: CliWorld) => {
    const { code, out, err } = await cli(line, world);
    assert.equal(code, 0, `${line}: ${err}`);
    return out + err;
  };
  const running = async () => {
    const all = (await Promise.all(nodes.map(({ engine }) => engine.list()))).flat();
    return all.filter(({ status }) => status === "running").map(({ image }) => image).sort().join(" ");
  };
  const settled = (images: string) => until(`${images} run`, async () => await running() === images);
  // All calls are forwarded.
  await ok("node cordon n1");

  await t.step("up of a service takes its dependencies, and leaves the others alone", async () => {
    await write(compose(1));
    await ok("up -d --build web");
    await write(compose(2));
    await ok("up --no-deps web tool");
    await settled("db:1 tool:1 web:2");
    await ok("deploy");
    await until("the old replicas are gone", async () => JSON.parse(await ok("ps -a --json")).length === 2);
  });
  await t.step("stop and start keep the replicas, and follow depends_on", async () => {
    const ids = await ok("ps -q");
    assert.match(await ok("stop -t 1s"), /web.*stopped.*db.*stopped/s);
    assert.equal(await running(), "");
    assert.match(await ok("apps shop"), /^shop: stopped$/m);
    assert.match((await cli("move db")).err, /it is stopped/);
    assert.match(await ok("start web"), /db.*started.*web.*started/s);
    await ok("kill shop_db");
    assert.match(await ok("apps shop"), /^shop: partly stopped$/m);
    await ok("up");
    assert.deepEqual([await running(), await ok("ps -q")], ["db:2 web:2", ids]);
    assert.equal(await ok("-p shop ps -q db", { cwd: "/" }), await ok("ps -q shop/db"));
  });
  await t.step("restart keeps the containers, and their successors keep the host names", async () => {
    const hostnames = async () => {
      const listed: { id: string; node: string }[] = JSON.parse(await ok("ps --json"));
      const specs = listed.map(({ id, node }) => nodes.find(({ name }) => name === node)!.engine.spec(id));
      return new Set((await Promise.all(specs)).map(({ hostname }) => hostname));
    };
    const [ids, names] = [await ok("ps -q"), await hostnames()];
    assert.equal(names.size, 2);
    await ok("stop web");
    assert.match(await ok("restart -t 1s web db"), /db.1: restarted.*web.1: restarting.*web.1: restarted/s);
    assert.deepEqual([await running(), await ok("ps -q")], ["db:2 web:2", ids]);
    assert.match(await ok("up --force-recreate web"), /^(?=.*web +recreate)(?=.*db +keep)/s);
    assert.deepEqual(await hostnames(), names);
    await ok("down");
    await ok("up");
    await ok("move db");
    assert.deepEqual(await hostnames(), names);
  });
  await t.step("ps and rm tell stopped services from running ones, as in Compose", async () => {
    assert.equal(await ok("--progress quiet stop web"), "");
    assert.equal(await ok("ps -q web"), "");
    assert.equal(await ok("ps --services --status exited web db"), "web\n");
    const { Service, State, Health } = JSON.parse(await ok("ps --format json db"));
    assert.deepEqual([Service, State, Health], ["db", "running", "healthy"]);
    assert.match((await cli("rm")).err, /no terminal to ask; --force/);
    assert.match(await ok("rm -f"), /db is not stopped, so it was not removed/);
    assert.equal(await ok("ps -a --services web db"), "db\n");
    assert(
      !(await ok(`--project-directory ${cwd} --ansi never up`, { cwd: "/", terminal: true })).includes(
        "\x1b",
      ),
    );
  });
  await t.step("a service's name means the service, although a workload has that name", async () => {
    const id = (await ok("spawn other:1 --name db -m 64m")).trim();
    const listed = await ok("ps -q db");
    assert.deepEqual([listed, listed.includes(id)], [await ok("ps -q shop/db"), false]);
    assert.deepEqual([(await ok("ps")).includes(id), (await ok("ps -A")).includes(id)], [false, true]);
    await ok(`rm -f ${id}`);
    assert.match((await cli("run wbe")).err, /no service "wbe"; write wbe:latest for the image/);
  });
  await t.step("a stranger's Compose file cannot direct down at an application", async () => {
    await Deno.mkdir(`${cwd}/other`);
    await Deno.writeTextFile(`${cwd}/other/compose.yaml`, `name: shop${compose(1)}`);
    assert.match((await cli("down -v", { cwd: `${cwd}/other` })).err, /you have not deployed from here/);
  });
  await t.step("port-forward carries both directions to their ends, and is audited", async () => {
    const { id, node } = JSON.parse(await ok("ps db --json"))[0];
    const { address } = await nodes.find(({ name }) => name === node)!.engine.get(id);
    await using echo = createServer({ allowHalfOpen: true }, (socket) => socket.pipe(socket)).listen(
      0,
      address,
    );
    await once(echo, "listening");
    const { port } = echo.address() as AddressInfo;
    const printed = Promise.withResolvers<string>();
    let interrupt = () => {};
    const ended = cli(`port-forward db :${port}`, {
      onOut: printed.resolve,
      onListen: (_, raise) => interrupt = raise,
    });
    try {
      const line = await Promise.race([printed.promise, ended.then(({ err }) => err)]);
      const sent = randomBytes(1 << 20);
      const socket = connect(Number(/^127\.0\.0\.1:(\d+)/.exec(line)![1]), "127.0.0.1");
      await once(socket, "connect");
      socket.end(sent);
      assert(sent.equals(await buffer(socket)));
    } finally {
      interrupt();
    }
    assert.equal((await ended).err, "");
    await until("it is audited", async () => new RegExp(`ForwardPort .* ${port}`).test(await ok("audit")));
  });
  await t.step("a stopped service of a lost node starts elsewhere on request", async () => {
    await ok("stop");
    const { id, node } = JSON.parse(await ok("ps db --json"))[0];
    const lost = nodes.find(({ name }) => name === node)!;
    isolate(lost, nodes.filter((each) => each !== lost));
    await until(
      "it is unreachable",
      () => nodes[0].running.cluster.core.unreachable([lost.identity.nodeId]).length > 0,
    );
    assert.match(await ok("apps shop"), /^shop: stopped$/m);
    assert.match((await cli("restart db")).err, /shop\/db.1: its node "n." is unreachable/);
    await ok("start db");
    assert.equal(await running(), "db:2");
    assert.doesNotMatch(await ok("apps shop"), new RegExp(id));
  });
});
