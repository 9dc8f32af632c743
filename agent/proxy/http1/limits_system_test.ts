import assert from "node:assert/strict";
import { writeAll } from "../../../runtime/lib/streams.ts";
import { echo, exchangeRaw, proxyTo, RawConnection, TestUpstream } from "../testing/support.ts";

const GET = "GET / HTTP/1.1\r\nHost: app.test\r\n\r\n";
const LAST_GET = "GET / HTTP/1.1\r\nHost: app.test\r\nConnection: close\r\n\r\n";
const SHORT = { shutdownGraceMs: 200 };

Deno.test("hundreds of slow clients are timed out while others are served", async () => {
  await using upstream = new TestUpstream(echo);
  // Cases with an unresponsive upstream take longer.
  const limits = { ...SHORT, headTimeoutMs: 5_000, responseTimeoutMs: 5_000 };
  await using proxied = await proxyTo(upstream, { limits });
  const starts = [
    "",
    "G",
    "GET / HTTP/1.1\r\nHost: app\r\n",
    "POST / HTTP/1.1\r\nHost: app\r\nContent-Length: 9\r\n\r\n",
  ];
  const clients = await Promise.all(Array.from({ length: 400 }, () => RawConnection.open(proxied.port)));
  const dribble = async (client: RawConnection, i: number) => {
    await client.send(starts[i % starts.length]);
    let isEnded = false;
    const ended = client.rest();
    // Sends header bytes one by one without ever completing the head.
    const sending = (async () => {
      while (i % starts.length === 2 && !isEnded) {
        await client.send("X").catch(() => {});
        await new Promise((resolve) => setTimeout(resolve, 20));
      }
    })();
    assert.match(await ended, starts[i % starts.length] === "" ? /^$/ : /^HTTP\/1\.1 408 /);
    isEnded = true;
    await sending;
  };
  try {
    const slow = clients.map(dribble);
    for (let n = 0; n < 20; n++) assert.match(await exchangeRaw(proxied.port, LAST_GET), /^HTTP\/1\.1 200 /);
    await Promise.all(slow);
  } finally {
    for (const client of clients) client[Symbol.dispose]();
  }
});

Deno.test("each limit and timeout has its own response status", async (t) => {
  const silent = (connection: RawConnection) => connection.rest().then(() => {});
  const cases: [what: string, limits: object, request: string, answer: RegExp][] = [
    ["a head that dribbles", { headTimeoutMs: 80 }, "GET / HT", /^HTTP\/1\.1 408 /],
    ["a workload that is silent", { responseTimeoutMs: 80 }, LAST_GET, /^HTTP\/1\.1 504 /],
    [
      "a body that does not come",
      { responseTimeoutMs: 80 },
      "POST / HTTP/1.1\r\nHost: app\r\nContent-Length: 5\r\n\r\na",
      /^HTTP\/1\.1 408 /,
    ],
    ["a client that asks nothing", { headTimeoutMs: 80, handshakeTimeoutMs: 80 }, "", /^$/],
    [
      "a body that says it is too long",
      { maxBodyBytes: 4 },
      "POST / HTTP/1.1\r\nHost: app\r\nContent-Length: 5\r\n\r\nabcde",
      /^HTTP\/1\.1 413 /,
    ],
    [
      "a chunked body that is too long",
      { maxBodyBytes: 4 },
      "POST / HTTP/1.1\r\nHost: app\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nabcde\r\n0\r\n\r\n",
      /^HTTP\/1\.1 413 /,
    ],
    [
      "trailers that are too long",
      { maxTrailerBytes: 8 },
      "POST / HTTP/1.1\r\nHost: app\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nX: abcdefghijk\r\n\r\n",
      /^HTTP\/1\.1 431 /,
    ],
    ["no upstream connection left", { maxUpstreamConnections: 0 }, LAST_GET, /^HTTP\/1\.1 503 /],
  ];
  for (const [what, limits, request, answer] of cases) {
    await t.step(what, async () => {
      await using upstream = new TestUpstream(silent);
      await using proxied = await proxyTo(upstream, { limits: { ...SHORT, ...limits } });
      assert.match(await exchangeRaw(proxied.port, request), answer);
    });
  }
});

Deno.test("an upload that the workload does not read gets 504, because clients may repeat a 408", async () => {
  const over = Promise.withResolvers<void>();
  await using upstream = new TestUpstream(() => over.promise);
  using _end = { [Symbol.dispose]: over.resolve };
  await using proxied = await proxyTo(upstream, { limits: { ...SHORT, responseTimeoutMs: 500 } });
  using client = await RawConnection.open(proxied.port);
  const body = new Uint8Array(50_000_000);
  await client.send(`POST / HTTP/1.1\r\nHost: app\r\nContent-Length: ${body.length}\r\n\r\n`);
  const sending = writeAll(client.conn, body).catch(() => {}); // the proxy may close the connection before the end
  await client.until(/^HTTP\/1\.1 504 /);
  await sending;
});

Deno.test("at the connection limit idle connections are evicted, busy ones are not", async () => {
  const asked = Promise.withResolvers<void>();
  await using upstream = new TestUpstream(async (connection) => {
    await connection.until(/\r\n\r\n/);
    asked.resolve();
    await connection.rest();
  });
  await using proxied = await proxyTo(upstream, { limits: { ...SHORT, maxConnections: 1 } });
  using idle = await RawConnection.open(proxied.port);
  await idle.send("GET / HTTP/1.1\r\nHost: nobody\r\n\r\n");
  await idle.until(/404[^]*\}\n/);
  using busy = await RawConnection.open(proxied.port);
  await busy.send(GET);
  await asked.promise;
  assert.equal(await idle.rest(), "");
  assert.match(await exchangeRaw(proxied.port, ""), /^HTTP\/1\.1 503 /);
});
