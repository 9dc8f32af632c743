import assert from "node:assert/strict";
import { ANN } from "../../agent/proxy/testing/users.ts";
import { AppStore } from "../../agent/apps/store/app_store.ts";
import { REVISION } from "../../agent/apps/store/keys.ts";
import { decodeRevision, encodeRevision } from "../../agent/apps/store/revision_encoding.ts";
import { MAX_PRIVATE_LABELS_LENGTH } from "../../agent/apps/core/limits.ts";
import { listedLabels } from "../../agent/spec/labels.ts";
import { copiedVariables } from "../../agent/spec/docker/routing_variables.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import type { RecordKey } from "../../agent/cluster/records/core/kinds.ts";
import { clientOf, startNodes } from "./nodes.ts";

const TOKEN = "the-token-in-the-data-dir";
const AS_ROOT = { headers: { authorization: `Bearer ${TOKEN}` } };
const TEMPLATE = { imageRef: "web:1", health: { test: ["CMD", "true"] } };
const USERS = "traefik.http.middlewares.auth.basicauth.users";
const PUBLIC = { "traefik.enable": "true" };
const PLAIN = {
  ...PUBLIC,
  [USERS]: "ann:{SHA}hunter2AAAAAAAAAAAAAAAAAAAA=",
  "homepage.widget.key": "hunter2",
  "password": "hunter2",
  "vault.passphrase": "hunter2",
  "push.url": "https://push.test/message?token=hunter2",
  "traefik.http.routers.api.rule": "Header(`X-Key`, `hunter2`)",
  "shoutrrr.url": "smtp://ann:hunter2@mail.test",
};
const LABELS = {
  ...PLAIN,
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
  const apps = clientOf(node, AppService);
  const release = () => new AppStore(node.running.records).desiredReleases("shop")[0];
  const listed = () => listedLabels(release().service);
  const workloads = async () => (await clientOf(node, ClusterService).list({}, AS_ROOT)).states[0].workloads;
  const token = (await cli("token create ci --role operate --scope shop,shop-* --image web")).out.trim();

  await t.step("the node announces its feature level, on which 0.6.0 relies", async () => {
    const { states } = await clientOf(node, ClusterService).list({}, AS_ROOT);
    const { featureLevel } = await apps.getFolders({ application: "shop" }, AS_ROOT);
    assert.deepEqual([states[0].tags["hc.features"], featureLevel], ["3", 3]);
  });

  await t.step("all labels are stored, and those within the limits reach the replicas", async () => {
    const many = Object.fromEntries(Array.from({ length: 100 }, (_, index) => [`k${index}`, ""]));
    await write({ ...LABELS, ...many }, { deploy: { labels: { swarm: "1", k0: "loses" } } });
    await cli("up");
    assert.deepEqual(listed(), { ...LABELS, ...many, swarm: "1" });
    await write(LABELS);
    await cli("up");
    assert.deepEqual((await workloads()).at(-1)!.sourceRequest!.labels, PLAIN);
    assert.doesNotMatch(JSON.stringify(await node.engine.list()), /hunter2/);
    await write({ long: "x".repeat(MAX_PRIVATE_LABELS_LENGTH) });
    assert.match((await cli("up", { expected: 1 })).all, /"web": its labels have more than/);
  });

  await t.step("an unchanged up keeps the replicas whose labels 0.5.0 has made private", async () => {
    const { [USERS]: users, ...labels } = PLAIN;
    const { service } = release();
    const template = { ...service.template, imageDigest: "", labels };
    const privateLabels = { ...service.privateLabels, [USERS]: users };
    const application = { name: "shop", services: [{ ...service, template, privateLabels }] };
    await Array.fromAsync(apps.deploy({ application, recreated: ["web"] }, AS_ROOT));
    const { replicaIds } = release();
    await write(LABELS);
    await cli("up");
    assert.deepEqual([release().replicaIds, release().service.template.labels], [replicaIds, labels]);
    assert.deepEqual(listed(), LABELS);
  });

  await t.step("the plan names a changed label, and hides its value", async () => {
    await write({ ...LABELS, "homepage.widget.key": "hunter3" });
    const { all } = await cli("up");
    assert.match(all, /label homepage\.widget\.key/);
    assert.doesNotMatch(all, /hunter/);
    assert.equal(listed()!["homepage.widget.key"], "hunter3");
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

  await t.step("a scoped token cannot change how nginx-proxy routes, nor a reader see it", async () => {
    const routing = { VIRTUAL_HOST: "marker.test", NETWORK_ACCESS: "internal" };
    const shown = () => listed() && copiedVariables(release().service);
    const reader = (await cli("token create reader --role read")).out.trim();
    await write({}, { environment: routing });
    await cli("up");
    await write({}, { environment: { ...routing, COLOR: "red" } });
    await cli("up", { token });
    assert.deepEqual(shown(), routing);
    for (const line of ["apps --json", "list --json", "inspect shop/web --json", "apps shop --json"]) {
      assert.doesNotMatch((await cli(line, { token: reader })).all, /marker\.test/, line);
    }
    for (const environment of [{ ...routing, VIRTUAL_HOST: "bank.test" }, { VIRTUAL_HOST: "marker.test" }]) {
      await write({}, { environment });
      assert.match((await cli("up", { token })).all, /Docker socket does not list web/);
      assert.equal(shown(), undefined);
      await cli("up");
      assert.deepEqual(shown(), environment);
      await write({}, { environment: routing });
      await cli("up");
    }
    await cli("rollback shop", { token });
    assert.equal(shown(), undefined);
    await write(LABELS);
  });

  const site = { domain: "shop.test", path: "/" };
  const desk = { ...site, path: "/desk", users: [ANN], allow: ["10.0.0.0/8"], stripPrefixes: ["/desk"] };
  /** Stores routes as 0.4.0 did after it had translated labels. */
  const deployTranslated = async (...routes: object[]) => {
    const template = { ...TEMPLATE, labels: PUBLIC, routing: { port: 3000, routes } };
    const application = { name: "shop", services: [{ name: "web", template }], project: {} };
    await Array.fromAsync(apps.deploy({ application }, AS_ROOT));
    const { records } = node.running;
    for (const record of records.list(`${REVISION}shop/`)) {
      const revision = decodeRevision(records.open(record));
      for (const { service } of revision.services) service.isListed = undefined;
      await records.put(record.key as RecordKey, encodeRevision(revision), { isSecret: true });
    }
    assert.equal(listed(), undefined);
  };

  await t.step("up does not drop translated routes, and prints routes with the same rules", async () => {
    await deployTranslated(site, desk, { ...site, path: "/ping", match: "exact" });
    const { routing } = release().service.template;
    const services = [{ name: "web", template: { ...TEMPLATE, labels: PUBLIC } }];
    await assert.rejects(
      Array.fromAsync(apps.deploy({ application: { name: "shop", services } }, AS_ROOT)),
      /would drop the routes that version 0.4.0 made from the labels of web/,
    );
    assert.match((await cli("up", { token, expected: 1 })).all, /basic_auth: \["NAME:HASH"\]/);
    const { all } = await cli("up", { expected: 1 });
    assert.match(all, /hypercore down shop\//);
    await Deno.writeTextFile(`${cwd}/routes.yaml`, `services:\n${all.match(/^ {2}web:\n( {4}.*\n)+/m)![0]}`);
    await cli("-f compose.yaml -f routes.yaml up");
    assert.deepEqual(release().service.template.routing, routing);
    await cli("up"); // the owner may remove these routes, like any others
  });

  await t.step("routes are not offered if they would change a rule", async () => {
    await deployTranslated(site, { ...desk, match: "prefix" });
    const { all } = await cli("up", { expected: 1 });
    assert.match(all, /cannot express these rules:\n {2}shop.test\/desk: a prefix/);
    assert.doesNotMatch(all, /basic_auth/);
    await cli("down shop/");
    await cli("up");
  });

  await t.step("a workload is listed unless a scoped token has spawned it", async () => {
    await cli("spawn --name shop-root --label a=b web:1");
    assert.match((await cli("spawn --name shop-ci --label a=b web:1", { token })).all, /scoped token/);
    const names = (await workloads()).map(({ sourceRequest }) => sourceRequest!)
      .filter(({ isListed }) => isListed).map(({ name }) => name);
    assert.deepEqual(names, ["shop-root"]);
  });
});
