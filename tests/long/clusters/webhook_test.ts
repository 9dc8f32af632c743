import assert from "node:assert/strict";
import { Receiver } from "../../../agent/operations/alerts/testing.ts";
import { runCli } from "../../../cli/testing/run_cli.ts";
import { AlertService } from "../../../proto/gen/hypercore/v1/alert_pb.ts";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { until } from "../../support/until.ts";
import { clientOf, isolate, startNodes, type TestNode } from "../../cluster/nodes.ts";

Deno.test("a webhook reports once per cluster, also when its sender fails", async (t) => {
  await using receiver = new Receiver();
  await using cluster = await startNodes(["n1", "n2", "n3"], () => ({ isEnrolled: true }));
  const { nodes } = cluster;
  const alerts = clientOf(nodes[0], AlertService), apps = clientOf(nodes[0], AppService);
  const reported = (some: TestNode[], count: number) =>
    until(`${count} troubles are reported`, async () => {
      await Promise.all(nodes.map(({ running }) => running.notifier.look()));
      return some.every(({ running: { records } }) =>
        records.get("webhook/settings") && records.list("alert/").length === count
      );
    }, 180_000);

  await t.step("a URL that fails is neither stored nor shown", async () => {
    await assert.rejects(alerts.setWebhook({ url: "file:///etc/passwd" }), /begins with https/);
    await assert.rejects(
      alerts.setWebhook({ url: "http://127.0.0.1:1/s3cret" }),
      /^(?!.*s3cret).*cannot connect/,
    );
    await assert.rejects(alerts.getWebhook({}), /Cannot find a webhook/);
  });

  const api = `127.0.0.1:${nodes[0].running.apiAddress.port}`;
  const { out } = await runCli(["webhook", "set", "--after", "1s", "--json", "--api", api], {
    stdin: new Blob([`${receiver.url}\n`]).stream(),
  });
  assert.doesNotMatch(out, /s3cret/);
  const status = JSON.parse(out);
  const sender = nodes.find(({ name }) => name === status.sender)!;
  const others = nodes.filter((node) => node !== sender);
  const about = (subject: string) => receiver.alerts.filter((alert) => alert.endsWith(subject));

  await t.step("a failed application is reported once", async () => {
    for (const { engine } of nodes) engine.images = new Set();
    const services = [{ name: "web", template: { imageRef: "missing:1", memory: 64 } }];
    await Array.fromAsync(apps.deploy({ application: { name: "shop", services } }));
    await reported(nodes, 1);
    assert.deepEqual(about("shop"), ["firing application shop"]);
  });

  await t.step("each side of a partition reports the other, and nothing old again", async () => {
    const heal = isolate(sender, others);
    await reported(others, 2);
    await reported([sender], 4);
    assert.deepEqual(about("cluster"), ["firing majority cluster"]);
    assert.deepEqual(about(sender.name), [`firing unreachable ${sender.name}`]);
    assert.match(
      receiver.messages.findLast(({ node }) => node === sender.name)!.text,
      /reaches only 1 of 3 nodes/,
    );
    heal();
    const { host, port } = others[0].running.cluster.membership.self.address;
    await sender.running.cluster.membership.serf.retryJoin([`${host}:${port}`], { firstPauseMs: 20 });
    await reported(nodes, 1);
    for (const { name } of nodes) assert.equal(about(name).at(-1), `resolved unreachable ${name}`);
    assert.deepEqual(about("shop"), ["firing application shop"]);
  });

  await t.step("another node reports the end of what a stopped sender has reported", async () => {
    await sender[Symbol.asyncDispose]();
    await reported(others, 2);
    await Array.fromAsync(clientOf(others[0], AppService).remove({ application: "shop" }));
    await reported(others, 1);
    assert.deepEqual(about("shop"), ["firing application shop", "resolved application shop"]);
  });
});
