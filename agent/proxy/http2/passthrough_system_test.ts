import assert from "node:assert/strict";
import { once } from "node:events";
import type { ClientHttp2Session, OutgoingHttpHeaders } from "node:http2";
import { until } from "../../../tests/support/until.ts";
import { freePort } from "../../../tests/support/free_port.ts";
import { answerOf, APP, curl, eventuallyIdle, SHORT, withSession } from "../testing/http2.ts";
import { appRoute, echo, exchangeRaw, proxyTo, RawConnection, TestUpstream } from "../testing/support.ts";
import { encodeFrame, encodeSettings, ErrorCode, Flag, PREFACE } from "./frames.ts";
import { MAX_OPENING_BYTES } from "./opening.ts";

/** Starts a workload that speaks HTTP/1.1 and HTTP/2. */
function serve(handler: (request: Request) => Response | Promise<Response>) {
  const server = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen: () => {} }, handler);
  return { port: server.addr.port, [Symbol.asyncDispose]: () => server.shutdown() };
}

function request(session: ClientHttp2Session, headers: OutgoingHttpHeaders) {
  const stream = session.request({ ...APP, ...headers });
  stream.end();
  return answerOf(stream);
}

async function statusOf(session: ClientHttp2Session, host: string): Promise<unknown> {
  const stream = session.request({ ...APP, ":authority": host }, { endStream: true });
  stream.on("error", () => {});
  const [headers] = await once(stream, "response");
  return headers[":status"];
}

Deno.test("workloads with HTTP/2 and with HTTP/1.1 share a port", async () => {
  await using upstream = serve(async (request) => {
    await request.arrayBuffer(); // curl reports an upload that is not read as a failure
    return Response.json([...request.headers]);
  });
  await using old = new TestUpstream(echo);
  await using proxied = await proxyTo(undefined, { limits: SHORT });
  const { proxy, port } = proxied;
  await proxy.apply([
    { ...appRoute(port, upstream.port), isHttp2: true },
    { ...appRoute(port, old.port), id: "old", aliases: [] },
  ]);
  await withSession(port, async (session) => {
    const headers = {
      "te": "trailers",
      "x-forwarded-for": "6.6.6.6",
      "forwarded": "for=6.6.6.6",
      "x_real_ip": "6.6.6.6",
      "x-a": "b",
    };
    for (let i = 0; i < 2; i++) {
      const { "x-request-id": id, ...received } = Object.fromEntries(
        JSON.parse((await request(session, headers)).body),
      );
      assert.match(id, /^[0-9a-f-]{36}$/);
      assert.deepEqual(received, {
        "te": "trailers",
        "x-a": "b",
        "x-forwarded-for": "127.0.0.1",
        "x-forwarded-host": "app",
        "x-forwarded-port": String(port),
        "x-forwarded-proto": "http",
        "x-real-ip": "127.0.0.1",
        "forwarded": 'for=127.0.0.1;host="app";proto=http',
      });
    }
    await until("the requests have ended", async () => (await proxy.stats()).requests["2xx"] === 2);
    const [counted] = await proxy.takeServiceRequests();
    assert.deepEqual([counted.id, counted.statuses], ["app", [0, 2, 0, 0, 0]]);
    assert.equal(await statusOf(session, "old"), 421);
    assert.equal(await statusOf(session, "nobody"), 404);
  });
  await withSession(port, async (session) => {
    assert.match(
      (await request(session, { ":authority": "old" })).body,
      /^GET \/ HTTP\/1.1\r\nHost: old\r\n/,
    );
    assert.equal(await statusOf(session, "app"), 421);
    await once(session, "close"); // the next connection reaches the workload
  });
  assert.match(await curl(port, "/", "-d", "x".repeat(100_000)), /^0 2 200 .*"content-length","100000"/);
  assert.match(await curl(port, "/", "--http1.1"), /^0 1.1 200 .*"x-forwarded-for","127.0.0.1"/);
  await eventuallyIdle(proxied);
  assert.deepEqual((await proxy.stats()).requests, { "1xx": 0, "2xx": 5, "3xx": 0, "4xx": 3, "5xx": 0 });
});

