import assert from "node:assert/strict";
import { MAX_RELAYED, Relay } from "../../../runtime/sandbox/program/relay.ts";
import { freePort } from "../../../tests/support/free_port.ts";
import { until } from "../../../tests/support/until.ts";
import { local, TestNode } from "../hop/test_node.ts";
import { HTTPS_PORT } from "../limits.ts";
import { answerOf, withSession } from "../testing/http2.ts";
import { echo, exchangeRaw, RawConnection, TestUpstream } from "../testing/support.ts";
import type { Route, RoutedSandbox } from "../types.ts";
import { E2B_ROUTE_ID, ENVD_PORT } from "./hosts.ts";

const BASE = "apps.test";
const WORKLOAD = "0123456789ab";
const ID = `${WORKLOAD}00112233445566778899`;
const KEYS = { greeting: "a".repeat(32), answer: "b".repeat(32) };
const HIDDEN = { aliases: [], isHidden: true, hostPort: HTTPS_PORT };

/** Two proxies. The sandbox is on `own`, and its loopback is that of the test. */
async function openScene() {
  await using stack = new AsyncDisposableStack();
  const port = freePort();
  const front = stack.use(await TestNode.open({ node: "a", address: "127.0.0.1", port }));
  const own = stack.use(await TestNode.open({ node: "b", address: "127.0.0.2", port: freePort() }));
  const [agent, tenant, server] = [1, 2, 3].map(() => stack.use(new TestUpstream(echo)));
  const listener = stack.use(Deno.listen({ hostname: "127.0.0.1", port: 0 }));
  new Relay(() => listener).open(KEYS);
  const route = async (sandbox: Partial<RoutedSandbox> = {}, e2bHosts = ["api", "previews"]) => {
    const routes = (node: TestNode, preview: Pick<Route, "upstream" | "sandbox">): Route[] => [
      { ...HIDDEN, id: E2B_ROUTE_ID, upstream: local(agent), proxyKey: "key" },
      { ...HIDDEN, id: WORKLOAD, ...preview },
      // This workload claims E2B's host names in every way.
      {
        id: "tenant",
        aliases: ["api", `${server.port}-${ID}`, `${ENVD_PORT}-${ID}`],
        domains: [`*.${BASE}`, `api.${BASE}`],
        ownsPort: true,
        hostPort: node.port,
        upstream: local(tenant),
      },
    ];
    const options = { closedPorts: [HTTPS_PORT] };
    await front.proxy.apply(routes(front, { upstream: own.asUpstream() }), options);
    const routed = { id: ID, trafficToken: "", isPaused: false, keys: KEYS, ...sandbox };
    await own.proxy.apply(routes(own, { upstream: local(listener.addr), sandbox: routed }), options);
    for (const { proxy } of [front, own]) await proxy.setSiteSettings({ baseDomain: BASE, e2bHosts });
  };
  await route();
  const get = (label: string, lines = "") =>
    exchangeRaw(
      port,
      `GET /a/../b?c HTTP/1.1\r\nHost: ${label}.${BASE}\r\n${lines}Connection: close\r\n\r\n`,
    );
  const owned = stack.move();
  const relayPort = listener.addr.port;
  return {
    front,
    own,
    agent,
    tenant,
    server,
    relayPort,
    route,
    get,
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}

function bodyOf(response: string): unknown {
  return JSON.parse(response.split("\r\n\r\n")[1]);
}

Deno.test("the proxy serves E2B's host names", async (t) => {
  await using scene = await openScene();
  const { front, own, agent, tenant, server, route, get } = scene;
  const preview = `${server.port}-${ID}`;
  const notFound = { code: 502, message: "The sandbox was not found" };

  await t.step("the SDKs' calls reach the agent, with the proxy's key and the true address", async () => {
    for (const label of ["api", `${ENVD_PORT}-${ID}`]) {
      const response = await get(label, "Hypercore-Proxy-Key: forged\r\nX-Real-IP: 192.0.2.1\r\n");
      assert.match(response, /Hypercore-Proxy-Key: key\r\nX-Real-IP: 127\.0\.0\.1\r\n/);
      assert.doesNotMatch(response, /forged|192\.0\.2\.1/);
    }
    assert.equal(agent.accepted, 1);
  });

  await t.step("a preview reaches its port through another node, with its path unchanged", async () => {
    await using other = new TestUpstream(async (connection) => {
      await connection.until(/\r\n\r\n/);
      await connection.send("HTTP/1.1 200 OK\r\n\r\nuntil the end");
    });
    assert.match(await get(preview), /^HTTP\/1.1 200 [^]*\r\nGET \/a\/\.\.\/b\?c HTTP/);
    assert.match(await get(`${other.port}-${ID}`), /until the end/);
    await withSession(front.port, async (session) => {
      const stream = session.request({ ":method": "POST", ":path": "/", ":authority": `${preview}.${BASE}` });
      assert.match((await answerOf(stream.end("sent"))).body, /^POST \/ HTTP/);
    });
    assert.equal(server.accepted, 1, "the connection to a port is reused");
  });

  await t.step("an upgraded connection carries bytes both ways", async () => {
    await using sockets = new TestUpstream(async (connection) => {
      await connection.until(/\r\n\r\n/);
      await connection.send("HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n");
      await connection.send(`${await connection.until(/ping/)} pong`);
    });
    using client = await RawConnection.open(front.port);
    const host = `${sockets.port}-${ID}.${BASE}`;
    await client.send(`GET / HTTP/1.1\r\nHost: ${host}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n`);
    await client.until(/^HTTP\/1.1 101 [^]*\r\n\r\n/);
    await client.send("ping");
    assert.equal(await client.rest(), "ping pong");
  });

  await t.step("a wrong id, a closed port and a paused sandbox get E2B's errors", async () => {
    const port = freePort();
    const message = "The sandbox is running but port is not open";
    assert.deepEqual(bodyOf(await get(`${port}-${ID}`)), { code: 502, message, sandboxId: ID, port });
    assert.deepEqual(bodyOf(await get(`${preview.slice(0, -1)}f`)), { ...notFound, sandboxId: WORKLOAD });
    assert.deepEqual(bodyOf(await get(`80-${"f".repeat(32)}`)), { ...notFound, sandboxId: "f".repeat(12) });
    for (const port of [0, 65_536]) {
      assert.match(await get(`${port}-${ID}`), /^HTTP\/1.1 404 [^]*is not a port/);
    }
    await route({ isPaused: true });
    assert.deepEqual(bodyOf(await get(preview)), { ...notFound, sandboxId: ID });
  });

  await t.step("a private preview needs its token, which neither wakes nor reaches the sandbox", async () => {
    await route({ trafficToken: "secret" });
    let requests = 0;
    await own.proxy.sleeping.hold("127.0.0.1", () => requests++);
    for (const lines of ["", "E2b-Traffic-Access-Token: secreT\r\n"]) {
      assert.match(await get(preview, lines), /^HTTP\/1.1 403 /);
    }
    assert.equal(requests, 0);
    const response = get(preview, "E2b-Traffic-Access-Token: secret\r\n");
    await until("the agent is asked", () => requests === 1);
    await own.proxy.sleeping.release("127.0.0.1");
    assert.match(await response, /^HTTP\/1.1 200 /);
    assert.doesNotMatch(await response, /secret/);
  });

  await t.step("no request reaches a relay that lacks the sandbox's answer", async () => {
    const [id, before] = [`${WORKLOAD}${"e".repeat(20)}`, server.accepted];
    await route({ id, keys: { ...KEYS, answer: "c".repeat(32) } });
    assert.match(await get(`${server.port}-${id}`), /^HTTP\/1.1 502 /);
    await until("the relay has connected, and got no request", () => server.accepted === before + 1);
  });

  await t.step("a host name that is turned off reaches nothing", async () => {
    await route({}, ["api"]);
    assert.match(await get(preview), /^HTTP\/1.1 404 [^]*lacks \\"previews\\"/);
    await route({}, ["previews"]);
    assert.match(await get(`${ENVD_PORT}-${ID}`), /^HTTP\/1.1 404 [^]*lacks \\"api\\"/);
    assert.equal(tenant.accepted, 0, "no workload has shadowed a host name");
    assert.match(await get("api"), /^HTTP\/1.1 200 /);
    assert.equal(tenant.accepted, 1, "a workload may be named api while that host name is off");
  });

  await t.step("the relay closes a connection with a wrong greeting", async () => {
    const greeting = "c".repeat(32) + String(server.port).padStart(5, "0");
    assert.equal(await exchangeRaw(scene.relayPort, greeting), "");
  });
});

Deno.test("the relay closes the connections beyond MAX_RELAYED", async () => {
  using stack = new DisposableStack();
  const listener = stack.use(Deno.listen({ hostname: "127.0.0.1", port: 0 }));
  new Relay(() => listener).open(KEYS);
  const open = async () => stack.use(await RawConnection.open(listener.addr.port));
  for (let count = 1; count < MAX_RELAYED; count++) await open();
  const [last, further] = [await open(), await open()];
  assert.equal(await further.rest(), "");
  await last.send(KEYS.greeting + String(freePort()).padStart(5, "0"));
  assert.equal(await last.rest(), `${KEYS.answer}-`);
});
