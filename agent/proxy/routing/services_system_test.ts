import assert from "node:assert/strict";
import { once } from "node:events";
import { freePort } from "../../../tests/support/free_port.ts";
import { local, TestNode } from "../hop/test_node.ts";
import { answerOf, withSession } from "../testing/http2.ts";
import { exchangeRaw, RawConnection, TestUpstream } from "../testing/support.ts";
import type { Route, Service, Upstream } from "../types.ts";

/** A timeout that a successful test does not reach, milliseconds. */
const NEVER_MS = 600_000;

/** Responds to each request with a text, and to POST once the body has arrived. */
function answering(text: string): TestUpstream {
  return new TestUpstream(async (connection) => {
    for (;;) {
      if (/^POST/.test(await connection.until(/\r\n\r\n/))) await connection.until(/^hello/);
      await connection.send(`HTTP/1.1 200 OK\r\nContent-Length: ${text.length}\r\n\r\n${text}`);
    }
  });
}

function route(hostPort: number, id: string, upstream: Upstream): Route {
  return { id, aliases: [], hostPort, upstream };
}

/** Returns the service `shop/web` with these replicas. */
function service(hostPort: number, ...ids: string[]): Service {
  const replicas = ids.map((id, at) => ({ id, slot: at + 1 }));
  return { id: "shop/web", aliases: ["web-shop"], hostPort, replicas };
}

/** Sends a request with an effect on a new connection. Returns the body of the response. */
async function post(port: number, host = "web-shop"): Promise<string> {
  const answer = await exchangeRaw(
    port,
    `POST / HTTP/1.1\r\nHost: ${host}\r\nContent-Length: 5\r\nConnection: close\r\n\r\nhello`,
  );
  assert.match(answer, /^HTTP\/1\.1 200 /);
  return answer.slice(answer.indexOf("\r\n\r\n") + 4);
}

/** Returns the different responses to some requests. */
async function answers(port: number): Promise<string[]> {
  return [...new Set(await Promise.all(Array.from({ length: 40 }, () => post(port))))].sort();
}

Deno.test("requests reach all replicas of a service on any node, except failed ones", async () => {
  await using here = answering("a");
  await using there = answering("b");
  await using stopped = new AsyncDisposableStack();
  const next = stopped.use(answering("c"));
  await using one = await TestNode.open({ node: "one" });
  const { port } = one;
  await using two = await TestNode.open({ node: "two", address: "127.0.0.2", port });
  const own = [route(port, "b", local(there)), route(port, "c", local(next))];
  const services = [service(port, "a", "b", "c")];
  await two.proxy.apply([route(port, "a", one.asUpstream()), ...own], { services });
  const remote = own.map(({ id }) => route(port, id, two.asUpstream()));
  await one.proxy.apply([route(port, "a", local(here)), ...remote], { services });
  assert.deepEqual(await answers(port), ["a", "b", "c"]);
  for (const id of ["a", "b", "c"]) assert.equal(await post(port, id), id);

  await stopped.disposeAsync();
  await one.proxy.apply([route(port, "a", { ...local(here), port: freePort() }), ...remote], { services });
  assert.deepEqual(await answers(port), ["b"]);
});

Deno.test("after a switch kept connections use the new replicas, and requests in flight complete", async () => {
  const arrived = Promise.withResolvers<void>(), released = Promise.withResolvers<void>();
  await using old = new TestUpstream(async (connection) => {
    for (;;) {
      const head = await connection.until(/\r\n\r\n/);
      if (/slow/.test(head)) {
        arrived.resolve();
        await released.promise;
      }
      await connection.send("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nold");
    }
  });
  await using next = answering("new");
  await using node = await TestNode.open();
  const { port, proxy } = node;
  const routes = [route(port, "a", local(old)), route(port, "b", local(next))];
  await proxy.apply(routes, { services: [service(port, "a")] });
  using kept = await RawConnection.open(port);
  using slow = await RawConnection.open(port);
  const get = (path: string) => `GET ${path} HTTP/1.1\r\nHost: web-shop\r\n\r\n`;
  await kept.send(get("/"));
  await kept.until(/old$/);
  await slow.send(get("/slow"));
  await arrived.promise;
  await proxy.apply(routes, { services: [service(port, "b")] });
  await kept.send(get("/"));
  await kept.until(/new$/);
  released.resolve();
  await slow.until(/old$/);
  await slow.send(get("/"));
  await slow.until(/new$/);
  await proxy.apply(routes.slice(0, 1), {
    services: [service(port, "b")],
    outages: [{ id: "b", aliases: [], hostPort: port, reason: "is starting" }],
  });
  await kept.send(get("/"));
  await kept.until(/503 [^]*the workload at \\"web-shop\\" is starting/);
});

Deno.test("a drain waits for requests in flight, but not for streams without an end", async () => {
  const endless = [
    "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream",
    "HTTP/1.1 101 Switching Protocols\r\nUpgrade: x",
  ];
  const arrived = Promise.withResolvers<void>();
  const released = Promise.withResolvers<void>();
  await using workload = new TestUpstream(async (connection, at) => {
    await connection.until(/\r\n\r\n/);
    if (at in endless) await connection.send(`${endless[at]}\r\n\r\n`);
    else {
      arrived.resolve();
      await released.promise;
    }
    await connection.send("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nend");
    await connection.rest();
  });
  await using node = await TestNode.open();
  const { port, proxy } = node;
  await proxy.apply([route(port, "a", local(workload))]);
  using clients = new DisposableStack();
  const request = async () => {
    const client = clients.use(await RawConnection.open(port));
    await client.send("GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n");
    return client;
  };
  for (const head of endless) await (await request()).until(new RegExp(head.slice(0, 12)));
  await proxy.drain("127.0.0.1", NEVER_MS);
  const slow = await request();
  await arrived.promise;
  await proxy.apply([]);
  const order: string[] = [];
  const drained = proxy.drain("127.0.0.1", NEVER_MS).then(() => order.push("drained"));
  await proxy.drain("127.0.0.1", 1);
  order.push("released");
  released.resolve();
  await slow.until(/end$/);
  await drained;
  assert.deepEqual(order, ["released", "drained"]);
});

