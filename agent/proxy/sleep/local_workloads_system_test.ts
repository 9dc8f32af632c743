import assert from "node:assert/strict";
import { freePort } from "../../../tests/support/free_port.ts";
import { DEADLINE_MS, until } from "../../../tests/support/until.ts";
import { answerOf, APP, withSession } from "../testing/http2.ts";
import { TestNode, type TestNodeOptions } from "../hop/test_node.ts";
import { echo, exchangeRaw, RawConnection, TestUpstream } from "../testing/support.ts";
import type { Route } from "../types.ts";

/** Address of the sleeping workload. */
const ADDRESS = "127.0.0.9";

/** Two nodes; the first one has the workload `app`, which does not listen yet. */
async function nodes(options: TestNodeOptions & { route?: Partial<Route> } = {}) {
  await using stack = new AsyncDisposableStack();
  const upstream = { hostname: ADDRESS, port: freePort() };
  const one = stack.use(await TestNode.open({ node: "one", ...options }));
  const { port } = one;
  const two = stack.use(await TestNode.open({ node: "two", address: "127.0.0.2", port, ...options }));
  const route = { id: "app", aliases: [], hostPort: port, ...options.route };
  await one.proxy.apply([{ ...route, upstream: { kind: "tcp", ...upstream } }]);
  await two.proxy.apply([{ ...route, upstream: one.asUpstream() }]);
  const owned = stack.move();
  return { one, port, upstream, [Symbol.asyncDispose]: () => owned.disposeAsync() };
}

async function post(port: number, hostname: string, body: string): Promise<string> {
  using client = await RawConnection.open(port, hostname);
  await client.send(`POST / HTTP/1.1\r\nHost: app\r\nContent-Length: 3\r\nConnection: close\r\n\r\n${body}`);
  return await client.rest();
}

Deno.test("requests on all nodes wait for a sleeping workload, and each reaches it once", async () => {
  await using cluster = await nodes();
  const { one: { proxy }, port, upstream } = cluster;
  const wakes: string[] = [];
  assert.equal((await proxy.sleeping.hold(ADDRESS, () => wakes.push("wake"))).inUse, 0);
  const bodies = Array.from({ length: 40 }, (_, i) => String(100 + i));
  const answers = bodies.map((body, i) => post(port, i % 2 === 0 ? "127.0.0.1" : "127.0.0.2", body));
  await until("all requests wait", async () => (await proxy.sleeping.use(ADDRESS)).inUse === bodies.length);
  assert.deepEqual(wakes, ["wake"]);
  await proxy.sleeping.release(ADDRESS);
  // It starts to listen after its release.
  const seen: string[] = [];
  await using _workload = new TestUpstream(async (connection) => {
    await connection.until(/\r\n\r\n/);
    const body = await connection.until(/^\d{3}/);
    seen.push(body);
    await connection.send(`HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n${body}`);
  }, upstream);
  for (const [i, answer] of (await Promise.all(answers)).entries()) {
    assert.match(answer, new RegExp(`${bodies[i]}$`));
  }
  assert.deepEqual(seen.sort(), bodies);
  await until("none is in use", async () => (await proxy.sleeping.use(ADDRESS)).inUse === 0);
});

Deno.test("a workload that wakes at a new address is in use while requests that waited for it are served", async () => {
  await using cluster = await nodes();
  const { one: { proxy }, port, upstream } = cluster;
  const hostname = "127.0.0.10";
  await proxy.sleeping.hold(ADDRESS, () => void proxy.sleeping.release(ADDRESS, hostname));
  const arrived = Promise.withResolvers<void>(), over = Promise.withResolvers<void>();
  await using _workload = new TestUpstream(async (connection) => {
    await connection.until(/\r\n\r\n/);
    arrived.resolve();
    await over.promise;
    await connection.send("HTTP/1.1 204 No Content\r\n\r\n");
  }, { ...upstream, hostname });
  const answer = post(port, "127.0.0.1", "100");
  await arrived.promise;
  const use = await proxy.sleeping.use(hostname);
  over.resolve();
  assert.match(await answer, /^HTTP\/1\.1 204 /);
  assert.equal(use.inUse, 1);
});

