import assert from "node:assert/strict";
import type { ContainerSpec } from "../../runtime/engine.ts";
import { until } from "../support/until.ts";
import { AUDIT_FILE } from "../../agent/api/audit/audit_log.ts";
import { startNodes, type TestNode } from "./nodes.ts";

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
});
