import assert from "node:assert/strict";
import { eventuallyIdle } from "../testing/http2.ts";
import { echo, exchangeRaw, proxyTo, RawConnection, TestUpstream } from "../testing/support.ts";

const GET = "GET / HTTP/1.1\r\nHost: app.test\r\n\r\n";
const LAST_GET = "GET / HTTP/1.1\r\nHost: app.test\r\nConnection: close\r\n\r\n";
const SHORT = { shutdownGraceMs: 200 };

/** What an upstream sends, and the response that the client must get. */
const MISBEHAVIOUR: [what: string, sent: string, seen: RegExp][] = [
  ["nothing", "", /^HTTP\/1\.1 502 /],
  ["half a head", "HTTP/1.1 200 OK\r\nX: ", /^HTTP\/1\.1 502 /],
  ["no HTTP", "SSH-2.0-x\r\n\r\n", /^HTTP\/1\.1 502 /],
  ["two lengths", "HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab", /^HTTP\/1\.1 502 /],
  [
    "half a body",
    "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc",
    /^HTTP\/1\.1 200 (?![^]*HTTP\/1\.1)[^]*abc$/,
  ],
  [
    "half a chunked body",
    "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nabc",
    /^HTTP\/1\.1 200 (?![^]*0\r\n\r\n)[^]*abc$/,
  ],
  ["a malformed first chunk", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nxyz", /^HTTP\/1\.1 502 /],
  [
    "a malformed later chunk",
    "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n10000\r\n" + "x".repeat(0x10000) + "abc",
    /^HTTP\/1\.1 200 (?![^]*HTTP\/1\.1)[^]*x$/,
  ],
  ["a body until close", "HTTP/1.1 200 OK\r\n\r\nabc", /^HTTP\/1\.1 200 [^]*\r\n\r\n3\r\nabc\r\n0\r\n\r\n$/],
  ["a switch unasked", "HTTP/1.1 101 Switching Protocols\r\n\r\n", /^HTTP\/1\.1 502 /],
  [
    "interim responses",
    "HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n",
    /^HTTP\/1\.1 103 Early Hints\r\nLink: x\r\n\r\nHTTP\/1\.1 204 /,
  ],
  [
    "lines that end with LF, and an empty line within the body",
    "HTTP/1.0 200 OK\nX-A: 1\nContent-Length: 8\n\na\r\n\r\nbcd",
    /^HTTP\/1\.1 200 OK\r\nX-A:1\r\nContent-Length:8\r\nConnection: close\r\n\r\na\r\n\r\nbcd$/,
  ],
  [
    "both kinds of line ends, as CGI programs cause",
    "HTTP/1.0 200 OK\r\nX-A: 1\nX-B : 2\r\n\nhello",
    /^HTTP\/1\.1 200 OK\r\nX-A:1\r\nX-B:2\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n5\r\nhello\r\n0\r\n\r\n$/,
  ],
  [
    "a folded line",
    "HTTP/1.1 200 OK\r\nX-A: 1\r\n\t2\r\nContent-Length: 0\r\n\r\n",
    /^HTTP\/1\.1 200 OK\r\nX-A: 1 {2}\t2\r\nContent-Length: 0\r\n/,
  ],
  [
    "framing fields twice, as frameworks cause that copy them",
    "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nContent-Length: 9\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n",
    /^HTTP\/1\.1 200 OK\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n1\r\na\r\n0\r\n\r\n$/,
  ],
  [
    "the same length twice",
    "HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 1\r\n\r\na",
    /^HTTP\/1\.1 200 OK\r\nContent-Length: 1\r\nConnection: close\r\n\r\na$/,
  ],
  ["interim responses without end", "HTTP/1.1 102 x\r\n\r\n".repeat(20), /HTTP\/1\.1 502 /],
  ["more than its length", "HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nabcdef", /\r\n\r\na$/],
  [
    "hop-by-hop fields",
    "HTTP/1.1 200 OK\r\nConnection: x-hop\r\nX-Hop: 1\r\nDate: d\r\nServer: s\r\nContent-Length: 0\r\n\r\n",
    /^HTTP\/1\.1 200 OK\r\nDate: d\r\nServer: s\r\nContent-Length: 0\r\nConnection: close\r\n\r\n$/,
  ],
];

Deno.test("a faulty upstream cannot forge a second response or a complete body", async (t) => {
  let answer = "";
  await using upstream = new TestUpstream(async (connection) => {
    await connection.until(/\r\n\r\n/);
    await connection.send(answer);
  });
  await using proxied = await proxyTo(upstream, { limits: SHORT });
  for (const [what, sent, seen] of MISBEHAVIOUR) {
    await t.step(what, async () => {
      answer = sent;
      assert.match(await exchangeRaw(proxied.port, LAST_GET), seen);
    });
  }
});

Deno.test("a truncated response without a length ends with a reset for HTTP/1.0 clients", async () => {
  await using upstream = new TestUpstream(async (connection) => {
    await connection.until(/\r\n\r\n/);
    await connection.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n");
  });
  await using proxied = await proxyTo(upstream, { limits: SHORT });
  using client = await RawConnection.open(proxied.port);
  await client.send("GET / HTTP/1.0\r\nHost: app\r\n\r\n");
  await client.until(/abc$/);
  await assert.rejects(client.conn.read(new Uint8Array(1)), Deno.errors.ConnectionReset);
});

Deno.test("a slow HTTP/1.0 client receives a complete response after the proxy has closed", async () => {
  const content = "a".repeat(512 * 1024);
  await using upstream = new TestUpstream(async (connection) => {
    await connection.until(/\r\n\r\n/);
    await connection.send(`HTTP/1.1 200 OK\r\nContent-Length: ${content.length}\r\n\r\n${content}`);
  });
  await using proxied = await proxyTo(upstream, { limits: { ...SHORT, lingerTimeoutMs: 50 } });
  using client = await RawConnection.open(proxied.port);
  await client.send("GET / HTTP/1.0\r\nHost: app\r\n\r\n");
  await client.until(/\r\n\r\n/);
  await eventuallyIdle(proxied);
  assert.equal((await client.rest()).length, content.length);
});

Deno.test("an unreachable workload gets 502", async () => {
  await using proxied = await proxyTo({ port: 1 }, { limits: SHORT });
  assert.match(await exchangeRaw(proxied.port, LAST_GET), /^HTTP\/1\.1 502 /);
});

Deno.test("a stale upstream connection is replaced for a GET, not for a POST", async () => {
  await using upstream = new TestUpstream(async (connection, index) => {
    await connection.until(/\r\n\r\n/);
    await connection.send("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
    await connection.until(/\r\n\r\n/);
    if (index > 1) await connection.send("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
  });
  await using proxied = await proxyTo(upstream, { limits: SHORT });
  using client = await RawConnection.open(proxied.port);
  for (const _ of [1, 2]) {
    await client.send(GET);
    await client.until(/200 OK[^]*\r\n\r\n/);
  }
  assert.equal(upstream.accepted, 2);
  await client.send("POST / HTTP/1.1\r\nHost: app\r\nContent-Length: 0\r\n\r\n");
  await client.until(/^HTTP\/1\.1 502 /);
  assert.equal(upstream.accepted, 2);
});

Deno.test("requests that cannot be retried use no connection that has been idle", async () => {
  await using upstream = new TestUpstream(echo);
  await using proxied = await proxyTo(upstream, { limits: { ...SHORT, upstreamFreshMs: 0 } });
  const post = "POST / HTTP/1.1\r\nHost: app.test\r\nConnection: close\r\nContent-Length: 3\r\n\r\nabc";
  const accepted: number[] = [];
  for (const request of [LAST_GET, LAST_GET, post, LAST_GET, post]) {
    assert.match(await exchangeRaw(proxied.port, request), /^HTTP\/1\.1 200 /);
    accepted.push(upstream.accepted);
  }
  assert.deepEqual(accepted, [1, 1, 2, 2, 3]);
});

Deno.test("upstream connections are reused after their clients disconnect", async () => {
  await using upstream = new TestUpstream(echo);
  await using proxied = await proxyTo(upstream, { limits: SHORT });
  const post = "POST / HTTP/1.1\r\nHost: app.test\r\nConnection: close\r\nContent-Length: 3\r\n\r\nabc";
  for (const request of [LAST_GET, post, post, LAST_GET, post]) {
    assert.match(await exchangeRaw(proxied.port, request), /^HTTP\/1\.1 200 /);
  }
  assert.equal(upstream.accepted, 1);
});
