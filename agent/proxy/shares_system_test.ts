import assert from "node:assert/strict";
import { writeAll } from "../../runtime/lib/streams.ts";
import { freePort } from "../../tests/support/free_port.ts";
import { until } from "../../tests/support/until.ts";
import { local, TestNode } from "./hop/test_node.ts";
import { joinBytes } from "./http1/bytes.ts";
import {
  encodeFrame,
  encodeHeaders,
  encodeSettings,
  Flag,
  FrameType,
  PREFACE,
  Setting,
} from "./http2/frames.ts";
import { encodeFields } from "./http2/hpack.ts";
import { DEFAULT_LIMITS, type ProxyLimits, workerLimits } from "./limits.ts";
import { RawConnection, TestUpstream } from "./testing/support.ts";
import type { Route, Upstream } from "./types.ts";

/** Size of the pool under test. */
const POOL = 6;
/** Addresses of two clients. */
const GREEDY = "127.0.0.1", VISITOR = "::1";
const NEVER_MS = 3_600_000;
const PATIENT = {
  handshakeTimeoutMs: NEVER_MS,
  headTimeoutMs: NEVER_MS,
  connectTimeoutMs: NEVER_MS,
  responseTimeoutMs: NEVER_MS,
};

/**
 * Two nodes. `b` runs the workloads `slow` and `shop`, which answer only requests for `/`. `a` serves both, and runs them itself unless `b` has limits.
 * `slow` also has a port of its own and a published one there.
 */
