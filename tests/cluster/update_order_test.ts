import assert from "node:assert/strict";
import { REVISION } from "../../agent/apps/store/keys.ts";
import { decodeRevision, encodeRevision } from "../../agent/apps/store/revision_encoding.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import type { RecordKey } from "../../agent/cluster/records/core/kinds.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes } from "./nodes.ts";

const server = (image: string, keys = {}) => ({ image, healthcheck: { test: ["CMD", "true"] }, ...keys });
const START_FIRST = { deploy: { update_config: { order: "start-first" } } };
const UPLOADS = { volumes: ["uploads:/uploads"] };

Deno.test("an update follows one rule for databases, volumes and start-first", async (t) => {
  await using cluster = await startNodes(["n1"]);
  const [node] = cluster.nodes;
  const { engine, dataDir } = node;
  engine.onExec = withoutShell();
  const cwd = `${dataDir}/shop`;
  await Deno.mkdir(cwd);
  const env = { HYPERCORE_API: `127.0.0.1:${node.running.apiAddress.port}`, HYPERCORE_DATA_DIR: dataDir };
  /** The running images of the same program, at the start of each image. */
  const beside = new Map<string, string[]>();
  const create = engine.create.bind(engine);
  engine.create = async (spec, options) => {
    const running = (await engine.list()).filter(({ status }) => status === "running").map(({ image }) =>
      image
    );
    beside.set(spec.image, running.filter((image) => image.startsWith(spec.image.split(":")[0])));
    return await create(spec, options);
  };
  const cli = async (line: string, expected = 0) => {
    const { code, out, err } = await runCli(line.split(" "), { cwd, env });
    assert.equal(code, expected, `${line}: ${err}`);
    return err + out;
  };
  let db = server("store:1", { volumes: ["data:/data"] });
  const write = (version: number, keys = {}) => {
    const web = server(`web:${version}`, { ports: ["8080:80"], depends_on: ["db"], ...keys });
    const file = { services: { db, web }, volumes: { data: {}, uploads: {} } };
    return Deno.writeTextFile(`${cwd}/compose.yaml`, JSON.stringify(file));
  };

  await t.step(
    "a service stops first on its database, and up suggests the key once",
    async () => {
      await write(1);
      await cli("up");
      const [{ path }] = (await clientOf(node, VolumeService).list({})).volumes;
      await Deno.mkdir(path, { recursive: true });
      await Deno.writeTextFile(`${path}/PG_VERSION`, "17");
      await write(2);
      assert.match(await cli("up"), /requests to web wait .*order: start-first/);
      await write(3);
      assert.doesNotMatch(await cli("up"), /start-first/);
      assert.deepEqual([beside.get("web:2"), beside.get("web:3")], [[], []]);
    },
  );
  await t.step("start-first on a volume needs consent once, which update and scale remember", async () => {
    await write(3, UPLOADS);
    await cli("up");
    await write(4, { ...UPLOADS, ...START_FIRST });
    const plan = await cli("up --dry-run");
    assert.match(plan, /warning: this change needs consent, which --yes gives: with start-first/);
    assert.match(plan, /update_config\.order: start-first added/);
    assert.doesNotMatch(plan, /parallelism/);
    assert.match(
      await cli("up", 2),
      /two versions of "web" would write to the same data in "\/uploads".*--yes.*remove "order: start-first"/,
    );
    assert.doesNotMatch(await cli("up --yes"), /needs consent/);
    assert.doesNotMatch(await cli("up --dry-run"), /needs consent/);
    await cli("update shop/web --image web:5");
    assert.deepEqual([beside.get("web:4"), beside.get("web:5")], [["web:3"], ["web:4"]]);
    await cli("scale shop/web=2");
  });
  await t.step("start-first has no effect on a database", async () => {
    db = { ...db, image: "store:2", ...START_FIRST };
    await write(5, { ...UPLOADS, ...START_FIRST });
    assert.match(await cli("up"), /start-first has no effect on db: it is a database/);
    assert.deepEqual(beside.get("store:2"), []);
  });
  await t.step("start-first has no effect on a volume in a revision that 0.6.0 has stored", async () => {
    const { records } = node.running;
    for (const record of records.list(REVISION)) {
      const revision = {
        ...decodeRevision(records.open(record)),
        databases: [],
        sideBySide: [],
        sharedWrites: [],
      };
      await records.put(record.key as RecordKey, encodeRevision(revision), { isSecret: true });
    }
    assert.match(
      await cli("update shop/web --image web:6"),
      /start-first has no effect on web: .*hypercore up/,
    );
    assert.deepEqual(beside.get("web:6"), []);
  });
  await t.step(
    "after a failed migration, start-first serves on, and no command calls that down",
    async () => {
      const release = async (version: number, exitCode: number) => {
        const image = `web:${version}`;
        const depends_on = { migrate: { condition: "service_completed_successfully" } };
        const web = server(image, { ports: ["8080:80"], depends_on, ...UPLOADS, ...START_FIRST });
        const migrate = { image: `migrate:${version}`, depends_on: ["db"] };
        engine.digests.set(migrate.image, `sha256:${`${version}`.repeat(64)}`);
        const file = { services: { db, migrate, web }, volumes: { data: {}, uploads: {} } };
        await Deno.writeTextFile(`${cwd}/compose.yaml`, JSON.stringify(file));
        const up = cli("up --yes", exitCode);
        const job = () =>
          node.running.cluster.core.replicas("shop").map(({ workload }) => workload)
            .find(({ status, sourceRequest }) =>
              status === "running" && sourceRequest?.imageRef === migrate.image
            );
        await until("the migration runs", () => job() !== undefined);
        engine.exit(job()!.id, exitCode);
        return await up;
      };
      await release(7, 0);
      assert.match(await release(8, 1), /Revision \d+ of "web" still serves/);
      const details = await cli("apps shop");
      assert.match(details, /^shop: degraded/);
      assert.match(details, /shop\/migrate has failed/);
      assert.doesNotMatch(details, /Critical|is down/);
    },
  );
});
