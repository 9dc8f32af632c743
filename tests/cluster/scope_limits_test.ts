import assert from "node:assert/strict";
import { Code } from "@connectrpc/connect";
import { runCli } from "../../cli/testing/run_cli.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { TokenService } from "../../proto/gen/hypercore/v1/token_pb.ts";
import { repeat } from "../../runtime/lib/repeat.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, fakeMachine, startNodes, type TestNode } from "./nodes.ts";

const ROOT = "the-token-in-the-data-dir";
const WEB = {
  imageRef: "web:1",
  milliCpus: 500,
  memory: 64,
  exceedsDefaults: true,
  health: { test: ["CMD", "true"] },
};
const EXHAUSTED = { code: Code.ResourceExhausted };

const as = (token: string) => ({ headers: { authorization: `Bearer ${token}` } });

Deno.test("the limits of a token hold for its whole scope, on every node", async (t) => {
  const images = { ...fakeMachine().images, resolve: () => Promise.resolve(`sha256:${"a".repeat(64)}`) };
  await using cluster = await startNodes(["n1", "n2", "n3"], () => ({ parts: { token: ROOT, images } }));
  const { nodes, nodes: [n1, n2, n3] } = cluster;
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const cli = async (line: string, token = ROOT, node = n1) => {
    const env = { HYPERCORE_API: `http://127.0.0.1:${node.running.apiAddress.port}`, HYPERCORE_TOKEN: token };
    const { out, err, code } = await runCli(line.split(" "), { env });
    if (code !== 0) throw new Error(err);
    return out.trim();
  };
  // Without gossip of records, only the call itself can have delivered the token.
  const announcers = nodes.map(({ running }) => running.records.onWritten);
  for (const { running } of nodes) running.records.onWritten = () => {};
  const acme = await cli("token create acme --role operate --scope acme-* --image web --cpus 1 --replicas 9");
  const show = (node: TestNode) => clientOf(node, TokenService).show({}, as(acme));
  const deploy = (name: string, service: object, { dryRun = false, node = n1, token = acme } = {}) => {
    const application = { name, services: [{ name: "web", template: WEB, ...service }] };
    return Array.fromAsync(clientOf(node, AppService).deploy({ application, dryRun }, as(token)));
  };
  const spawn = (name: string, node = n1, fields = {}) =>
    clientOf(node, ClusterService).spawn({ ...WEB, name, ...fields }, as(acme));
  const awaitUse = (replicas: number) =>
    until(`${replicas} replicas count`, async () => {
      return (await Promise.all(nodes.map(show))).every(({ used }) => used!.replicas === replicas);
    });

  await t.step("a new or updated token works at once, with the same secret", async () => {
    assert.equal((await show(n2)).token!.name, "acme");
    await cli("token update acme --memory 1g --replicas none --data --domain a.example", ROOT, n2);
    const { token } = await show(n3);
    assert.deepEqual([token!.images, token!.domains, token!.managesData], [["web"], ["a.example"], true]);
    assert.match(await cli("token show", acme), /^Limits +1 vCPU, 1(\.0)? GiB$/m);
    const after = JSON.parse(await cli("token update acme --no-data --domain= --json"));
    assert.deepEqual([after.domains, after.managesData, after.limits.cpus], [[], false, 1]);
    assert.match(await cli("token show"), /^Name +local\nRole +admin\nLogs +yes$/);
    assert.match(await cli("audit"), /TokenService\/Update +acme domains=a.example .*"memoryBytes"/);
    await assert.rejects(cli("token update acme --cpus 9", acme), /needs the role "admin"/);
    await assert.rejects(cli("token update acme"), /say what to change/);
    await assert.rejects(cli("token create corp --role read --scope acme-corp-*"), /--allow-overlap/);
    await cli("token create corp --role read --scope acme-corp-* --allow-overlap");
  });
  nodes.forEach(({ running }, at) => running.records.onWritten = announcers[at]);

  await t.step("dry runs and workloads without limits are rejected, whoever asks", async () => {
    const large = { template: { ...WEB, milliCpus: 200_000, cores: 200 } };
    for (const token of [acme, ROOT]) {
      const message = /the scope "acme-\*" is limited to 1 vCPU, and this would make 200 vCPUs/;
      await assert.rejects(deploy("acme-a", large, { dryRun: true, token }), message);
    }
    await assert.rejects(spawn("acme-a", n1, { memory: 2048, dryRun: true }), /2048 MiB of memory/);
    await assert.rejects(deploy("acme-a", { template: { ...WEB, memory: 0 } }), /"web" needs .* mem_limit/);
    await assert.rejects(spawn("acme-a", n1, { milliCpus: 0 }), /needs a limit of its own; set cpus/);
    await assert.rejects(deploy("acme-a", { isGlobal: true }), /would make 1.5 vCPUs/);
    await deploy("other", { replicas: 3 }, { dryRun: true, token: ROOT });
  });

  await t.step("concurrent calls through different nodes do not exceed the limit together", async () => {
    const calls = nodes.flatMap((node, at) => [
      spawn(`acme-s${at}`, node).then(() => `acme-s${at}`),
      deploy(`acme-d${at}`, {}, { node }).then(() => `acme-d${at}`),
    ]);
    const results = await Promise.allSettled(calls);
    const codes = results.flatMap((result) => result.status === "rejected" ? result.reason.code : []);
    assert.deepEqual(codes, Array(4).fill(Code.ResourceExhausted));
    await awaitUse(2);
    for (const result of results) if (result.status === "fulfilled") await cli(`remove ${result.value}`);
    await awaitUse(0);
  });

  await t.step(
    "a slow start delays no other, counts on all nodes, and frees its share when it fails",
    async () => {
      const { placer } = n1.running.placement;
      const [reached, stalled] = [Promise.withResolvers<void>(), Promise.withResolvers<never>()];
      const { place } = placer;
      placer.place = () => {
        placer.place = place;
        reached.resolve();
        return stalled.promise;
      };
      const slow = assert.rejects(spawn("acme-slow", n1));
      await reached.promise;
      await spawn("acme-quick", n2);
      for (const node of nodes) await assert.rejects(spawn("acme-third", node), EXHAUSTED);
      stalled.reject(new Error("the registry is down"));
      await slow;
      await spawn("acme-third", n3);
      await cli("remove acme-quick acme-third");
      await awaitUse(0);
    },
  );

  await t.step("the metrics name only what a client may see", async () => {
    const other = clientOf(n1, ClusterService).spawn({ ...WEB, name: "other", node: "n1" }, as(ROOT));
    await Promise.all([spawn("acme-m", n1, { node: "n1" }), other]);
    const seriesFor = async (init?: RequestInit) => {
      const response = await fetch(`http://127.0.0.1:${n1.running.httpAddress.port}/metrics`, init);
      return (await response.text()).split("\n").filter((line) => /^\w/.test(line));
    };
    const [all, own, open] = await Promise.all([as(ROOT), as(acme), undefined].map(seriesFor));
    assert.match(all.join(), /application="other"/);
    assert.match(own.join(), /application="acme-m"/);
    assert.deepEqual(own.filter((line) => !line.includes('application="acme-')), []);
    assert.match(open.join(), /hypercore_serf_queue_depth.*hypercore_proxy_requests_total/);
    assert.doesNotMatch(open.join(), /acme|"other"/);
    await cli("remove acme-m other");
    await awaitUse(0);
  });

  await t.step("updates through different nodes together exceed the limit by one replica", async () => {
    await Promise.all([deploy("acme-x", {}), deploy("acme-y", {})]);
    const count = () =>
      nodes.flatMap(({ running }) => running.cluster.core.list().filter(({ isSelf }) => isSelf)).length;
    let most = 0;
    using _watch = repeat(() => void (most = Math.max(most, count())), { pauseMs: 10 });
    const update = { template: { ...WEB, imageRef: "web:2" }, startFirst: true };
    await Promise.all([
      deploy("acme-x", update, { node: n2 }),
      deploy("acme-y", update, { node: n3 }),
    ]);
    assert.equal(most, 3);
    for (const name of ["acme-x", "acme-y"]) await cli(`remove ${name}`);
    await awaitUse(0);
  });

  await t.step("at the limit, a service is updated, stopped and started, but nothing is added", async () => {
    await deploy("acme-a", { replicas: 2 });
    await cli("update acme-a/web --image web:2", acme);
    await assert.rejects(cli("scale acme-a/web=3", acme), /would make 1.5 vCPUs/);
    const application = { name: "acme-a", services: [{ name: "web", template: WEB }] };
    await assert.rejects(clientOf(n1, AppService).run({ application }, as(acme)), EXHAUSTED);
    await cli("stop acme-a", acme);
    await assert.rejects(spawn("acme-b", n2), EXHAUSTED);
    await cli("start acme-a", acme);
  });

  await t.step("above a lowered limit, a service can shrink but not roll back", async () => {
    await cli("token update acme --cpus 0.25");
    await cli("scale acme-a/web=1", acme);
    await assert.rejects(cli("rollback acme-a --yes", acme), /would make 1 vCPU;/);
    await cli("remove acme-a", acme);
    await awaitUse(0);
  });

  await t.step("a global service at the limit is updated without growing to a new node", async () => {
    await cli("token update acme --cpus none --replicas 2");
    await cli("node cordon n3");
    await until("n1 knows the cordon", async () => /cordoned/.test(await cli("node list")));
    await deploy("acme-g", { isGlobal: true });
    await cli("node uncordon n3");
    await until("n1 knows its end", async () => !/cordoned/.test(await cli("node list")));
    await cli("update acme-g/web --image web:2", acme);
    await awaitUse(2);
    await cli("token update acme --replicas 3");
    await cli("update acme-g/web --image web:3", acme);
    await awaitUse(3);
  });
});
