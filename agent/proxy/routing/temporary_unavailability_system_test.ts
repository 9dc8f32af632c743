import assert from "node:assert/strict";
import { once } from "node:events";
import { freePort } from "../../../tests/support/free_port.ts";
import { until } from "../../../tests/support/until.ts";
import { local, pair, type TestNode } from "../hop/test_node.ts";
import { TestRelay } from "../hop/test_relay.ts";
import { openRule, type PathRule } from "../rules/path_rule.ts";
import { answerOf, withSession } from "../testing/http2.ts";
import { echo, exchangeRaw, RawConnection, TestUpstream } from "../testing/support.ts";
import { ANN, basic } from "../testing/users.ts";
import type { Outage, Route, Service } from "../types.ts";

const LONG_MS = 600_000;
const limits = {
  switchWaitMs: LONG_MS,
  staleRouteWaitMs: LONG_MS,
  connectTimeoutMs: LONG_MS,
  elsewhereGraceMs: 10,
};
const SITE = { ":path": "/", ":authority": "a.test" };
const get = (fields = "") => `GET /x/y HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n${fields}\r\n`;
const post = (body: string) => get(`Content-Length: ${body.length}\r\n`).replace("GET", "POST") + body;

/** Gives a node the service at a.test, whose only replica has a route or an outage. */
async function set(
  node: TestNode,
  replica: Route | Outage = { id: "app", aliases: [], hostPort: node.port, reason: "is starting" },
  service: Partial<Service> = {},
): Promise<void> {
  const names = { id: "shop/web", aliases: [], domains: ["a.test"], hostPort: node.port };
  await node.proxy.apply("upstream" in replica ? [replica] : [], {
    outages: "reason" in replica ? [replica] : [],
    services: [{ ...names, isSwitching: true, replicas: [{ id: "app", slot: 1 }], ...service }],
  });
}

function waiting({ proxy }: TestNode, count: number) {
  return until(`${count} requests wait`, async () => (await proxy.stats()).waitingRequests === count);
}