Deno.test("requests reach a workload that woke at a new address before its routes change", async () => {
  await using cluster = await nodes();
  const { one: { proxy }, port, upstream } = cluster;
  const hostname = "127.0.0.10";
  await using _workload = new TestUpstream(echo, { ...upstream, hostname });
  const apply = (hostname: string) =>
    proxy.apply([{
      id: "app",
      aliases: [],
      hostPort: port,
      upstream: { kind: "tcp", ...upstream, hostname },
    }]);
  await proxy.sleeping.hold(ADDRESS, () => {});
  await proxy.sleeping.release(ADDRESS, hostname);
  assert.match(await post(port, "127.0.0.1", "100"), /^HTTP\/1\.1 200 /);
  await apply(ADDRESS); // a change of other routes
  assert.match(await post(port, "127.0.0.1", "100"), /^HTTP\/1\.1 200 /);
  await apply(hostname);
  assert.match(await post(port, "127.0.0.1", "100"), /^HTTP\/1\.1 200 /);
  await apply(ADDRESS); // now the address of another workload
  assert.match(await post(port, "127.0.0.1", "100"), /^HTTP\/1\.1 502 /);
});

Deno.test("requests neither reach nor count for the workload that had the address before a sleep", async () => {
  await using cluster = await nodes();
  const { one: { proxy }, port, upstream } = cluster;
  const hostname = "127.0.0.10";
  await using _before = new TestUpstream(echo, { ...upstream, hostname });
  const arrived = Promise.withResolvers<void>(), over = Promise.withResolvers<void>();
  await using _next = new TestUpstream(async (connection) => {
    await connection.until(/\r\n\r\n/);
    arrived.resolve();
    await over.promise;
    await connection.send("HTTP/1.1 204 No Content\r\n\r\n");
  }, upstream);
  await proxy.sleeping.hold(ADDRESS, () => void proxy.sleeping.release(ADDRESS, hostname));
  assert.match(await post(port, "127.0.0.1", "100"), /^HTTP\/1\.1 200 /);
  const route = (id: string, hostname: string) =>
    ({ id, aliases: [], hostPort: port, upstream: { kind: "tcp", ...upstream, hostname } }) as const;
  await proxy.apply([route("other", hostname), route("app", ADDRESS)]);
  const answer = post(port, "127.0.0.1", "100");
  await Promise.race([arrived.promise, answer]);
  const uses = await Promise.all([ADDRESS, hostname].map((address) => proxy.sleeping.use(address)));
  over.resolve();
  assert.match(await answer, /^HTTP\/1\.1 204 /);
  assert.deepEqual(uses.map(({ inUse }) => inUse), [1, 0]);
});

Deno.test("requests for a workload that cannot wake get 503, and the next one asks again", async () => {
  await using cluster = await nodes();
  const { one: { proxy }, port } = cluster;
  let wakes = 0;
  await proxy.sleeping.hold(ADDRESS, () => {
    wakes++;
    void proxy.sleeping.refuse(ADDRESS, "the workload is asleep, and 3 MiB are left");
  });
  const text = "GET / HTTP/1.1\r\nHost: app\r\nConnection: close\r\n\r\n";
  assert.match(await exchangeRaw(port, text), /^HTTP\/1\.1 503 [^]*Retry-After: 5\r\n[^]*3 MiB are left/i);
  using client = await RawConnection.open(port, "127.0.0.2");
  await client.send(text);
  assert.match(await client.rest(), /^HTTP\/1\.1 503 [^]*Retry-After: 5\r\n[^]*cannot serve it now/i);
  assert.equal(wakes, 2);
});