Deno.test("a failed gRPC call gets a status and a reason that clients show", async () => {
  await using old = new TestUpstream(echo);
  await using rude = new TestUpstream(async (connection) => void await connection.until(/\r\n\r\n/));
  await using proxied = await proxyTo(undefined, { limits: SHORT });
  const { proxy, port } = proxied;
  await proxy.apply([
    { ...appRoute(port, old.port), id: "old", aliases: [] },
    { ...appRoute(port, rude.port), id: "rude", aliases: [], isHttp2: true },
    { ...appRoute(port, freePort()), id: "dead", aliases: [], isHttp2: true },
  ]);
  for (
    const [host, status, message] of [
      ["old", "12", /--ports HOST:CONTAINER\/h2c/],
      ["nobody", "12", /no workload answers to "nobody"/],
      ["dead", "14", /the workload does not accept connections/],
      ["rude", "14", /closed the connection before it responded/],
    ] as const
  ) {
    await withSession(port, async (session) => {
      const stream = session.request({
        ":authority": host,
        ":method": "POST",
        "content-type": "application/grpc",
      });
      stream.on("error", () => {});
      const [headers, flags] = await once(stream, "response");
      assert.deepEqual([headers[":status"], headers["grpc-status"]], [200, status], host);
      assert.match(decodeURI(headers["grpc-message"]), message);
      assert.ok((flags & Flag.EndStream) !== 0, `${host}: clients need the status in the last frame`);
    });
  }
  const failed = (await proxy.takeRequestLog()).filter(({ kind }) => kind === "failed");
  assert.deepEqual(failed.slice(-2).map(({ service, status }) => `${service} ${status}`), [
    "dead 502",
    "rude 502",
  ]);
  const answer = await exchangeRaw(port, "GET / HTTP/1.1\r\nHost: rude\r\nConnection: close\r\n\r\n");
  assert.match(answer, /^HTTP\/1.1 502 [^]*does not respond to HTTP\/1.1/);
});

Deno.test("a relayed connection is idle only without open streams", async () => {
  const answer = Promise.withResolvers<void>(), asked = Promise.withResolvers<void>();
  await using upstream = serve(async ({ url }) => {
    if (!url.endsWith("/late")) return new Response("now");
    asked.resolve();
    await answer.promise;
    return new Response("late");
  });
  await using proxied = await proxyTo(undefined, {
    limits: { ...SHORT, keepAliveTimeoutMs: 50, idleTimeoutMs: 50 },
  });
  await proxied.proxy.apply([{ ...appRoute(proxied.port, upstream.port), isHttp2: true }]);
  await withSession(proxied.port, async (busy) => {
    const late = request(busy, { ":path": "/late" });
    await asked.promise;
    await withSession(proxied.port, async (idle) => {
      assert.equal((await request(idle, {})).body, "now");
      await once(idle, "close");
    });
    answer.resolve();
    assert.equal((await late).body, "late");
  });
  await eventuallyIdle(proxied);
});

Deno.test("rule 8: an HTTP/2 client that sends too much before its first request is refused", async () => {
  await using proxied = await proxyTo(undefined, { limits: SHORT });
  await proxied.proxy.apply([{ ...appRoute(proxied.port, 1), isHttp2: true }]);
  const unknown = encodeFrame({ type: 99, flags: 0, stream: 0, payload: new Uint8Array(16_000) });
  using client = await RawConnection.open(proxied.port);
  const frames = Array(Math.ceil(MAX_OPENING_BYTES / unknown.length)).fill(unknown);
  for (const bytes of [PREFACE, encodeSettings([]), ...frames]) {
    await client.send(String.fromCharCode(...bytes));
  }
  const goAway = await client.rest();
  assert.equal(goAway.charCodeAt(goAway.length - 1), ErrorCode.EnhanceYourCalm);
  await eventuallyIdle(proxied);
});
