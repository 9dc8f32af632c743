import assert from "node:assert/strict";
import type { ClientHttp2Session } from "node:http2";
import { local, pair, TestNode } from "../hop/test_node.ts";
import { answerOf, withSession } from "../testing/http2.ts";
import { echo, RawConnection, TestUpstream } from "../testing/support.ts";
import { openRule } from "./path_rule.ts";

const SETTINGS = { baseDomain: "localhost", trustedProxies: ["127.0.0.0/8"] };
const VISITOR = "203.0.113.1";
const NEIGHBOR = "192.168.1.2";

/** Returns the status of a request that a trusted proxy forwards for `client`, and checks that HTTP/2 gets the same. */
async function statusOf(port: number, { host, client }: { host: string; client: string }): Promise<number> {
  using connection = await RawConnection.open(port, "127.0.0.1");
  await connection.send(`GET / HTTP/1.1\r\nHost: ${host}\r\nX-Forwarded-For: ${client}\r\n\r\n`);
  const status = Number((await connection.until(/\r\n\r\n/)).split(" ")[1]);
  await withSession(port, async (session) => assert.equal(await ask(session, { host, client }), status));
  return status;
}

async function ask(session: ClientHttp2Session, { host, client }: { host: string; client: string }) {
  const fields = { ":path": "/", ":authority": host, "x-forwarded-for": client };
  return (await answerOf(session.request(fields, { endStream: true }))).headers[":status"];
}

Deno.test("private names are unknown to the internet until a base URL is set", async () => {
  await using upstream = new TestUpstream(echo);
  await using nodes = await pair(upstream, SETTINGS);
  const { a, b, port } = nodes;
  const common = { hostPort: port, isPrivate: true, replicas: [{ id: "app", slot: 1 }] };
  await a.proxy.apply([{ ...a.route(b.asUpstream()), isPrivate: true }], {
    services: [
      { ...common, id: "shop/web", aliases: ["shop"] },
      { ...common, id: "shop/ruled", aliases: ["ruled"], rules: [openRule("")] },
    ],
    outages: [{ id: "down", aliases: [], hostPort: port, isPrivate: true, reason: "does not run" }],
  });
  const hosts = ["app", "web.localhost", "shop", "SHOP.localhost.", "ruled", "down"];
  const statuses = (client: string) => Promise.all(hosts.map((host) => statusOf(port, { host, client })));
  const served = [200, 200, 200, 200, 200, 503];
  assert.deepEqual(await statuses(VISITOR), hosts.map(() => 404));
  assert.deepEqual(await statuses(NEIGHBOR), served);
  await a.proxy.setSiteSettings({ ...SETTINGS, areUrlsPublic: true });
  assert.deepEqual(await statuses(VISITOR), served);
});

Deno.test("a visitor neither wakes a private HTTP/2 service nor shares a connection to it", async () => {
  await using server = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen() {} }, () => new Response());
  await using node = await TestNode.open(SETTINGS);
  const { proxy, port } = node;
  await proxy.apply([{
    ...node.route(local(server.addr)),
    isPrivate: true,
    isHttp2: true,
  }]);
  let wakes = 0;
  await proxy.sleeping.hold("127.0.0.1", () => wakes++);
  assert.equal(await statusOf(port, { host: "app", client: VISITOR }), 404);
  assert.equal(wakes, 0);
  await proxy.sleeping.release("127.0.0.1");
  await withSession(port, async (session) => {
    assert.equal(await ask(session, { host: "app", client: NEIGHBOR }), 200);
    assert.equal(await ask(session, { host: "app", client: VISITOR }), 404);
  });
});