Deno.test("rule 8: the number and time of requests that wait for a sleeping workload are limited", async () => {
  await using cluster = await nodes({ limits: { maxHeldRequests: 2, wakeTimeoutMs: 500 } });
  const { one: { proxy }, port } = cluster;
  await proxy.sleeping.hold(ADDRESS, () => {});
  const answers = await Promise.all(["100", "101", "102"].map((body) => post(port, "127.0.0.1", body)));
  const statuses = answers.map((answer) => /^HTTP\/1\.1 (\d+)/.exec(answer)?.[1]);
  assert.deepEqual(statuses.sort(), ["503", "504", "504"]);
});

Deno.test("requests right after a start wait on all nodes until the workload accepts connections", async () => {
  await using cluster = await nodes({
    route: { startedAtMs: Date.now() },
    limits: { startTimeoutMs: DEADLINE_MS, switchWaitMs: DEADLINE_MS },
  });
  const { one: { proxy }, port, upstream } = cluster;
  const answers = ["127.0.0.1", "127.0.0.2"].map((hostname) => post(port, hostname, "100"));
  await until("both requests wait", async () => (await proxy.sleeping.use(ADDRESS)).inUse === 2);
  await using _workload = new TestUpstream(async (connection) => {
    await connection.until(/\r\n\r\n100/);
    await connection.send("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
  }, upstream);
  for (const answer of await Promise.all(answers)) assert.match(answer, /^HTTP\/1\.1 200 /);
});

Deno.test("rule 8: requests for a workload that never accepts connections wait for a limited time", async () => {
  await using cluster = await nodes({
    // In the future, so that the wait begins when the node receives the route.
    route: { startedAtMs: Date.now() + DEADLINE_MS },
    limits: { maxHeldRequests: 2, startTimeoutMs: 3_000, switchWaitMs: 3_000 },
  });
  const send = () => Promise.all(["100", "101", "102"].map((body) => post(cluster.port, "127.0.0.1", body)));
  const statusOf = (answer: string) => /^HTTP\/1\.1 (\d+)/.exec(answer)?.[1];
  assert.deepEqual((await send()).map(statusOf), ["502", "502", "502"]);
  assert.deepEqual((await send()).map(statusOf), ["502", "502", "502"]);
  for (const hostname of ["127.0.0.1", "127.0.0.2"]) {
    assert.match(await post(cluster.port, hostname, "100"), /the workload does not accept connections/i);
  }
});

Deno.test("a workload's start does not prolong the wait of a request", async () => {
  await using cluster = await nodes({
    route: { startedAtMs: Date.now() },
    limits: { startTimeoutMs: 10 * DEADLINE_MS, switchWaitMs: 0 },
  });
  const answers = ["127.0.0.1", "127.0.0.2"].map((hostname) => post(cluster.port, hostname, "100"));
  for (const answer of await Promise.all(answers)) assert.match(answer, /^HTTP\/1\.1 503 /);
});

Deno.test("a stop waits for HTTP/2 requests from all nodes, but not for their idle connections", async () => {
  await using cluster = await nodes({ route: { isHttp2: true } });
  const { one: { proxy }, port, upstream } = cluster;
  let [asked, answer] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  await using _workload = Deno.serve({ ...upstream, onListen() {} }, async () => {
    asked.resolve();
    await answer.promise;
    return new Response("late");
  });
  for (const hostname of ["127.0.0.1", "127.0.0.2"]) {
    [asked, answer] = [Promise.withResolvers(), Promise.withResolvers()];
    await withSession(port, async (session) => {
      const late = answerOf(session.request(APP, { endStream: true }));
      await asked.promise;
      let isDrained = false;
      void proxy.drain(ADDRESS, 10 * DEADLINE_MS).then(() => isDrained = true);
      await proxy.sleeping.use(ADDRESS); // the worker has received the previous message
      assert.ok(!isDrained, hostname);
      answer.resolve();
      assert.equal((await late).body, "late");
      await until("the drain has ended", () => isDrained);
    }, hostname);
  }
});
