import assert from "node:assert/strict";
import type { ContainerSpec } from "../../runtime/engine.ts";
import { until } from "../support/until.ts";
import { AUDIT_FILE } from "../../agent/api/audit/audit_log.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { clientOf, startNodes, type TestNode, untilRecordsAgree } from "./nodes.ts";

const SET = "hypercore.v1.SecretService/Set";
const REMOVE = "hypercore.v1.SecretService/Remove";
const SPAWN = "cluster.services.api.ClusterService/Spawn";
const LIST = "cluster.services.api.ClusterService/List";
const INSPECT = "hypercore.v1.WorkloadService/Inspect";

/** Returns a list to which the secrets of each start on a node are added: the contents of files, and the environment. */
function startsOn({ engine }: TestNode): string[] {
  const starts: string[] = [];
  const note = ({ files = [], env = [] }: Pick<ContainerSpec, "files"> & { env?: readonly string[] }) => {
    starts.push([...files.map(({ data }) => new TextDecoder().decode(data)), ...env].join(" "));
  };
  const [create, restart] = [engine.create.bind(engine), engine.restart.bind(engine)];
  engine.create = (spec, options) => {
    note(spec);
    return create(spec, options);
  };
  engine.restart = (id, options = {}) => {
    note(options);
    return restart(id, options);
  };
  return starts;
}

Deno.test("secrets reach only the containers that use them, on any node, and change with the next start", async () => {
  await using cluster = await startNodes(
    ["n1", "n2"],
    () => ({ isEnrolled: true }),
  );
  const { nodes: [n1, n2] } = cluster;
  const starts = startsOn(n2);
  const set = (node: TestNode, name: string, value: string) => node.call(SET, { name, value: btoa(value) });
  const files = [{ record: "secret/db", target: "/run/secrets/db" }];
  const request = { imageRef: "web:1", name: "web", node: "n2", files, secretEnv: { KEY: "api" } };

  await assert.rejects(n1.call(SPAWN, request), /there is no secret "db" \(hypercore secret set db\)/);
  assert.deepEqual(await n2.engine.list(), []);
  await set(n1, "db", "first-value");
  await set(n1, "api", "api-value");
  const { id } = await n1.call(SPAWN, request) as { id: string };
  assert.deepEqual(starts, ["first-value KEY=api-value"]);

  await set(n1, "db", "second-value");
  await until("n2 knows it", () => {
    const { records } = n2.running;
    return new TextDecoder().decode(records.open(records.get("secret/db")!)) === "second-value";
  });
  n2.engine.exit(id, 1);
  await until("it has restarted", () => starts.length === 2);
  assert.equal(starts[1], "second-value KEY=api-value");

  await assert.rejects(n2.call(REMOVE, { name: "api" }), /it is used by web/);
  const outputs = await Promise.all([n1.call(LIST, {}), n1.call(INSPECT, { id }), n2.engine.list()]);
  const audit = await Deno.readTextFile(`${n1.dataDir}/${AUDIT_FILE}`);
  const seen = JSON.stringify([outputs, audit]);
  assert.match(seen, /secret\/db/);
  for (const value of ["first-value", "second-value", "api-value"]) {
    assert.ok(!seen.includes(value) && !seen.includes(btoa(value)), value);
  }

  const secretEnv = { KEY: "api" };
  const services = [
    { name: "site", template: { imageRef: "web:1", constraints: ["node.name=n2"], secretEnv } },
    { name: "cache", template: { imageRef: "cache:1", memory: 64 } },
  ];
  const deploy = async (subject: string) => {
    const request = { application: { name: "shop", services }, commit: { id: "1234567890", subject } };
    const [{ event }] = await Array.fromAsync(clientOf(n1, AppService).deploy(request));
    assert(event.case === "plan");
    await untilRecordsAgree(cluster.nodes);
    return event.value.changes.map(({ service, action }) => `${action} ${service}`).sort().join();
  };
  const cli = async (...args: string[]) =>
    (await runCli([...args, "--api", `127.0.0.1:${n1.running.apiAddress.port}`])).out;
  await deploy("Open the shop");
  await set(n1, "api", "api-value");
  assert.equal(await deploy("Set the same value"), "keep cache,keep site");
  assert.doesNotMatch(await cli("check"), /earlier value of a secret/);
  await set(n1, "api", "new-value");
  assert.match(await cli("check"), /site runs with an earlier value of a secret/);
  assert.equal(await deploy("Rotate the \x1b[2Jkey"), "keep cache,recreate site");
  assert.equal(starts.at(-1), "KEY=new-value");
  assert.equal(await deploy("Change nothing"), "keep cache,keep site");
  assert.match(
    await cli("apps", "shop"),
    /deploy \(1234567 Rotate the \?\[2Jkey\)[^]*\(1234567 Open the shop\)/,
  );
});
