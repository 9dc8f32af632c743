import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService, ServiceSchema } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, NO_IMAGES, startNodes, untilRecordsAgree } from "./nodes.ts";

const DECLARED: Readonly<Record<string, string[]>> = { "db:1": ["/data/"] };

/** Returns a service that mounts each of the volumes at `/NAME`. */
function service(name: string, volumes: string[], fields: MessageInitShape<typeof ServiceSchema> = {}) {
  const mounts = volumes.map((source) => ({ type: "volume" as const, source, target: `/${source}` }));
  const template = { imageRef: `${name}:1`, memory: 64, health: { test: ["CMD", "true"] }, mounts };
  return { ...create(ServiceSchema, fields), name, template, $typeName: undefined };
}

Deno.test("a workload never starts without the volumes that it refers to", async (t) => {
  const images = {
    ...NO_IMAGES,
    ensure: () => Promise.resolve(),
    declaredVolumes: (ref: string) => Promise.resolve(DECLARED[ref] ?? []),
  };
  await using cluster = await startNodes(["n1", "n2", "n3"], () => ({ parts: { images } }));
  const { nodes, nodes: [n1, n2, n3] } = cluster;
  for (const { engine } of nodes) {
    engine.onExec = withoutShell();
    engine.declared.set("db:1", ["/data"]);
  }
  const apps = clientOf(n1, AppService);
  const deploy = (name: string, ...services: ReturnType<typeof service>[]) =>
    Array.fromAsync(apps.deploy({ application: { name, services } }));
  const run = async (line: string) => {
    const { code, out, err } = await runCli([
      ...line.split(" "),
      "--api",
      `127.0.0.1:${n1.running.apiAddress.port}`,
    ]);
    assert.equal(code, 0, err);
    await untilRecordsAgree(nodes);
    return { out: out.trim(), err };
  };
  const volumeNames = () => n1.running.volumeRecords.holders().map(({ name }) => name).sort();
  const external = service("web", ["rows"], { externalVolumes: ["rows"] });
  const missing = /"web" mounts the external volume "rows", which the cluster does not have/;

  await t.step("a missing external volume is rejected for a deploy, a scale and a job", async () => {
    await assert.rejects(deploy("shop", external), missing);
    await assert.rejects(deploy("shop", { ...external, isGlobal: true }), /a new volume on each node/);
    await deploy("shop", { ...external, isDisabled: true });
    await assert.rejects(Array.fromAsync(apps.scale({ application: "shop", replicas: { web: 1 } })), missing);
    await assert.rejects(apps.run({ application: { name: "shop", services: [external] } }), missing);
    assert.deepEqual(volumeNames(), []);
  });

  await t.step("a service starts with an external volume that was created", async () => {
    await run("volume create rows --node n3");
    await deploy("shop", external);
    assert.equal((await n3.engine.list()).length, 1);
    await run("remove shop");
  });

  await t.step("volumes_from is rejected if it would omit a volume of the image", async () => {
    const heir = (volumes: string[]) => service("dump", volumes, { volumesFrom: ["db"] });
    await assert.rejects(
      deploy("blog", service("db", []), heir([])),
      /"dump" would not get \/data through volumes_from.*list it in the volumes of "db"/,
    );
    await deploy("blog", service("db", ["data"]), heir(["data"]));
    await run("remove blog");
  });

  await t.step("the image's volume of spawn moves with it, and only -v deletes it", async () => {
    const { out } = await run("spawn db:1 --name db --memory 64 --volume named:/named --json");
    const declared = `${JSON.parse(out).id}.data--declared`;
    const [{ nodeName }] = n1.running.volumeRecords.holders(declared);
    const { dataDir } = nodes.find(({ name }) => name === nodeName)!;
    for (const name of ["named", declared]) await Deno.mkdir(`${dataDir}/volumes/${name}/data`);
    const to = nodeName === n1.name ? n2.name : n1.name;
    await run(`move db --to ${to}`);
    await until("the volume has moved", () => n1.running.volumeRecords.holders(declared)[0].nodeName === to);
    const { err } = await run("stop -v db");
    assert.match(err, /^kept volume named .*to delete it: hypercore volume remove named$/m);
    assert.match(err, /^Stopped and removed "db"\.$/m);
    assert.deepEqual(volumeNames(), ["data", "named", "rows"]);
  });

  await t.step("an external volume on a dead node is neither missing nor created again", async () => {
    await n3[Symbol.asyncDispose]();
    const dryRun = apps.deploy({ application: { name: "shop", services: [external] }, dryRun: true });
    const problem = await Array.fromAsync(dryRun).then(() => "", String);
    assert.doesNotMatch(problem, /external volume/);
    assert.deepEqual(n1.running.volumeRecords.holders("rows").map(({ nodeName }) => nodeName), ["n3"]);
  });
});
