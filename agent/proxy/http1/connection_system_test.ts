import assert from "node:assert/strict";
import { writeAll } from "../../../runtime/lib/streams.ts";
import { echo, exchangeRaw, proxyTo, RawConnection, TestUpstream } from "../testing/support.ts";

const GET = "GET / HTTP/1.1\r\nHost: app.test\r\n\r\n";
const LAST_GET = "GET / HTTP/1.1\r\nHost: app.test\r\nConnection: close\r\n\r\n";
const SHORT = { shutdownGraceMs: 200 };

const RAW: [what: string, request: string, answer: RegExp][] = [
  [
    "an unknown host gets 404",
    "GET / HTTP/1.1\r\nHost: x.test\r\nConnection: close\r\n\r\n",
    /^HTTP\/1\.1 404 [^]*\{"error":/,
  ],
  [
    "a browser gets HTML",
    "GET / HTTP/1.1\r\nHost: x\r\nAccept: text/html\r\nConnection: close\r\n\r\n",
    /^HTTP\/1\.1 404 [^]*<!doctype/,
  ],
  [
    "a malformed Host gets 400",
    "GET / HTTP/1.1\r\nHost: a/b\r\n\r\n",
    /^HTTP\/1\.1 400 [^]*Connection: close/,
  ],
  [
    "an alias leads to the workload",
    "GET / HTTP/1.1\r\nHost: WEB.test\r\nConnection: close\r\n\r\n",
    /^HTTP\/1\.1 200 /,
  ],
  [
    "a smuggled request is refused",
    "POST / HTTP/1.1\r\nHost: app\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\nGET /x",
    /^HTTP\/1\.1 400 (?![^]*HTTP\/1\.1)/,
  ],
  [
    "a bad chunk is refused",
    "POST / HTTP/1.1\r\nHost: app\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
    /^HTTP\/1\.1 400 (?![^]*HTTP\/1\.1)/,
  ],
  [
    "an absolute target is sent on in origin form",
    "GET http://app.test/p HTTP/1.1\r\nHost: zzz\r\nConnection: close\r\n\r\n",
    /\r\n\r\nGET \/p HTTP\/1\.1\r\nHost: app\.test\r\n/,
  ],
  [
    "OPTIONS * is sent on",
    "OPTIONS * HTTP/1.1\r\nHost: app\r\nConnection: close\r\n\r\n",
    /\r\n\r\nOPTIONS \* HTTP\/1\.1\r\n/,
  ],
  [
    "an upgrade to HTTP/2 is not sent on",
    "GET / HTTP/1.1\r\nHost: app\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAEA\r\n\r\n" +
    LAST_GET,
    /^HTTP\/1\.1 200 (?![^]*(upgrade|settings))/i,
  ],
  [
    "characters that URLs should escape are sent on as they are",
    'GET /a?q="<b>"{c}|\\^` HTTP/1.1\r\nHost: app\r\nConnection: close\r\n\r\n',
    /\r\n\r\nGET \/a\?q="<b>"\{c\}\|\\\^` HTTP\/1\.1\r\n/,
  ],
  [
    "a line feed behind a request is skipped, as `echo` adds it",
    `${GET}\n${LAST_GET}`,
    /^HTTP\/1\.1 200 (?![^]*HTTP\/1\.1 400)[^]*HTTP\/1\.1 200 /,
  ],
  ["an empty line before a request is skipped", "\r\n" + LAST_GET, /^HTTP\/1\.1 200 /],
  [
    "HTTP/1.0 gets an answer and a close",
    "GET / HTTP/1.0\r\nHost: app\r\n\r\n",
    /^HTTP\/1\.1 200 [^]*Connection: close/,
  ],
  ["a long target gets 414", `GET /${"a".repeat(25_000)} HTTP/1.1\r\nHost: app\r\n\r\n`, /^HTTP\/1\.1 414 /],
  [
    "a long head gets 431",
    `GET / HTTP/1.1\r\nHost: app\r\nX: ${"a".repeat(40_000)}\r\n\r\n`,
    /^HTTP\/1\.1 431 /,
  ],
  [
    "a HEAD answered by the proxy has no body",
    "HEAD / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n",
    /^HTTP\/1\.1 404 [^]*\r\n\r\n$/,
  ],
];

Deno.test("raw HTTP/1.1 requests are handled according to RFC 9112", async (t) => {
  await using upstream = new TestUpstream(echo);
  await using proxied = await proxyTo(upstream, { limits: SHORT });
  for (const [what, request, answer] of RAW) {
    await t.step(what, async () => assert.match(await exchangeRaw(proxied.port, request), answer));
  }
});

Deno.test("forwarding fields are replaced, hop-by-hop fields dropped, all others kept", async () => {
  await using upstream = new TestUpstream(echo);
  await using proxied = await proxyTo(upstream, { limits: SHORT });
  const seen = await exchangeRaw(
    proxied.port,
    "GET /p HTTP/1.1\r\nHost: app.test:81\r\nX-Forwarded-For: 6.6.6.6\r\nx_forwarded_proto: https\r\nForwarded: for=evil\r\n" +
      "X-Real-IP: 6.6.6.6\r\nConnection: close, X-Hop\r\nX-Hop: 1\r\nKeep-Alive: 5\r\nProxy-Connection: x\r\nTE: gzip, trailers\r\n" +
      "Accept-Encoding: gzip\r\ncOOkie: a\r\ncOOkie: b\r\n\r\n",
  );
  const body = seen.slice(seen.indexOf("\r\n\r\n") + 4);
  assert.equal(
    body.replace(/(?<=X-Request-Id: )[0-9a-f-]{36}/i, "ID"),
    "GET /p HTTP/1.1\r\nHost: app.test:81\r\nAccept-Encoding: gzip\r\ncOOkie: a\r\ncOOkie: b\r\nX-Request-Id: ID\r\nX-Real-IP: 127.0.0.1\r\nX-Forwarded-For: 127.0.0.1\r\n" +
      `X-Forwarded-Host: app.test:81\r\nX-Forwarded-Port: ${proxied.port}\r\nX-Forwarded-Proto: http\r\n` +
      'Forwarded: for=127.0.0.1;host="app.test:81";proto=http\r\nTE: trailers\r\nConnection: TE\r\n\r\n',
  );
});

Deno.test("pipelined requests are answered in order over reused connections", async () => {
  await using upstream = new TestUpstream(echo);
  await using proxied = await proxyTo(upstream, { limits: SHORT });
  const request = (n: number) =>
    `POST /${n} HTTP/1.1\r\nHost: app\r\nContent-Length: 3\r\n${
      n === 99 ? "Connection: close\r\n" : ""
    }\r\nabc`;
  const answer = await exchangeRaw(proxied.port, Array.from({ length: 100 }, (_, n) => request(n)).join(""));
  assert.deepEqual(
    [...answer.matchAll(/POST \/(\d+)/g)].map((m) => Number(m[1])),
    Array.from({ length: 100 }, (_, n) => n),
  );
  assert.equal(upstream.accepted, 1);
});

Deno.test("chunks and trailers are forwarded, forbidden trailers are dropped", async () => {
  await using upstream = new TestUpstream(async (connection) => {
    const request = await connection.until(/\r\n0\r\n[^]*\r\n\r\n/);
    const body = request.slice(request.indexOf("\r\n\r\n") + 4);
    await connection.send(`HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: X-T\r\n\r\n${body}`);
    await connection.rest();
  });
  await using proxied = await proxyTo(upstream, { limits: SHORT });
  const answer = await exchangeRaw(
    proxied.port,
    "POST / HTTP/1.1\r\nHost: app\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\nX-T: 1\r\nContent-Length: 9\r\n\r\n",
  );
  assert.match(answer, /Trailer: X-T\r\nConnection: close\r\n\r\n3\r\nabc\r\n0\r\nX-T: 1\r\n\r\n$/);
});

Deno.test("a client's disconnect aborts its upstream request", async () => {
  const gone = Promise.withResolvers<void>();
  const arrived = Promise.withResolvers<void>();
  await using upstream = new TestUpstream(async (connection) => {
    await connection.until(/\r\n\r\n/);
    arrived.resolve();
    await connection.rest();
    gone.resolve();
  });
  await using proxied = await proxyTo(upstream, { limits: SHORT });
  {
    using client = await RawConnection.open(proxied.port);
    await client.send(GET);
    await arrived.promise;
  }
  await gone.promise;
});

Deno.test("upgrades to any protocol are tunneled, with early data and half-closes", async () => {
  await using upstream = new TestUpstream(async (connection) => {
    const head = await connection.until(/\r\n\r\n/);
    assert.match(head, /Upgrade: lines\/1\r\n[^]*Connection: Upgrade\r\n/);
    await connection.send(
      "HTTP/1.1 101 Switching Protocols\r\nUpgrade: lines/1\r\nConnection: Upgrade\r\n\r\nhello\n",
    );
    const said = await connection.rest();
    await connection.send(`you said ${said}`);
  });
  await using proxied = await proxyTo(upstream, { limits: SHORT });
  using client = await RawConnection.open(proxied.port);
  await client.send("GET / HTTP/1.1\r\nHost: app\r\nUpgrade: lines/1\r\nConnection: upgrade\r\n\r\nfirst ");
  await client.until(
    /^HTTP\/1\.1 101 Switching Protocols\r\nUpgrade: lines\/1\r\nConnection: Upgrade\r\n\r\nhello\n/,
  );
  await client.send("second");
  await (client.conn as Deno.TcpConn).closeWrite();
  assert.equal(await client.rest(), "you said first second");
});

Deno.test("an upgrade request may have a body, as Docker's clients send it", async () => {
  await using upstream = new TestUpstream(async (connection) => {
    assert.match(await connection.until(/\{"Tty":true\}/), /Upgrade: tcp\r\n[^]*Connection: Upgrade\r\n/);
    await connection.send("HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n");
    await connection.send(`${await connection.until(/ls\n/)}done`);
  });
  await using proxied = await proxyTo(upstream, { limits: SHORT });
  using client = await RawConnection.open(proxied.port);
  await client.send(
    "POST /exec/1/start HTTP/1.1\r\nHost: app\r\nConnection: Upgrade\r\nUpgrade: tcp\r\nContent-Length: 12\r\n\r\n" +
      '{"Tty":true}',
  );
  await client.until(/^HTTP\/1\.1 101 UPGRADED\r\n[^]*\r\n\r\n/);
  await client.send("ls\n");
  assert.equal(await client.rest(), "ls\ndone");
});

Deno.test("an unexpected body after a response does not reach the next request", async () => {
  await using upstream = new TestUpstream(async (connection) => {
    for (let n = 0; n < 2; n++) {
      await connection.until(/\r\n\r\n/);
      await connection.send("HTTP/1.1 304 Not Modified\r\nTransfer-Encoding: chunked\r\n\r\n");
      await new Promise((resolve) => setTimeout(resolve, 5));
      await connection.send("0\r\n\r\n");
    }
  });
  await using proxied = await proxyTo(upstream, { limits: SHORT });
  using client = await RawConnection.open(proxied.port);
  for (let n = 0; n < 3; n++) {
    await client.send("POST / HTTP/1.1\r\nHost: app\r\nContent-Length: 0\r\n\r\n");
    assert.match(await client.until(/\r\n\r\n/), /^HTTP\/1\.1 304 /);
  }
});

Deno.test("responses are forwarded unchanged: compressed, redirects, any status", async () => {
  const gzipped = "\x1f\x8b\b\0\0\0\0\0\0\x03K\xcbO\x07\0";
  const answers = [
    `200 OK\r\nContent-Encoding: gzip\r\nContent-Length: ${gzipped.length}\r\n\r\n${gzipped}`,
    "302 Found\r\nLocation: http://elsewhere.test/\r\nContent-Length: 0\r\n\r\n",
    "799 Mine\r\nX: \xe9\r\nContent-Length: 1\r\n\r\na",
  ];
  await using upstream = new TestUpstream(async (connection) => {
    for (const answer of answers) {
      assert.match(await connection.until(/\r\n\r\n/), /Accept-Encoding: br\r\n/);
      await connection.send(`HTTP/1.1 ${answer}`);
    }
  });
  await using proxied = await proxyTo(upstream, { limits: SHORT });
  using client = await RawConnection.open(proxied.port);
  for (const answer of answers) {
    await client.send("GET / HTTP/1.1\r\nHost: app\r\nAccept-Encoding: br\r\n\r\n");
    while (client.text.length < answer.length + "HTTP/1.1 ".length) assert.ok(await client.readOnce());
    assert.equal(client.text, `HTTP/1.1 ${answer}`);
    client.text = "";
  }
});

Deno.test("a client that half-closes gets its response", async () => {
  await using upstream = new TestUpstream(async (connection) => {
    await connection.rest();
    await connection.send("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nlate");
  });
  await using proxied = await proxyTo(upstream, { limits: SHORT });
  using client = await RawConnection.open(proxied.port);
  await client.send(GET);
  await (client.conn as Deno.TcpConn).closeWrite();
  assert.match(await client.rest(), /late$/);
});

Deno.test("a half-close reaches the workload only after the response", async () => {
  await using upstream = new TestUpstream(async (connection) => {
    for (let served = 0; served < 50; served++) {
      await connection.until(/\r\n\r\n/);
      // The workload checks for the client's half-close before and during its response.
      const ended = connection.readOnce().then((isMore) => !isMore);
      const waited = new Promise<false>((resolve) => setTimeout(() => resolve(false), 20));
      if (await Promise.race([ended, waited])) return;
      await connection.send("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nlate");
      if (await ended) return;
    }
  });
  await using proxied = await proxyTo(upstream, { limits: { ...SHORT, halfCloseGraceMs: 60_000 } });
  for (let n = 0; n < 20; n++) {
    using client = await RawConnection.open(proxied.port);
    await client.send(GET);
    await (client.conn as Deno.TcpConn).closeWrite();
    assert.match(await client.rest(), /^HTTP\/1\.1 200 [^]*late$/);
  }
});

Deno.test("a client that reads only after its upload gets an early response", async (t) => {
  for (const isClosed of [true, false]) {
    await t.step(`from a workload that ${isClosed ? "closes" : "keeps"} its connection`, async () => {
      await using upstream = new TestUpstream(async (connection) => {
        await connection.until(/\r\n\r\n/);
        await connection.send("HTTP/1.1 413 Content Too Large\r\nContent-Length: 7\r\n\r\ntoo big");
        if (!isClosed) await ended.promise;
      });
      const ended = Promise.withResolvers<void>();
      await using proxied = await proxyTo(upstream, { limits: SHORT });
      using client = await RawConnection.open(proxied.port);
      await client.send(`PUT / HTTP/1.1\r\nHost: app\r\nContent-Length: ${40 << 20}\r\n\r\n`);
      for (let sent = 0; sent < 40; sent++) await writeAll(client.conn, new Uint8Array(1 << 20));
      assert.match(await client.until(/too big$/), /^HTTP\/1\.1 413 /);
      ended.resolve();
    });
  }
});

Deno.test("a body with Expect: 100-continue is sent once the workload requests it", async () => {
  await using upstream = new TestUpstream(async (connection) => {
    const head = await connection.until(/\r\n\r\n/);
    assert.match(head, /Expect: 100-continue/);
    await connection.send("HTTP/1.1 100 Continue\r\n\r\n");
    await connection.until(/hello/);
    await connection.send("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok");
  });
  await using proxied = await proxyTo(upstream, { limits: SHORT });
  using client = await RawConnection.open(proxied.port);
  await client.send("PUT / HTTP/1.1\r\nHost: app\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n");
  await client.until(/^HTTP\/1\.1 100 Continue\r\n\r\n/);
  await client.send("hello");
  await client.until(/ok$/);
});
