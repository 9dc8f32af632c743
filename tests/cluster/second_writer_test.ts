import assert from "node:assert/strict";
import { type CliWorld, runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes } from "./nodes.ts";

function server(image: string, volume: string, keys = {}): object {
  return { image, healthcheck: { test: ["CMD", "true"] }, volumes: [volume], ...keys };
}

function typing(answer: string): CliWorld {
  return { terminal: true, stdin: new Blob([`${answer}\n`]).stream() };
}

Deno.test("data gets a second writer only with consent, and a database never", async (t) => {
  await using cluster = await startNodes(["n1"]);
  const [node] = cluster.nodes;
  const { engine, dataDir } = node;
  engine.onExec = withoutShell();
  const cwd = `${dataDir}/shop`;
  await Deno.mkdir(cwd);
  const env = { HYPERCORE_API: `127.0.0.1:${node.running.apiAddress.port}`, HYPERCORE_DATA_DIR: dataDir };
  const volumes = { uploads: {}, tables: {}, store: {} };
  const write = (changes = {}) => {
    const services = {
      web: server("web:1", "uploads:/uploads"),
      files: server("files:1", "uploads:/uploads"),
      reader: server("reader:1", "tables:/var/lib/postgresql/data:ro"),
      db: server("db:1", "tables:/var/lib/postgresql/data"),
      store: server("store:1", "store:/srv"),
      ...changes,
    };
    return Deno.writeTextFile(`${cwd}/compose.yaml`, JSON.stringify({ services, volumes }));
  };
  const cli = async (line: string, expected = 0, world: CliWorld = {}) => {
    const { code, out, err } = await runCli(line.split(" "), { cwd, env, ...world });
    assert.equal(code, expected, `${line}: ${err}`);
    return err + out;
  };
  const count = async (image: string) => (await engine.list()).filter((each) => each.image === image).length;
  await write();
  await cli("up");

  await t.step("without consent, scale, up --scale and the API change nothing", async () => {
    for (const line of ["scale web=2", "up --scale web=2", "up --no-recreate --scale web=2"]) {
      assert.match(
        await cli(line, 2),
        /2 replicas of "web" would write to the same data in "\/uploads".*--yes/,
      );
    }
    assert.match(await cli("scale web=2", 1, typing("n")), /the services were not changed/);
    const events = clientOf(node, AppService).scale({ application: "shop", replicas: { web: 2 } });
    await assert.rejects(Array.fromAsync(events), /allowsSharedWrites\). Otherwise, keep 1 replica/);
    assert.match(await cli("up --scale web=2 --dry-run"), /warning: this change needs consent.*2 replicas/);
    assert.equal(await count("web:1"), 1);
  });
  await t.step("an answer or --yes consents for good, and readers need no consent", async () => {
    await cli("scale web=2 reader=2", 0, typing("y"));
    await cli("scale web=1");
    await cli("scale web=3");
    await until("the first additional replica has stopped", async () => await count("web:1") === 3);
    assert.deepEqual([await count("web:1"), await count("reader:1")], [3, 2]);
    await cli("up --scale files=2 --yes files");
    assert.equal(await count("files:1"), 2);
  });
  await t.step("the replicas that a file declares need no consent", async () => {
    await write({ pool: server("pool:1", "uploads:/uploads", { scale: 2 }) });
    assert.doesNotMatch(await cli("up pool"), /warning/);
    assert.equal(await count("pool:1"), 2);
  });
  await t.step("a database is recognized by its mount target or its marker file", async () => {
    const { volumes } = await clientOf(node, VolumeService).list({});
    const { path } = volumes.find(({ name }) => name === "shop_store")!;
    await Deno.mkdir(path, { recursive: true });
    await Deno.writeTextFile(`${path}/WiredTiger`, "");
    for (const line of ["scale db=2", "scale db=2 --yes", "up --scale db=2 --yes"]) {
      assert.match(
        await cli(line, 1),
        /same PostgreSQL data in "\/var\/lib\/postgresql\/data".*keep 1 replica/,
      );
    }
    for (const line of ["scale store=2", "scale store=2 --yes"]) {
      assert.match(await cli(line, 1), /same MongoDB data in "\/srv"/);
    }
    await write({ store: server("store:1", "store:/srv", { scale: 2 }) });
    assert.match(await cli("up --yes", 1), /same MongoDB data/);
    assert.deepEqual([await count("db:1"), await count("store:1")], [1, 1]);
  });
});

Deno.test("a database that the plan cannot see gets no second server", async (t) => {
  await using cluster = await startNodes(["n1", "n2"]);
  const [node] = cluster.nodes;
  const cwd = `${node.dataDir}/shop`;
  await Deno.mkdir(`${cwd}/share/17`, { recursive: true });
  await Deno.writeTextFile(`${cwd}/share/17/PG_VERSION`, "17");
  for (const { engine } of cluster.nodes) {
    engine.onExec = withoutShell();
    engine.sharePaths.set("nfs://nas/tables", `${cwd}/share`);
  }
  const volumes = { tables: { driver_opts: { type: "nfs", device: ":/tables", o: "addr=nas" } } };
  const env = {
    HYPERCORE_API: `127.0.0.1:${node.running.apiAddress.port}`,
    HYPERCORE_DATA_DIR: node.dataDir,
    HOME: cwd,
  };
  const files = { [`${node.dataDir}/token`]: "root" };
  const cli = (line: string) => runCli(line.split(" "), { cwd, env, files });
  const up = async (image: string, keys = {}) => {
    const services = { db: server(image, "tables:/srv", keys) };
    await Deno.writeTextFile(`${cwd}/compose.yaml`, JSON.stringify({ services, volumes }));
    return await cli("up --yes");
  };
  const servers = async () => {
    const containers = (await Promise.all(cluster.nodes.map(({ engine }) => engine.list()))).flat();
    return containers.filter(({ status }) => status === "running").map(({ image }) => image);
  };
  const isRejected = ({ code, out, err }: { code: number; out: string; err: string }) => {
    assert.equal(code, 1, out + err);
    assert.match(err, /replicas of "db" would write to the same PostgreSQL data in "\/srv".*keep 1 replica/);
  };

  await t.step("two replicas that start at once", async () => {
    isRejected(await up("db:1", { scale: 2 }));
    assert.ok((await servers()).length <= 1);
  });
  await t.step("a single replica starts, restarts and is updated", async () => {
    for (const { code, err } of [await up("db:1"), await cli("restart db"), await up("db:2")]) {
      assert.equal(code, 0, err);
    }
  });
  await t.step("scale and a global service", async () => {
    isRejected(await cli("scale db=2 --yes"));
    assert.deepEqual(await servers(), ["db:2"]);
    isRejected(await up("db:2", { deploy: { mode: "global" } }));
    await until("the failed rollout is undone", async () => (await servers()).length > 0);
    assert.deepEqual(await servers(), ["db:2"]);
  });
});