Deno.test("requests wait while a service is temporarily unavailable", async (test) => {
  await using upstream = new TestUpstream(echo);
  await using nodes = await pair(upstream, { limits });
  const { a, b, port } = nodes, here = a.route(local(upstream)), there = a.route(b.asUpstream());
  const refusing = a.route(local({ port: freePort() }));
  const situations: Record<string, [a?: Route, b?: Route]> = {
    "the routes say so": [],
    "the container refuses first": [refusing],
    "the container of another node refuses": [there, refusing],
    "the other node knows first": [there],
    "the other node is gone": [a.route(b.asUpstream({ port: freePort() }))],
  };
  for (const [name, [ofA, ofB]] of Object.entries(situations)) {
    await test.step(`each is delivered once, with its body, if ${name}`, () =>
      Promise.all([set(a, ofA), set(b, ofB)]).then(() =>
        withSession(port, async (session) => {
          const bodies = ["", "small", "0123456789".repeat(10_000)], { hops } = await a.proxy.stats();
          const answers = bodies.map((body) => {
            const stream = session.request({ ...SITE, ":method": "POST", "content-length": body.length });
            stream.end(body);
            return Promise.all([exchangeRaw(port, post(body)), answerOf(stream).then(({ body }) => body)]);
          });
          await waiting(a, 6);
          await Promise.all([set(b, here), set(a, there)]);
          for (const [i, body] of bodies.entries()) {
            for (const text of await answers[i]) {
              assert.ok(text.endsWith(`\r\n\r\n${body}`), text.slice(0, 300));
            }
          }
          assert.equal((await a.proxy.stats()).hops.sent, hops.sent + 6);
        })
      ));
  }

  await test.step("a request that follows on the connection keeps its turn", async () => {
    await set(a, refusing);
    using client = await RawConnection.open(port);
    await client.send(post("first").replace("close", "keep-alive"));
    await waiting(a, 1);
    await client.send(post("second"));
    await set(a, here);
    assert.match(await client.rest(), /^HTTP\/1\.1 200 [^]*firstHTTP\/1\.1 200 [^]*second$/);
  });

  await test.step("a WebSocket opens afterwards", async () => {
    await using server = Deno.serve(
      { hostname: "127.0.0.1", port: 0, onListen() {} },
      (request) => Deno.upgradeWebSocket(request).response,
    );
    await set(a, undefined, { ownsPort: true });
    const socket = new WebSocket(`ws://127.0.0.1:${port}`), opened = once(socket, "open");
    await waiting(a, 1);
    await set(a, a.route(local(server.addr)), { ownsPort: true });
    await opened;
    socket.close();
    await once(socket, "close");
  });

  await test.step("a gRPC call is sent to a new connection, which waits", async () => {
    await using server = Deno.serve(
      { hostname: "127.0.0.1", port: 0, onListen() {} },
      ({ body }) => new Response(body),
    );
    const route = { ...a.route(local(server.addr)), isHttp2: true };
    const call = { ...SITE, ":method": "POST", "content-type": "application/grpc" };
    await set(a, route);
    await withSession(port, async (session) => {
      await answerOf(session.request(call).end("first"));
      await set(a);
      session.request(call).on("error", () => {}).end("second");
      assert.equal((await once(session, "goaway"))[1], 1, "only the first call was processed");
    });
    await withSession(port, async (session) => {
      const answer = answerOf(session.request(call).end("second"));
      await waiting(a, 1);
      await set(a, route);
      assert.equal((await answer).body, "second");
    });
    await set(a, here);
  });

  await test.step("the requests of clients that leave are forgotten", async () => {
    await set(a);
    await withSession(port, async (session) => {
      using client = await RawConnection.open(port);
      await client.send(post("late").slice(0, -4));
      const stream = session.request(SITE, { endStream: true });
      await waiting(a, 2);
      await client.send("late");
      client.conn.close();
      stream.close(8);
      await waiting(a, 0);
    });
  });

  await test.step("a safe request outlasts its client's half-close", async () => {
    await set(a);
    using client = await RawConnection.open(port);
    await client.send(get());
    await (client.conn as Deno.TcpConn).closeWrite();
    await waiting(a, 1);
    await set(a, here);
    assert.match(await client.rest(), /^HTTP\/1\.1 200 /);
  });

  await test.step("one for a workload that is replaced while it wakes reaches the successor", async () => {
    const { sleeping } = b.proxy, asked = Promise.withResolvers<void>();
    await Promise.all([set(a, there), set(b, refusing), sleeping.hold("127.0.0.1", asked.resolve)]);
    const answer = exchangeRaw(port, post("once"));
    await asked.promise;
    await sleeping.refuse("127.0.0.1");
    await waiting(a, 1);
    await set(a, here);
    assert.match(await answer, /^HTTP\/1\.1 200 [^]*once$/);
    await sleeping.release("127.0.0.1");
  });

  await test.step("browsers get a page as soon as the service is down", async () => {
    await set(a);
    const ask = () => exchangeRaw(port, get("Accept: text/html\r\n")), early = ask();
    await waiting(a, 1);
    await set(a, undefined, { isSwitching: false });
    for (const text of [await early, await ask()]) assert.match(text, /^HTTP\/1\.1 503 [^]*try again later/);
  });

  await test.step("one that was admitted under other protections is admitted anew", async () => {
    const rules = (rule: Partial<PathRule>) => ({
      rules: [{ ...openRule("a.test"), stripPrefixes: ["/x"], removesAuthorization: true, ...rule }],
    });
    for (const protections of [undefined, "01"]) {
      await set(a, { ...there, protections }, rules({}));
      await set(b, { ...here, protections: "02" }, rules({ users: [ANN] }));
      await withSession(port, async (session) => {
        const [stranger, ann] = ["", `Authorization: ${basic("ann:sesame")}\r\n`].map((field) =>
          exchangeRaw(port, get(field))
        );
        const stream = answerOf(session.request(SITE, { endStream: true }));
        await waiting(a, 3);
        await set(a, { ...there, protections: "02" }, rules({ users: [ANN] }));
        assert.match(await stranger, /^HTTP\/1\.1 401 /);
        assert.equal((await stream).headers[":status"], 401);
        assert.match(await ann, /^HTTP\/1\.1 200 [^]*GET \/y (?![^]*Authorization)/);
      });
    }
  });

  await test.step("of those sent to a silently dead node, only the safe ones are repeated", async () => {
    let asked = 0;
    await using hanging = new TestUpstream(async (connection) => {
      await connection.until(/\r\n\r\n/);
      asked++;
      await connection.rest();
    });
    await using link = new TestRelay(b.asUpstream());
    await set(b, b.route(local(hanging)));
    await set(a, a.route(b.asUpstream({ hostname: "127.0.0.1", port: link.port })));
    const [safe, unsafe] = [get(), post("once")].map((text) => exchangeRaw(port, text));
    await until("both are delivered", () => asked === 2);
    link.stall();
    await set(a, { id: "app", aliases: [], hostPort: port, reason: "is lost", isLost: true });
    await waiting(a, 1);
    await set(a, here);
    assert.match(await safe, /^HTTP\/1\.1 200 /);
    link.cut();
    assert.match(await unsafe, /^HTTP\/1\.1 502 /);
  });

  await test.step("a new route ends the attempt to connect to a silent node", async () => {
    await using silent = new TestUpstream(async (connection) => void await connection.rest());
    await set(a, a.route(b.asUpstream({ hostname: "127.0.0.1", port: silent.port })));
    const answer = exchangeRaw(port, post("once"));
    await until("the node is dialled", () => silent.accepted > 0);
    await set(a, here);
    assert.match(await answer, /^HTTP\/1\.1 200 [^]*once$/);
  });

  await test.step("one that the container drops is repeated once, if it is safe", async () => {
    for (const isRemote of [false, true]) {
      await using dropping = new TestUpstream(async (connection) => void await connection.until(/\r\n\r\n/));
      const route = a.route(local(dropping));
      await Promise.all([set(a, isRemote ? there : route), set(b, route)]);
      for (const [text, accepted] of [[post("once"), 1], [get(), 3]] as const) {
        assert.match(await exchangeRaw(port, text), /^HTTP\/1\.1 502 /);
        assert.equal(dropping.accepted, accepted);
      }
    }
  });
  for (const { proxy } of [a, b]) assert.equal((await proxy.stats()).faults, 0);
});