async function scene(
  limits: { a?: Partial<ProxyLimits>; b?: Partial<ProxyLimits> },
  { isHttp2 = false } = {},
) {
  await using stack = new AsyncDisposableStack();
  const serve = async (connection: RawConnection) => {
    await connection.until(/GET \/ |PING/);
    await connection.send("HTTP/1.1 200 OK\r\nContent-Length: 4\r\nConnection: close\r\n\r\ndone");
  };
  const upstreams = { slow: stack.use(new TestUpstream(serve)), shop: stack.use(new TestUpstream(serve)) };
  const [port, ownPort, published] = [freePort(), freePort(), freePort()];
  const a = stack.use(
    await TestNode.open({
      node: "a",
      port,
      bindHosts: [GREEDY, VISITOR],
      limits: { ...PATIENT, ...limits.a },
    }),
  );
  const b = limits.b &&
    stack.use(
      await TestNode.open({ node: "b", address: "127.0.0.2", port, limits: { ...PATIENT, ...limits.b } }),
    );
  const routes = (via?: Upstream): Route[] =>
    Object.entries(upstreams).map(([id, upstream]) => (
      { id, aliases: [], hostPort: port, upstream: via ?? local(upstream), isHttp2: isHttp2 && id === "slow" }
    ));
  await b?.proxy.apply(routes());
  const [slow, shop] = routes(b?.asUpstream());
  assert.deepEqual(await a.proxy.apply([slow, shop, { ...slow, hostPort: ownPort, ownsPort: true }]), []);
  const targets = [{ id: "slow", address: "127.0.0.1" }];
  await a.proxy.applyRelays({
    workloads: [],
    published: [{ hostPort: published, protocol: "tcp", port: upstreams.slow.port, targets }],
  });
  const open = async (to: number, text: string | Uint8Array, from = GREEDY) => {
    const client = owned.use(await RawConnection.open(to, from));
    await (typeof text === "string" ? client.send(text) : writeAll(client.conn, text));
    return client;
  };
  /** Fills a pool with connections that reach `slow`. */
  const fill = async (to: number, text: string, count = POOL) => {
    const clients: RawConnection[] = [];
    while (clients.length < count) {
      clients.push(await open(to, text));
      await until("the workload has the connection", () => upstreams.slow.accepted === clients.length);
    }
    return clients;
  };
  const owned = stack.move();
  return {
    a,
    b,
    port,
    ownPort,
    published,
    upstreams,
    open,
    fill,
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}

const request = (host: string, path = "/") =>
  `GET ${path} HTTP/1.1\r\nHost: ${host}\r\nConnection: close\r\n\r\n`;
const HANGING = request("slow", "/never");
const DONE = /^HTTP\/1\.1 200 [^]*done$/;

Deno.test("rule 8: a client that fills a pool with requests keeps nobody else out", async (t) => {
  const pools: [what: string, limits: Parameters<typeof scene>[0], hosts: string[]][] = [
    ["client connections", { a: { maxConnections: POOL } }, ["shop", "slow"]],
    ["all pools together", { a: { maxTotal: POOL } }, ["shop", "slow"]],
    ["connections to a workload", { a: { maxUpstreamConnections: POOL } }, ["slow"]],
    ["streams to another node", { a: { maxUpstreamConnections: POOL }, b: {} }, ["shop", "slow"]],
    ["streams from other nodes", { b: { maxHopConnections: POOL } }, ["shop", "slow"]],
  ];
  for (const [what, limits, hosts] of pools) {
    for (const host of hosts) {
      await t.step(`${what}: ${host === "shop" ? "another workload" : "another client"}`, async () => {
        await using nodes = await scene(limits);
        await nodes.fill(nodes.port, HANGING);
        const visitor = await nodes.open(nodes.port, request(host), host === "shop" ? GREEDY : VISITOR);
        assert.match(await visitor.rest(), DONE);
        assert.equal((await nodes.a.proxy.stats()).faults, 0);
      });
    }
  }
});

Deno.test("rule 8: idle connections to an own port keep nobody from other sites", async () => {
  await using nodes = await scene({ a: { maxConnections: POOL } });
  for (let n = 0; n < POOL; n++) await nodes.open(nodes.ownPort, "");
  await until("the pool is full", async () => (await nodes.a.proxy.stats()).openConnections === POOL);
  assert.match(await (await nodes.open(nodes.port, request("shop"))).rest(), DONE);
  assert.equal((await nodes.a.proxy.stats()).evictedConnections, 1);
});

Deno.test("rule 8: unfinished request heads keep nobody out", async () => {
  await using nodes = await scene({ a: { maxConnections: POOL } });
  for (let n = 0; n < 3 * POOL; n++) await nodes.open(nodes.port, "GET / HTTP/1.1\r\n");
  assert.match(await (await nodes.open(nodes.port, request("shop"))).rest(), DONE);
});

Deno.test("rule 8: a client that fills the pool of relays keeps no other client out", async () => {
  await using nodes = await scene({ a: { maxRelays: POOL } });
  await nodes.fill(nodes.published, "");
  assert.equal(await (await nodes.open(nodes.published, "PING")).rest(), "");
  assert.match(await (await nodes.open(nodes.published, "PING", VISITOR)).rest(), DONE);
});

Deno.test("rule 8: a client that fills the pool of UDP clients evicts only itself", async () => {
  await using nodes = await scene({ a: { maxDatagramClients: POOL } });
  using sockets = new DisposableStack();
  const udp = (hostname: string) =>
    sockets.adopt(Deno.listenDatagram({ transport: "udp", hostname, port: 0 }), (socket) => socket.close());
  const workload = udp("127.0.0.1");
  const targets = [{ id: "dns", address: "127.0.0.1" }];
  const { port } = workload.addr as Deno.NetAddr;
  const published = [{ hostPort: nodes.published, protocol: "udp" as const, port, targets }];
  assert.deepEqual(await nodes.a.proxy.applyRelays({ workloads: [], published }), []);
  /** Sends a datagram, and returns the address of its relay. */
  const send = async (client: Deno.DatagramConn) => {
    await client.send(Uint8Array.of(1), { transport: "udp", hostname: "127.0.0.1", port: nodes.published });
    return (await workload.receive())[1];
  };
  const visitor = udp("127.0.0.3");
  const relay = await send(visitor);
  for (let n = 0; n < 3 * POOL; n++) await send(udp(GREEDY));
  assert.deepEqual(await send(visitor), relay);
  assert.equal((await nodes.a.proxy.stats()).evictedConnections, 2 * POOL + 1);
});

/** Returns all that an HTTP/2 client sends for `count` requests. */
function http2Requests(count: number, { host, path }: { host: string; path: string }): Uint8Array {
  const head = encodeFields([[":method", "GET"], [":scheme", "http"], [":path", path], [":authority", host]]);
  const acknowledgement = { type: FrameType.Settings, flags: Flag.Ack, stream: 0, payload: new Uint8Array() };
  const requests = Array.from({ length: count }, (_, i) => encodeHeaders(2 * i + 1, head, true));
  return joinBytes([PREFACE, encodeSettings([]), encodeFrame(acknowledgement), ...requests]);
}

Deno.test("rule 8: a client that fills the pool of HTTP/2 streams keeps nobody out", async () => {
  for (const isHttp2 of [false, true]) {
    await using nodes = await scene({ a: { maxOpenStreams: POOL } }, { isHttp2 });
    // A connection that the proxy serves itself has one more place.
    const count = isHttp2 ? POOL : POOL - 1;
    const greedy = await nodes.open(nodes.port, http2Requests(count, { host: "slow", path: "/never" }));
    await until("the requests arrive", () => nodes.upstreams.slow.accepted === (isHttp2 ? 1 : count));
    await until("all are counted", async () => (await nodes.a.proxy.stats()).bytesIn > 0);
    assert.equal((await nodes.a.proxy.stats()).evictedConnections, 0);
    await (await nodes.open(nodes.port, http2Requests(1, { host: "shop", path: "/" }))).until(/done/);
    await greedy.rest();
    assert.equal((await nodes.a.proxy.stats()).evictedConnections, 1);
  }
});

Deno.test("rule 8: responses that an HTTP/2 client does not accept count as its streams", async () => {
  await using nodes = await scene({ a: { maxOpenStreams: POOL } });
  const head = encodeFields([
    [":method", "GET"],
    [":scheme", "http"],
    [":path", "/"],
    [":authority", "shop"],
  ]);
  const client = await nodes.open(
    nodes.port,
    joinBytes([PREFACE, encodeSettings([[Setting.InitialWindowSize, 0]])]),
  );
  for (let n = 1; n < POOL; n++) {
    await writeAll(client.conn, encodeHeaders(2 * n - 1, head, true));
    await until("the workload has answered", async () => (await nodes.a.proxy.stats()).requests["2xx"] === n);
  }
  await writeAll(client.conn, encodeHeaders(2 * POOL - 1, head, true));
  await until("the connection is closed", async () => (await nodes.a.proxy.stats()).evictedConnections === 1);
});

Deno.test("rule 8: a client that fills the waits for a sleeping workload keeps nobody out", async () => {
  await using nodes = await scene({ a: { maxHeldRequests: POOL } });
  const { sleeping } = nodes.a.proxy;
  await sleeping.hold("127.0.0.1", () => {});
  const answers: Promise<string>[] = [];
  while (answers.length < POOL) answers.push((await nodes.open(nodes.port, request("slow"))).rest());
  await until("the requests wait", async () => (await sleeping.use("127.0.0.1")).inUse === POOL);
  const visitor = await nodes.open(nodes.port, request("slow"), VISITOR);
  assert.match(
    await Promise.race([...answers, visitor.rest()]),
    /^HTTP\/1\.1 503 [^]*too many requests wait/,
  );
  await sleeping.release("127.0.0.1");
  assert.match(await visitor.rest(), DONE);
  assert.equal((await Promise.all(answers)).filter((answer) => DONE.test(answer)).length, POOL - 1);
});

Deno.test("the pools are full before a low limit of open files is reached", () => {
  const of = (openFiles: number) => {
    const { maxTotal, maxHopOpenings } = workerLimits(DEFAULT_LIMITS, { workers: 2, openFiles });
    return [maxTotal, maxHopOpenings];
  };
  assert.deepEqual(of(1_048_576), [DEFAULT_LIMITS.maxTotal / 2, DEFAULT_LIMITS.maxHopOpenings / 2]);
  assert.deepEqual(of(9_600), [1_600, 300]);
});
