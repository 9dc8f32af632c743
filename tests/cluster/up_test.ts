import assert from "node:assert/strict";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes } from "./nodes.ts";

const server = (image: string, keys = {}) => ({ image, healthcheck: { test: ["CMD", "true"] }, ...keys });
const WEB = server("web:1", { ports: ["8080:80"] });
const DATA = { volumes: ["data:/data"] };

Deno.test("up, stop and down treat a project's services as Docker Compose does", async (t) => {
  await using cluster = await startNodes(["n1"]);
  const [node] = cluster.nodes;
  const { engine, dataDir } = node;
  engine.onExec = withoutShell();
  const cwd = `${dataDir}/shop`;
  await Deno.mkdir(cwd);
  const env = { HYPERCORE_API: `127.0.0.1:${node.running.apiAddress.port}`, HYPERCORE_DATA_DIR: dataDir };
  const write = (services: object, file = "compose.yaml") =>
    Deno.writeTextFile(`${cwd}/${file}`, JSON.stringify({ services, volumes: { data: {} } }));
  const cli = async (line: string, expected = 0) => {
    const { code, out, err } = await runCli(line.split(" "), { cwd, env });
    assert.equal(code, expected, `${line}: ${err}`);
    return err + out;
  };
  const containers = async () => (await engine.list()).filter(({ status }) => status === "running");
  const running = async () => (await containers()).map(({ image }) => image).sort().join(" ");
  const mail = server("mail:1", { profiles: ["mail"] });

  await t.step("on one node, up has no warning and ends with an address", async () => {
    await write({ web: WEB, db: server("db:1", DATA), mail });
    const output = await cli("--profile mail up");
    assert.doesNotMatch(output, /warning/);
    assert.match(output, /\nhttp:\/\/[\d.]+:8080\n$/);
    assert.match(await cli("check shop", 2), /if n1 dies/);
  });
  await t.step("after stop, or with stop-first, up never runs two versions of a service", async () => {
    const update = async (image: string, keys = {}) => {
      await write({ web: { ...WEB, image, ...keys }, db: server("db:1", DATA), mail });
      const create = engine.create.bind(engine);
      const beside = Promise.withResolvers<string>();
      engine.create = (...args) => {
        beside.resolve(running());
        engine.create = create;
        return create(...args);
      };
      await cli("up");
      assert.equal(await beside.promise, "db:1 mail:1");
      assert.equal(await running(), `db:1 mail:1 ${image}`);
    };
    await cli("stop web");
    await update("web:2");
    await update("web:1", { deploy: { update_config: { order: "stop-first", parallelism: 0 } } });
  });
  await t.step("a renamed service is refused until its orphan is removed", async () => {
    await write({ site: WEB, mail });
    assert.match(await cli("up", 1), /both have the .*8080.*--remove-orphans removes "web"/);
    await write({ web: WEB, store: server("store:1", DATA), mail });
    assert.match(await cli("up", 1), /"store" would write to the volume shop_data while "db" does/);
    await cli("stop shop/db");
    assert.match(await cli("up --copies 2", 1), /would start shop\/db, which is not active/);
    await cli("start shop/db");
    await cli("up --remove-orphans");
    assert.equal(await running(), "mail:1 store:1 web:1");
  });
  await t.step("a second file leaves the services and the stored files of the first", async () => {
    await write({ extra: server("extra:1") }, "extra.yaml");
    assert.match(
      await cli("-f extra.yaml up"),
      /warning: these Compose files do not define web, store, mail/,
    );
    const { project } = await clientOf(node, AppService).getProject({ application: "shop" });
    assert.deepEqual(project!.files.map(({ path }) => path), ["compose.yaml"]);
    assert.deepEqual(project!.missing, ["the Compose file extra.yaml"]);
  });
  await t.step("stop spares other profiles and files, and --no-recreate keeps the settings", async () => {
    await cli("stop");
    assert.equal(await running(), "extra:1 mail:1");
    await write({ web: { ...WEB, image: "web:2" }, store: server("store:1", DATA), mail });
    await cli("up --no-recreate --scale web=2 web");
    assert.equal(await running(), "extra:1 mail:1 web:1 web:1");
    assert.match(await cli("up --scale wbe=2", 2), /no service "wbe"/);
  });
  await t.step("a job outlasts --wait-timeout, and is not repeated when it fails", async () => {
    const next = server("next:1", { depends_on: { job: { condition: "service_completed_successfully" } } });
    await write({ job: { image: "job:1" }, next }, "job.yaml");
    assert.match(
      await cli("-f job.yaml up --wait-timeout 1", 1),
      /not ready after 1 s. The rollout continues/,
    );
    engine.exit((await containers()).find(({ image }) => image === "job:1")!.id, 3);
    await until(
      "the rollout fails",
      async () => /"job": it stopped with exit code 3/.test(await cli("apps shop")),
    );
  });
  await t.step("down spares other profiles, unless it is given only the project's name", async () => {
    assert.match(
      await cli("down --volumes --remove-orphans"),
      /deleted volume shop_data\n.*mail stayed deployed,/,
    );
    assert.equal(await running(), "mail:1");
    await cli("-p shop down");
    assert.equal(await running(), "");
    await cli("stop");
    assert.match(await cli("start", 1), /no container/);
  });
});
