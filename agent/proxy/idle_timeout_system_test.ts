import assert from "node:assert/strict";
import { once } from "node:events";
import { writeAll } from "../../runtime/lib/streams.ts";
import { freePort } from "../../tests/support/free_port.ts";
import { until } from "../../tests/support/until.ts";
import { pair } from "./hop/test_node.ts";
import { latin1Bytes } from "./http1/bytes.ts";
import { APP, withSession } from "./testing/http2.ts";
import { appRoute, proxyTo, RawConnection, TestUpstream } from "./testing/support.ts";

/** An idle timeout so short that only exempt connections outlive the test's pauses. */
const IMPATIENT = { shutdownGraceMs: 200, idleTimeoutMs: 60 };
const HEADS: Record<string, string> = {
  plain: "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n\r\n",
  events: "HTTP/1.1 200 OK\r\ncontent-type: Text/Event-Stream; charset=utf-8\r\n\r\n",
  upgrade: "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n",
  late: "",
};

/**
 * Creates an upstream that starts the kind of response that the path names, and ends it when `go` resolves.
 */
function quietUpstream(go: Promise<void>): TestUpstream {
  return new TestUpstream(async (connection) => {
    const head = await connection.until(/\r\n\r\n/);
    const kind = /^GET \/(\w+)/.exec(head)![1];
    await connection.send(HEADS[kind] + (kind === "late" ? "" : "first."));
    await go;
    await connection.send(kind === "late" ? "HTTP/1.1 200 OK\r\n\r\nlast." : "last.");
  });
}

async function ask(port: number, path: string): Promise<RawConnection> {
  const client = await RawConnection.open(port);
  const upgrade = path === "upgrade" ? "Connection: Upgrade\r\nUpgrade: echo\r\n" : "Connection: close\r\n";
  await client.send(`GET /${path} HTTP/1.1\r\nHost: app\r\n${upgrade}\r\n`);
  return client;
}

Deno.test("event streams and upgraded connections have no idle timeout", async () => {
  const { promise: go, resolve } = Promise.withResolvers<void>();
  await using upstream = quietUpstream(go);
  await using nodes = await pair(upstream, { limits: IMPATIENT });
  await using proxied = await proxyTo(upstream, { limits: IMPATIENT });
  const ports = [nodes.port, proxied.port];
  const quiet = await Promise.all(ports.flatMap((port) => [ask(port, "events"), ask(port, "upgrade")]));
  using _ = { [Symbol.dispose]: () => quiet.forEach((client) => client[Symbol.dispose]()) };
  for (const client of quiet) await client.until(/first\./);
  await withSession(proxied.port, async (session) => {
    const stream = session.request({ ...APP, ":path": "/events" });
    stream.end();
    const [first] = await once(stream, "data");
    assert.equal(String(first), "first.");
    // Other responses with such a pause are truncated by the idle timeout.
    for (const port of ports) {
      using plain = await ask(port, "plain");
      assert.doesNotMatch(await plain.rest(), /last/);
    }
    resolve();
    assert.equal(String((await once(stream, "data"))[0]), "last.");
  });
  for (const client of quiet) await client.until(/last\./);
});

Deno.test("timeouts of a route override the proxy's", async () => {
  const { promise: go, resolve } = Promise.withResolvers<void>();
  await using upstream = quietUpstream(go);
  await using proxied = await proxyTo(upstream, { limits: { ...IMPATIENT, responseTimeoutMs: 60 } });
  const patient = {
    ...appRoute(freePort(), upstream.port),
    responseTimeoutMs: 60_000,
    idleTimeoutMs: 60_000,
  };
  await proxied.proxy.apply([appRoute(proxied.port, upstream.port), patient]);
  using late = await ask(patient.hostPort, "late");
  using plain = await ask(patient.hostPort, "plain");
  await plain.until(/first\./);
  using cut = await ask(proxied.port, "late");
  assert.match(await cut.rest(), /^HTTP\/1\.1 504 /);
  using ended = await ask(proxied.port, "plain"); // 504, or a truncated response
  assert.doesNotMatch(await ended.rest(), /last/);
  resolve();
  assert.match(await late.rest(), /^HTTP\/1\.1 200 [^]*last\./);
  assert.match(await plain.rest(), /last\./);
});

Deno.test("a client that does not read interim responses is disconnected after the timeout", async () => {
  const hint = latin1Bytes(`HTTP/1.1 103 Early Hints\r\nLink: ${"x".repeat(30_000)}\r\n\r\n`);
  await using upstream = new TestUpstream(async (connection) => {
    await connection.until(/\r\n\r\n/);
    for (;;) await writeAll(connection.conn, hint);
  });
  const timeouts = { shutdownGraceMs: 200, responseTimeoutMs: 200, lingerTimeoutMs: 200, idleTimeoutMs: 200 };
  await using proxied = await proxyTo(upstream, { limits: { ...timeouts, maxInterimResponses: 1e6 } });
  using client = await RawConnection.open(proxied.port);
  // If the upstream pauses before the client's buffers are full, a request ends with 504, and the next one fills them further.
  await client.send("GET / HTTP/1.1\r\nHost: app\r\n\r\n".repeat(500));
  await until("the proxy has forwarded a request", () => upstream.accepted > 0);
  await until(
    "the client is disconnected",
    async () => (await proxied.proxy.stats()).openConnections === 0,
  );
});
