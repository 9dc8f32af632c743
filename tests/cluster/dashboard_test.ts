import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { Code, createClient } from "@connectrpc/connect";
import { createConnectTransport } from "@connectrpc/connect-node";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { DashboardService, type DashboardUpdate } from "../../proto/gen/hypercore/v1/dashboard_pb.ts";
import { until } from "../support/until.ts";
import { startNodes, type TestNode } from "./nodes.ts";

const TOKEN = "0123456789abcdef0123456789abcdef";

/** Returns the origin of a node's HTTP API. */
function originOf({ running }: TestNode): string {
  return `http://127.0.0.1:${running.httpAddress.port}`;
}

/** Returns the headers of a logged-in browser. */
async function logIn(node: TestNode): Promise<Record<string, string>> {
  const response = await fetch(`${originOf(node)}/login`, {
    method: "POST",
    headers: { authorization: `Bearer ${TOKEN}`, origin: originOf(node) },
  });
  const { key } = await response.json();
  const cookie = response.headers.get("set-cookie")!.split(";")[0];
  return { cookie, "hypercore-session": key, origin: originOf(node), "sec-fetch-site": "same-origin" };
}

/** Follows the cluster as the dashboard does. Returns its latest state by name. */
function follow(node: TestNode, headers: Record<string, string>, signal: AbortSignal) {
  const transport = createConnectTransport({ baseUrl: originOf(node), httpVersion: "1.1" });
  const seen = { nodes: new Map<string, string>(), workloads: new Map<string, string>(), events: 0 };
  const names = new Map<string, string>();
  const apply = ({ nodes, workloads, gone, events }: DashboardUpdate) => {
    for (const { id, name } of workloads) names.set(id, name);
    for (const { name, status } of nodes) seen.nodes.set(name, status);
    for (const { name, status } of workloads) seen.workloads.set(name, status);
    for (const id of gone) seen.workloads.delete(names.get(id)!);
    seen.events += events.length;
  };
  const end = (async () => {
    for await (
      const update of createClient(DashboardService, transport).watch({}, { headers, signal })
    ) apply(update);
  })();
  return { seen, end };
}

Deno.test("a logged-in browser follows the cluster, a foreign page does not", async () => {
  const parts = { token: TOKEN } as never;
  await using cluster = await startNodes(["n1", "n2"], () => ({ config: { insecure: false }, parts }));
  const [n1, n2] = cluster.nodes;
  const headers = await logIn(n1);
  const { calls } = n1.running;
  const spawn = (name: string) => calls.spawn(create(VmSpawnRequestSchema, { name, imageRef: "web:1" }));
  const before = await spawn("before");

  const stop = new AbortController();
  const { seen, end } = follow(n1, headers, stop.signal);
  await until("the first state arrives", () => seen.workloads.has("before") && seen.nodes.size === 2);
  assert.equal(seen.events > 0, true);
  await spawn("after");
  await until("a new workload arrives", () => seen.workloads.get("after") === "running");
  await calls.stop(before.id);
  await until("a stopped workload disappears", () => !seen.workloads.has("before"));
  await n2[Symbol.asyncDispose]();
  await until("a node has left", () => seen.nodes.get("n2") === "left");
  stop.abort();
  await assert.rejects(end, /aborted/);

  const refused: { with: Record<string, string>; code: Code }[] = [
    { with: { origin: "http://127.0.0.1:8080" }, code: Code.PermissionDenied },
    { with: { "sec-fetch-site": "cross-site" }, code: Code.PermissionDenied },
    { with: { cookie: "" }, code: Code.Unauthenticated },
    { with: { "hypercore-session": "x" }, code: Code.Unauthenticated },
  ];
  for (const each of refused) {
    const { end } = follow(n1, { ...headers, ...each.with }, AbortSignal.timeout(60_000));
    await assert.rejects(end, { code: each.code });
  }
});
