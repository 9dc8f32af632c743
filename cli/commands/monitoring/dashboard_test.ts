import assert from "node:assert/strict";
import { Code, createClient } from "@connectrpc/connect";
import { createConnectTransport } from "@connectrpc/connect-node";
import { startNodes } from "../../../tests/cluster/nodes.ts";
import { DashboardService } from "../../../proto/gen/hypercore/v1/dashboard_pb.ts";
import { connectApi } from "../../client/mod.ts";
import { openTunnel } from "./dashboard.ts";

const TOKEN = "0123456789abcdef0123456789abcdef";

/** The connection pool of the HTTP/2 client closes after an idle time, so this test does not wait for it. */
const leaks = { sanitizeOps: false, sanitizeResources: false };

/** Logs in as the page does. Returns the headers of its further requests. */
async function logIn(origin: string, code: string): Promise<Record<string, string> | undefined> {
  const headers = { authorization: `Bearer ${code}`, origin };
  const response = await fetch(`${origin}/login`, { method: "POST", headers });
  const { key } = await response.json();
  if (!response.ok) return undefined;
  const cookie = response.headers.get("set-cookie")!.split(";")[0];
  return { cookie, "hypercore-session": key, origin };
}

Deno.test({ ...leaks, name: "the tunnel serves the dashboard of a remote agent to one login" }, async () => {
  const parts = { token: TOKEN } as never;
  await using cluster = await startNodes(["n1"], () => ({ config: { insecure: false }, parts }));
  const [{ running }] = cluster.nodes;
  const options = { api: `http://127.0.0.1:${running.apiAddress.port}`, token: TOKEN };
  const connections: (() => void)[] = [];
  const io = { onConnect: (close: () => void) => connections.push(close) };
  await using tunnel = await openTunnel(connectApi(options as never, io as never));
  const { origin, hash } = new URL(tunnel.link);
  const code = hash.slice("#login=".length);
  assert.match(await (await fetch(origin)).text(), /<title>Hypercore/);

  const headers = await logIn(origin, code);
  assert.ok(headers);
  assert.equal(await logIn(origin, code), undefined, "a code is valid once");
  const transport = createConnectTransport({ baseUrl: origin, httpVersion: "1.1" });
  const names = async (headers: Record<string, string>) => {
    for await (const { nodes } of createClient(DashboardService, transport).watch({}, { headers })) {
      return nodes.map(({ name }) => name);
    }
  };
  assert.deepEqual(await names(headers), ["n1"]);
  await assert.rejects(names({ ...headers, origin: "http://127.0.0.1:1" }));
  await assert.rejects(names({ ...headers, "hypercore-session": "x" }));
  const dashboard = createClient(DashboardService, transport);
  await assert.rejects(dashboard.createLogin({}, { headers }), { code: Code.PermissionDenied });

  const updates = dashboard.watch({}, { headers })[Symbol.asyncIterator]();
  await updates.next();
  assert.equal((await fetch(`${origin}/logout`, { method: "POST", headers })).status, 204);
  await assert.rejects(async () => {
    while (!(await updates.next()).done);
  });
  await assert.rejects(names(headers), { code: Code.Unauthenticated });
  for (const close of connections) close();
});
