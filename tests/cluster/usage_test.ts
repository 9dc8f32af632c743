import assert from "node:assert/strict";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { type GetUsageResponse, UsageCopyService } from "../../proto/gen/hypercore/v1/usage_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, isolate, startNodes, type TestNode, untilRecordsAgree } from "./nodes.ts";

const ROOT = "the-token-in-the-data-dir";

Deno.test("usage outlives workloads and nodes, and each owner sees only its own", async (t) => {
  await using cluster = await startNodes(["n2", "n1", "n3"], (name) => ({
    isEnrolled: true,
    config: { proofIntervalMs: 200 },
    parts: { token: name === "n1" ? ROOT : undefined },
  }));
  const { nodes, nodes: [n2, n1, n3] } = cluster;
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const run = async (line: string, expected = 0) => {
    const api = `127.0.0.1:${n1.running.apiAddress.port}`;
    const { code, out, err } = await runCli([...line.split(" "), "--api", api], {
      env: { HYPERCORE_TOKEN: ROOT },
    });
    assert.equal(code, expected, out + err);
    return expected === 0 ? out : err;
  };
  const usage = async (words = ""): Promise<GetUsageResponse> =>
    JSON.parse(await run(`usage --since 1d --json ${words}`.trim()));
  const names = async (words = "") => (await usage(words)).usage.map(({ name }) => name);
  const deploy = (name: string, { name: node }: TestNode) => {
    const template = { imageRef: "web:1", memory: 64, constraints: [`node.name=${node}`] };
    const health = { test: ["CMD", "true"], startIntervalMs: 1_000 };
    const services = [{ name: "web", template: { ...template, health } }];
    const headers = { authorization: `Bearer ${ROOT}` };
    return Array.fromAsync(clientOf(n1, AppService).deploy({ application: { name, services } }, { headers }));
  };
  const untilCounted = (count: number) =>
    until(
      "the usage is counted",
      async () => (await usage()).usage.filter((each) => each.cpuSeconds).length === count,
    );
  await deploy("acme-shop", n2);
  await run("spawn web:1 --name blog --memory 64 --node n3");
  await untilCounted(2);
  const newToken = async () =>
    `--token ${JSON.parse(await run("token create acme --role read --scope acme-* --json")).token}`;
  let token = await newToken();

  await t.step("a token with a scope sees only its scope", async () => {
    assert.deepEqual(await names(), ["acme-shop", "blog"]);
    assert.deepEqual(await names("blog"), ["blog"]);
    assert.deepEqual(await names(token), ["acme-shop"]);
    assert.match(await run(`usage blog ${token}`, 1), /the name must begin with "acme-"/);
  });

  await t.step("such a token exports only its scope, and the file verifies", async () => {
    const file = `${n1.dataDir}/export.jsonl`;
    assert.match(await run(`usage blog --export ${file} ${token}`, 1), /the name must begin with "acme-"/);
    await run(`usage --since 1d --export ${file} ${token}`);
    assert.doesNotMatch(await Deno.readTextFile(file), /blog/);
    const verified = JSON.parse(await run(`proof verify ${file} --node-id ${n1.identity.nodeId} --json`));
    assert.deepEqual(
      [verified.result, verified.usage.length, verified.usage[0].name],
      ["VALID", 1, "acme-shop"],
    );
  });

  await t.step("a pattern selects a tenant's names, and does not widen a scope", async () => {
    const file = `${n1.dataDir}/pattern.jsonl`;
    await run(`usage acme-* --since 1d --export ${file}`);
    assert.match(await run(`proof verify ${file}`), /^VALID.*^acme-shop /ms);
    assert.doesNotMatch(await Deno.readTextFile(file), /blog/);
    assert.deepEqual(await names(`acme-* ${token}`), ["acme-shop"]);
    assert.match(await run(`usage blog-* ${token}`, 1), /the name must begin with "acme-"/);
    assert.match(await run(`usage acme-*,blog ${token}`, 1), /not the name of an application/);
  });

  await t.step("a bad name or period is rejected", async () => {
    assert.match(await run("usage acme-shop/web", 1), /not the name of an application/);
    assert.match(await run("usage --since 1h --until 2h", 1), /must start before it ends/);
    assert.match(await run("usage --until 100d", 1), /usage is kept for 90 days/);
  });

  await t.step("the time more than 90 days ago is a gap, also in the export", async () => {
    const file = `${n1.dataDir}/old.jsonl`;
    assert.match(await run("usage --since 100d"), /^Gap: the usage of the cluster from .*kept for 90 days$/m);
    await run(`usage --since 100d --export ${file} ${token}`);
    assert.match((await runCli(["proof", "verify", file])).out, /^INCOMPLETE.*^Gap: .*kept for 90 days$/ms);
  });

  await t.step("the purge of an application leaves it in its tenant's bill", async () => {
    await run("remove --purge --yes acme-shop");
    await untilRecordsAgree(nodes);
    assert.deepEqual(await names(token), ["acme-shop"]);
  });

  await t.step(
    "after the purge of a scope, only a token without a scope sees the earlier usage",
    async () => {
      await run("remove --purge --yes --scope acme-*");
      token = await newToken();
      await untilRecordsAgree(nodes);
      assert.deepEqual(await names(token), []);
      await deploy("acme-shop", n1);
      await untilCounted(3);
      assert.deepEqual((await usage(token)).usage.map(({ ownedSinceMs }) => ownedSinceMs > 0), [true]);
      assert.deepEqual(await names("acme-shop"), ["acme-shop", "acme-shop"]);
    },
  );

  await t.step("a volume is counted while nothing uses it", async () => {
    await run("volume create wiki_pages --node n1");
    await until("it is measured", async () => (await usage("wiki")).usage[0]?.volumeGibHours > 0);
  });

  await t.step("a removed node leaves all its usage, and no gap", async () => {
    const [before] = (await usage("acme-shop")).usage;
    await run("node remove n2 --yes");
    const after = await usage("acme-shop");
    assert.deepEqual([after.usage[0], after.gaps], [before, []]);
  });

  await t.step("a lost node's usage comes from a copy, with a gap", async () => {
    const [before] = (await usage("blog")).usage;
    const countedMs = Date.now();
    await until("n1 has a copy", async () => {
      const { days } = await n3.running.network.client(UsageCopyService, n1.identity.nodeId).listDays({});
      const copied = days.filter(({ writtenMs }) => writtenMs > countedMs).map(({ nodeName }) => nodeName);
      return copied.includes("n3") && days.some(({ nodeName, isLast }) => nodeName === "n2" && isLast);
    });
    isolate(n3, [n1]);
    const after = await usage("blog");
    assert.ok(after.usage[0].cpuSeconds >= before.cpuSeconds);
    assert.deepEqual(after.gaps.map(({ node, sinceMs }) => [node, sinceMs >= countedMs - 200]), [[
      "n3",
      true,
    ]]);
    assert.match(await run("usage --since 1d"), /^acme-shop +0\.\d+ .*^Gap: the usage on node "n3" from /ms);
  });

  await t.step("the gap concerns only the names that were on that node", async () => {
    assert.deepEqual((await usage()).gaps.map(({ names }) => names), [["blog"]]);
    assert.deepEqual([(await usage(token)).gaps, (await usage("wiki")).gaps], [[], []]);
  });
});
