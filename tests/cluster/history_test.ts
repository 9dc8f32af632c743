import assert from "node:assert/strict";
import { create, fromJson } from "@bufbuild/protobuf";
import { createContextValues } from "@connectrpc/connect";
import { tokenScope } from "../../agent/api/scope.ts";
import { CLIENT } from "../../agent/rpc/principal.ts";
import { ApplicationSchema, AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import {
  HistoryService,
  type Incident,
  ListEventsRequestSchema,
  ListIncidentsRequestSchema,
} from "../../proto/gen/hypercore/v1/history_pb.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { step } from "../e2e/support/live_cluster.ts";
import { until } from "../support/until.ts";
import { callContext, clientOf, startNodes, type TestNode } from "./nodes.ts";
import { fake } from "../support/fake.ts";

async function deploy(node: TestNode, name: string, imageRef: string): Promise<void> {
  const health = { test: ["CMD", "true"] };
  const template = { imageRef, memory: 64, ports: { 80: 80 }, health, restart: "always" };
  const application = fromJson(ApplicationSchema, { name, services: [{ name: "web", template }] });
  await Array.fromAsync(clientOf(node, AppService).deploy({ application }));
}

/** Waits until a node reports that the latest incident of an application is of a kind, and has ended. */
function ended(node: TestNode, name: string, kind: string): Promise<Incident> {
  return until(`${node.name} reports "${kind}"`, async () => {
    const [latest] = (await clientOf(node, HistoryService).listIncidents({ name })).incidents;
    return latest?.kind === kind && latest.endedAtMs > 0n ? latest : undefined;
  });
}

async function cli({ running }: TestNode, ...args: string[]): Promise<string> {
  const { code, out, err } = await runCli([...args, "--api", `127.0.0.1:${running.apiAddress.port}`]);
  assert.equal(code, 0, err);
  return out;
}

Deno.test("every node has the incidents and events, also a new one after their node is gone", async (t) => {
  await using cluster = await startNodes(["n1", "n2"]);
  const { nodes } = cluster;
  for (const { engine } of nodes) [engine.onExec, engine.images] = [withoutShell(), new Set(["web:1"])];
  for (const name of ["shop", "blog"]) await deploy(nodes[0], name, "web:1");
  const replicaOf = (name: string) =>
    until(`${name} is listed`, () => nodes[0].running.cluster.core.replicas(name)[0]);
  const { nodeName, workload: { id } } = await replicaOf("shop");
  const home = nodes.find(({ name }) => name === nodeName)!, other = nodes.find((node) => node !== home)!;

  await step(t, "an out-of-memory kill is an incident on both nodes", async () => {
    await until(
      "both know that it serves",
      async () => (await cli(other, "apps", "shop")).startsWith("shop: running"),
    );
    assert.match(await cli(other, "apps", "shop"), /\nNo incidents since .* UTC\.\n$/);
    home.engine.oom(id);
    for (const node of nodes) {
      const { failure, response, downtimes } = await ended(node, "shop", "out-of-memory");
      assert.equal(failure, `"web" ran out of memory on node ${home.name} and was killed.`);
      assert.equal(response, "The cluster restarted it.");
      assert.match(
        downtimes.map(({ services, text }) => `${services} ${text}`).join(),
        /^web down for about \d+ s$/,
      );
    }
  });

  await step(t, "a restart on request is none, and a failed update is one", async () => {
    await cli(other, "restart", id);
    await until("both know that it serves again", () =>
      nodes.every(({ running }) => {
        const [{ workload: { restarts, health } }] = running.cluster.core.replicas("shop");
        return restarts === 2 && health === "healthy";
      }));
    await deploy(other, "shop", "web:missing");
    for (const node of nodes) {
      const { failure, response, impact } = await ended(node, "shop", "failed-update");
      assert.match(failure, /^The update to revision 2 failed: replica 1 of "web": .*not found/);
      assert.deepEqual(
        [response, impact],
        ["The cluster rolled back to revision 1.", "There was no outage."],
      );
      const { incidents } = await clientOf(node, HistoryService).listIncidents({ name: "shop" });
      assert.deepEqual(incidents.map(({ count }) => count), [1, 1]);
    }
  });

  await step(t, "a token with a scope gets only the past of its applications", async () => {
    const methods = other.running.methods(HistoryService);
    const value = `Cannot reschedule workload "${id}"`;
    const privateReason = 'the host port "5432" belongs to other/db.1';
    other.running.cluster.events.emit(other.name, { case: "note", value }, { name: "shop", privateReason });
    const seenBy = async (name: string) => {
      const principal = { name, role: "read" as const, scope: name },
        scope = tokenScope(principal, fake({}));
      const context = {
        ...callContext(new AbortController().signal),
        values: createContextValues().set(CLIENT, { principal, host: "", scope }),
      };
      const { events = [] } = await methods.listEvents(create(ListEventsRequestSchema), context);
      const { incidents = [] } = await methods.listIncidents(
        create(ListIncidentsRequestSchema, { name: "shop" }),
        context,
      );
      assert.deepEqual(
        events.filter(({ event }) => event?.case === "note" && event.value.includes("belongs to")),
        [],
      );
      return [[...new Set(events.map(({ name }) => name))].sort(), incidents.length];
    };
    assert.deepEqual(await seenBy("shop"), [["shop", "shop/web.1"], 2]);
    assert.deepEqual(await seenBy("blog"), [["blog", "blog/web.1"], 0]);
  });

  await step(t, "a new application has no incidents of a removed one with its name", async () => {
    const blog = await replicaOf("blog");
    nodes.find(({ name }) => name === blog.nodeName)!.engine.oom(blog.workload.id);
    await ended(other, "blog", "out-of-memory");
    await cli(other, "remove", "blog");
    await deploy(other, "blog", "web:1");
    assert.match(await cli(other, "apps", "blog"), /\nNo incidents since /);
  });

  await step(t, "a node that joins after a shutdown reports all that", async () => {
    await until(
      "the kill is known",
      async () => (await cli(other, "events", "--since", "1h", "--until", "0s")).includes("oom-killed"),
    );
    await home.running.shutDown();
    const { failure, response } = await ended(other, "shop", "node-shutdown");
    assert.equal(failure, `Node ${home.name}, which ran "web", was shut down.`);
    assert.equal(response, `The cluster moved "web" to ${other.name}.`);
    await home[Symbol.asyncDispose]();
    const { host, port } = other.running.cluster.membership.self.address;
    await using joined = await startNodes(["n3"], () => ({ cluster: { joins: [`${host}:${port}`] } }));
    const [n3] = joined.nodes;
    await ended(n3, "shop", "node-shutdown");
    const story =
      /Incidents:\n.* UTC .*\n.*out of memory(.*\n)+.*revision 2 failed(.*\n)+.*was shut down\.\n.*\n.*\n$/;
    for (const args of [["apps", "shop"], ["inspect", "shop/web"]]) {
      assert.match(await cli(n3, ...args), story);
    }
    const events = await until("the events have arrived", async () => {
      const text = await cli(n3, "events", "--since", "7d", "--until", "0s", "shop");
      return text.includes("shutting down") ? text : "";
    });
    assert.match(
      events,
      /oom-killed {2}shop\/web\.1 (.*\n)+.*revision 2 of application "shop" failed(.*\n)+.*member {2}shutting down/,
    );
    assert.doesNotMatch(events, new RegExp(`blog|(?<!snapshot "hypercore-kept-)${id}`));
    assert.equal(await cli(n3, "events", "--since", "7d", "--until", "1d", "shop"), "");
    const soon = new Date(Date.now() + 300).toISOString();
    assert.ok((await cli(n3, "events", "--since", "7d", "--until", soon, "shop")).includes("oom-killed"));
  });
});
