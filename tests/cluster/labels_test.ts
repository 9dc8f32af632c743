import assert from "node:assert/strict";
import { AppStore } from "../../agent/scheduling/apps/app_store.ts";
import { MAX_PRIVATE_LABELS_LENGTH } from "../../agent/scheduling/apps/core/limits.ts";
import { listedLabels } from "../../agent/spec/labels.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { clientOf, startNodes } from "./nodes.ts";

const TOKEN = "the-token-in-the-data-dir";
const AS_ROOT = { headers: { authorization: `Bearer ${TOKEN}` } };
const USERS = "traefik.http.middlewares.auth.basicauth.users";
const PUBLIC = { "traefik.enable": "true" };
const LABELS = {
  ...PUBLIC,
  [USERS]: "ann:{SHA}hunter2AAAAAAAAAAAAAAAAAAAA=",
  "homepage.widget.key": "hunter2",
  "shoutrrr.url": "smtp://ann:hunter2@mail.test",
  "other.tls.domains[0].main": "shop.test",
  "description": "two\nlines",
  "long": "x".repeat(1_000),
};

Deno.test("the Docker socket gets all labels of a service, or does not list it", async (t) => {
  await using cluster = await startNodes(["n1"], () => ({ parts: { token: TOKEN } }));
  const [node] = cluster.nodes;
  node.engine.onExec = withoutShell();
  const cwd = `${node.dataDir}/shop`;
  await Deno.mkdir(cwd);
  const cli = async (line: string, { token = TOKEN, expected = 0 } = {}) => {
    const env = { HYPERCORE_API: `http://127.0.0.1:${node.running.apiAddress.port}`, HYPERCORE_TOKEN: token };
    const { code, out, err } = await runCli(line.split(" "), { cwd, env });
    assert.equal(code, expected, `${line}: ${err}`);
    return { out, all: err + out };
  };
  const write = (labels: object, keys = {}) => {
    const web = { image: "web:1", healthcheck: { test: ["CMD", "true"] }, labels, ...keys };
    return Deno.writeTextFile(`${cwd}/compose.yaml`, JSON.stringify({ services: { web } }));
  };
  const release = () => new AppStore(node.running.records).desiredReleases("shop")[0];
  const listed = () => listedLabels(release().service!);
  const workloads = async () => (await clientOf(node, ClusterService).list({}, AS_ROOT)).states[0].workloads;
  const token = (await cli("token create ci --role operate --scope shop,shop-* --image web")).out.trim();

  await t.step("labels with credentials or beyond the limits are stored, but not published", async () => {
    const many = Object.fromEntries(Array.from({ length: 100 }, (_, index) => [`k${index}`, ""]));
    await write({ ...LABELS, ...many }, { deploy: { labels: { swarm: "1", k0: "loses" } } });
    await cli("up");
    assert.deepEqual(listed(), { ...LABELS, ...many, swarm: "1" });
    await write(LABELS);
    await cli("up");
    assert.deepEqual((await workloads()).at(-1)!.sourceRequest!.labels, PUBLIC);
    assert.doesNotMatch(JSON.stringify(await node.engine.list()), /hunter2/);
    await write({ long: "x".repeat(MAX_PRIVATE_LABELS_LENGTH) });
    assert.match((await cli("up", { expected: 1 })).all, /"web": its labels have more than/);
  });

  await t.step("a new password replaces no replica, and the plan hides it", async () => {
    const { replicaIds } = release();
    await write({ ...LABELS, "homepage.widget.key": "hunter3" });
    assert.doesNotMatch((await cli("up")).all, /hunter/);
    assert.equal(listed()!["homepage.widget.key"], "hunter3");
    assert.deepEqual(release().replicaIds, replicaIds);
  });

  await t.step("a scoped token can update a listed service, but not its labels", async () => {
    await write(LABELS);
    await cli("up");
    await write(LABELS, { image: "web:2" });
    assert.doesNotMatch((await cli("up", { token })).all, /Docker socket does not list/);
    assert.deepEqual(listed(), LABELS);
    await write(PUBLIC);
    assert.match((await cli("up", { token })).all, /Docker socket does not list web/);
    await cli("scale shop/web=2");
    assert.equal(listed(), undefined);
    await cli("up");
    assert.deepEqual(listed(), PUBLIC);
  });

  await t.step("a scoped token cannot remove a protection by a rollback", async () => {
    await write(LABELS);
    await cli("up");
    assert.match((await cli("rollback shop", { token })).all, /Docker socket does not list web/);
    assert.equal(listed(), undefined);
  });

  await t.step("Compose files from the CLI of 0.4.0, which dropped labels, are not listed", async () => {
    const template = { imageRef: "web:1", health: { test: ["CMD", "true"] } };
    const application = { name: "shop", services: [{ name: "web", template }], project: {} };
    await cli("up");
    await Array.fromAsync(clientOf(node, AppService).deploy({ application }, AS_ROOT));
    assert.equal(listed(), undefined);
  });

  await t.step("a workload is listed unless a scoped token has spawned it", async () => {
    await cli("spawn --name shop-root --label a=b web:1");
    assert.match((await cli("spawn --name shop-ci --label a=b web:1", { token })).all, /scoped token/);
    const names = (await workloads()).map(({ sourceRequest }) => sourceRequest!)
      .filter(({ isListed }) => isListed).map(({ name }) => name);
    assert.deepEqual(names, ["shop-root"]);
  });
});