Deno.test("a request that waits for a lost node is repeated on another replica", async () => {
  const arrived = Promise.withResolvers<void>();
  await using silent = new TestUpstream(async (connection) => {
    await connection.until(/\r\n\r\n/);
    arrived.resolve();
    await connection.rest();
  });
  await using next = answering("b");
  const limits = { elsewhereGraceMs: 20 };
  await using one = await TestNode.open({ node: "one", limits });
  const { port, proxy } = one;
  await using two = await TestNode.open({ node: "two", address: "127.0.0.2", port });
  await two.proxy.apply([route(port, "a", local(silent))]);
  const routes = [route(port, "a", two.asUpstream()), route(port, "b", local(next))];
  await proxy.apply(routes, { services: [service(port, "a")] });
  using client = await RawConnection.open(port);
  await client.send("GET / HTTP/1.1\r\nHost: web-shop\r\n\r\n");
  await arrived.promise;
  await proxy.apply(routes.slice(1), { services: [service(port, "b")] });
  await client.until(/^HTTP\/1\.1 200 [^]*b$/);
});

Deno.test("a client of a sticky service stays with its replica, and gets another one after a failure", async () => {
  await using stack = new AsyncDisposableStack();
  const upstreams = ["a", "b", "c", "d"].map((id) => [id, stack.use(answering(id))] as const);
  await using node = await TestNode.open();
  const { port, proxy } = node;
  const routes = upstreams.map(([id, upstream]) => route(port, id, local(upstream)));
  const services = [{ ...service(port, "a", "b", "c", "d"), isSticky: true }];
  await proxy.apply(routes, { services });
  const ask = async (cookie: string) => {
    const field = cookie === "" ? "" : `COOKIE: x=1; ${cookie}\r\n`;
    const answer = await exchangeRaw(
      port,
      `GET / HTTP/1.1\r\nHost: web-shop\r\n${field}Connection: close\r\n\r\n`,
    );
    const [, given] = /\r\nSet-Cookie: (hypercore-shop-web=\d); Path=\/; [^\r]*\r\n/.exec(answer) ?? [];
    return { given, body: answer.slice(answer.indexOf("\r\n\r\n") + 4) };
  };
  const { given, body } = await ask("");
  assert.equal(given, `hypercore-shop-web=${"abcd".indexOf(body) + 1}`);
  for (let i = 0; i < 12; i++) assert.deepEqual(await ask(given), { given: undefined, body });
  await withSession(port, async (session) => {
    const head = { ":path": "/", ":authority": "web-shop" };
    const first = await answerOf(session.request(head, { endStream: true }));
    const [cookie] = first.headers["set-cookie"]![0].split(";");
    for (let i = 0; i < 12; i++) {
      const next = await answerOf(session.request({ ...head, cookie }, { endStream: true }));
      assert.deepEqual([next.body, next.headers["set-cookie"]], [first.body, undefined]);
    }
  });

  const dead = routes.map((each) =>
    each.id === body ? { ...each, upstream: local({ port: freePort() }) } : each
  );
  await proxy.apply(dead, { services });
  const next = await ask(given!);
  assert.notEqual(next.body, body);
  assert.notEqual(next.given, undefined);
  assert.deepEqual(await ask(next.given!), { given: undefined, body: next.body });
});

Deno.test("an HTTP/2 client of a replaced replica is asked to connect again", async () => {
  const serve = (text: string) =>
    Deno.serve({ hostname: "127.0.0.1", port: 0, onListen() {} }, () => new Response(text));
  const servers = [serve("a"), serve("b")];
  await using _ = {
    [Symbol.asyncDispose]: async () => void await Promise.all(servers.map((each) => each.shutdown())),
  };
  await using node = await TestNode.open();
  const { port, proxy } = node;
  const [a, b] = servers.map(({ addr }, at) => ({
    ...route(port, "ab"[at], { kind: "tcp", hostname: "127.0.0.1", port: addr.port }),
    isHttp2: true,
  }));
  const dead = { ...a, id: "dead", upstream: { ...local(node), port: freePort() } };
  await proxy.apply([a, b, dead], { services: [service(port, "a", "dead")] });
  const ask = (session: Parameters<Parameters<typeof withSession>[1]>[0]) =>
    answerOf(session.request({ ":path": "/", ":authority": "web-shop" }, { endStream: true }));
  for (let i = 0; i < 4; i++) {
    await withSession(port, async (session) => assert.equal((await ask(session)).body, "a"));
  }
  await withSession(port, async (session) => {
    assert.equal((await ask(session)).body, "a");
    await proxy.apply([a, b, dead], { services: [service(port, "b")] });
    const left = once(session, "goaway");
    session.request({ ":path": "/", ":authority": "web-shop" }, { endStream: true }).on("error", () => {});
    await left;
  });
  await withSession(port, async (session) => assert.equal((await ask(session)).body, "b"));
});
