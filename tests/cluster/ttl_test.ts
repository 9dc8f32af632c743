import assert from "node:assert/strict";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { PreviewService } from "../../proto/gen/hypercore/v1/preview_pb.ts";
import { KEEP_DISK_LABEL } from "../../runtime/engine.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes } from "./nodes.ts";

Deno.test("a time to live holds on all nodes", async (t) => {
  await using cluster = await startNodes(["n1", "n2"], () => ({ cluster: { respawn: true } }));
  const { nodes } = cluster, [n1, n2] = nodes;
  const env = { HYPERCORE_API: `127.0.0.1:${n1.running.apiAddress.port}`, HYPERCORE_DATA_DIR: n1.dataDir };
  const cli = (line: string) => runCli(line.split(" "), { env });
  const ok = async (line: string) => {
    const { code, out, err } = await cli(line);
    assert.equal(code, 0, `${line}: ${err}`);
    return out.trim();
  };
  // The containers of these nodes write no files, so nothing else creates a volume's directory.
  const createData = (volume: string) =>
    Deno.mkdir(`${n2.dataDir}/volumes/${volume}/data`, { recursive: true });
  const expiresAt = async () => JSON.parse(await ok("inspect box --json")).expiresAt;

  await t.step("it is extended through another node, and moves with its workload", async () => {
    await ok("spawn --name box --node n2 --ttl 1h --volume work:/work web:1");
    await createData("work");
    const first = await expiresAt(), extended = await ok("extend box --ttl 2h");
    assert.ok(Date.parse(extended) >= Date.parse(first) + 3_600_000);
    assert.equal(await ok("extend box"), extended);
    assert.match(await ok("inspect box"), new RegExp(`expires.* ${extended}, in `));
    await ok("move box --to n1 --min-uptime 0s");
    assert.equal(await expiresAt(), extended);
  });

  await t.step("rule 4k: without a volume it does not move, and a drain waits for it", async () => {
    await ok("node cordon n1");
    const id = (await ok("spawn --name sandbox --ttl 1h web:1")).split("\n")[0];
    await ok("node uncordon n1");
    const end = await ok("extend sandbox --ttl 2h");
    assert.match((await cli("move sandbox")).err, new RegExp(`it has a time to live .* expires at ${end}`));
    const { warnings } = await clientOf(n1, PreviewService).drain({ node: "n2" });
    assert.ok(
      warnings.includes('the drain waits for sandbox; to end the wait, run "hypercore remove sandbox"'),
    );
    const steps = clientOf(n1, ClusterAdminService).drain({ node: "n2" })[Symbol.asyncIterator]();
    const { value: first } = await steps.next();
    assert.deepEqual([first.id, first.step, first.detail.endsWith(end)], [id, "waiting", true]);
    assert.deepEqual(await n2.engine.list().then((all) => all.map(({ id }) => id)), [id]);
    await ok("remove sandbox");
    assert.deepEqual([(await steps.next()).value.step, (await steps.next()).done], ["stopped", true]);
    await ok("node uncordon n2");
  });

  await t.step("without one, a move keeps the old container's files, and its plan says so", async () => {
    const kept: string[] = [];
    const setLabels = n2.engine.setLabels.bind(n2.engine);
    n2.engine.setLabels = (id, labels) => {
      if (KEEP_DISK_LABEL in labels) kept.push(labels[KEEP_DISK_LABEL]!);
      return setLabels(id, labels);
    };
    for (const flags of ["-p 8080:80", "--volume notes:/notes"]) {
      const [id] = (await ok(`spawn --name lasting --node n2 ${flags} web:1`)).split("\n");
      if (flags.includes("notes")) await createData("notes");
      const { code, err } = await cli("move lasting --to n1 --min-uptime 0s");
      assert.equal(code, 0, err);
      assert.match(err, new RegExp(`n2 keeps them for a day in the snapshot hypercore-kept-${id}-1, unless`));
      assert.deepEqual(kept.splice(0), [`hypercore-kept-${id}-1`]);
      await ok("remove lasting");
    }
  });

  await t.step("at its end the name is free, and all nodes say why", async () => {
    const closing = new AbortController(), seen: string[] = [];
    const watching = (async () => {
      for await (const event of n1.running.cluster.events.watch(closing.signal)) {
        seen.push(JSON.stringify(event, (_, value) => typeof value === "bigint" ? 0 : value));
      }
    })();
    const request = { imageRef: "web:1", name: "brief", node: "n2", ttlSeconds: 1 };
    const { expiresAtMs } = await n1.call("cluster.services.api.ClusterService/Spawn", request);
    await until(
      "it has expired",
      () => seen.some((text) => /removed; its time to live has passed/.test(text)),
    );
    closing.abort();
    await watching;
    assert.ok(Date.now() >= Number(expiresAtMs));
    assert.deepEqual(await n2.engine.list(), []);
    await ok("spawn --name brief web:1");
  });

  await t.step("no application has one", async () => {
    const services = [{ name: "web", template: { imageRef: "web:1", ttlSeconds: 5 } }];
    const deploying = clientOf(n1, AppService).deploy({ application: { name: "shop", services } });
    await assert.rejects(Array.fromAsync(deploying), /would start its replicas again/);
    assert.match((await cli("update box --image web:2")).err, /it has a time to live/);
  });

  await t.step("a job of a service has one", async () => {
    const apps = clientOf(n1, AppService), template = { imageRef: "web:1", memory: 64 };
    const service = { name: "web", template, isDisabled: true };
    await Array.fromAsync(apps.deploy({ application: { name: "shop", services: [service] } }));
    const job = { ...service, template: { ...template, ttlSeconds: 60 } };
    const { expiresAtMs } = await apps.run({ application: { name: "shop", services: [job] } });
    assert.ok(expiresAtMs > 0n);
  });
});
