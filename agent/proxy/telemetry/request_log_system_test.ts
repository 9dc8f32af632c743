import assert from "node:assert/strict";
import { until } from "../../../tests/support/until.ts";
import { curl } from "../testing/http2.ts";
import {
  appRoute,
  exchangeRaw,
  proxyTo,
  RawConnection,
  type TestProxy,
  TestUpstream,
} from "../testing/support.ts";
import type { RequestEntry } from "./request_log.ts";
import { CAUSES, MAX_ENTRY_CHARS } from "./request_tally.ts";

const PROTOCOLS = ["--http1.1", "--http2-prior-knowledge"];

/** A workload whose response depends on the path. It records the request ids that it gets. */
function workload(ids: string[]): TestUpstream {
  return new TestUpstream(async (connection) => {
    const head = await connection.until(/\r\n\r\n/);
    ids.push(...head.matchAll(/^x-request-id: (.*)$/gim).map(([, id]) => id));
    const respond = (status: number, length = 2) =>
      connection.send(`HTTP/1.1 ${status} X\r\nConnection: close\r\nContent-Length: ${length}\r\n\r\nok`);
    if (head.includes(" /error")) await respond(500);
    else if (head.includes(" /missing")) await respond(404);
    else if (head.includes(" /cut")) await respond(200, 100);
    else if (head.includes(" /silent")) await connection.rest();
    else if (!head.includes(" /crash")) await respond(200);
    connection[Symbol.dispose]();
  });
}

/** Routes `app` to the workload as the replica `shop/web.2`, and `down` to a service without replicas. */
async function serveShop({ proxy, port: hostPort }: TestProxy, upstream: TestUpstream): Promise<void> {
  const services = [
    { id: "shop/web", aliases: ["app"], hostPort, replicas: [{ id: "w2", slot: 2 }] },
    { id: "shop/down", aliases: ["down"], hostPort, replicas: [] },
  ];
  await proxy.apply([{ ...appRoute(hostPort, upstream.port), id: "w2" }], { services });
}

async function nextEntry({ proxy }: TestProxy): Promise<RequestEntry> {
  const entries: RequestEntry[] = [];
  await until("the request is logged", async () => entries.push(...await proxy.takeRequestLog()) > 0);
  assert.equal(entries.length, 1, JSON.stringify(entries));
  return entries[0];
}

Deno.test("a failed request is logged with its replica, its cause and the id that the workload got", async () => {
  const ids: string[] = [];
  await using upstream = workload(ids);
  await using test = await proxyTo(upstream, { limits: { slowRequestMs: Infinity } });
  await serveShop(test, upstream);
  for (const protocol of PROTOCOLS) {
    for (const path of ["/fine", "/missing"]) await curl(test.port, path, protocol);
    const cases = [
      ["/error", 500, CAUSES.error],
      ["/cut", 200, CAUSES.broken],
      ["/crash", 502, "the workload closed the connection before it responded"],
    ] as const;
    for (const [path, status, cause] of cases) {
      await curl(test.port, `${path}?password=secret`, protocol, "-d", "body");
      const { atMs: _at, durationMs, waitedMs, ...entry } = await nextEntry(test);
      const replica = { service: "shop/web", workloadId: "w2", slot: 2 };
      const request = { id: ids.at(-1), method: "POST", host: "app", path };
      assert.deepEqual(entry, { ...request, ...replica, kind: "failed", status, cause });
      assert(waitedMs <= durationMs);
    }
    await curl(test.port, "/error", protocol, "-H", "X-Request-ID: from-balancer");
    assert.deepEqual([(await nextEntry(test)).id, ids.pop()], ["from-balancer", "from-balancer"]);
  }
  assert.equal(new Set(ids).size, 10, "each request has one id of its own");
  assert.equal(ids.length, 10);

  await exchangeRaw(test.port, "GET /a HTTP/1.1\r\nHost: down\r\nConnection: close\r\n\r\n");
  const down = await nextEntry(test);
  assert.deepEqual([down.service, down.slot, down.status, down.path], ["shop/down", 0, 503, "/a"]);
  assert.deepEqual([down.cause, down.waitedMs], ['the workload at "down" does not run', down.durationMs]);

  const target = `/error\x9b2J\xff${"x".repeat(1_000)}`;
  await exchangeRaw(test.port, `GET ${target} HTTP/1.0\r\nHost: app\r\nX-Request-Id: a\tb\x85\r\n\r\n`);
  const { path, id } = await nextEntry(test);
  assert.deepEqual([path, id], ["/error\\x9b2J\\xff".padEnd(MAX_ENTRY_CHARS, "x"), "a\\x09b\\x85"]);
});

Deno.test("a slow request is logged, also if its client does not wait for the response", async () => {
  const ids: string[] = [];
  await using upstream = workload(ids);
  await using test = await proxyTo(upstream, { limits: { slowRequestMs: 0, halfCloseGraceMs: 0 } });
  await serveShop(test, upstream);
  for (const protocol of PROTOCOLS) {
    await curl(test.port, "/fine?secret", protocol);
    const { kind, status, path, id } = await nextEntry(test);
    assert.deepEqual([kind, status, path, id], ["slow", 200, "/fine", ids.pop()]);
  }
  const client = await RawConnection.open(test.port);
  await client.send("POST /silent HTTP/1.1\r\nHost: app\r\nContent-Length: 0\r\n\r\n");
  await until("the workload has the request", () => ids.length > 0);
  client[Symbol.dispose]();
  const { kind, status, path, cause } = await nextEntry(test);
  assert.deepEqual([kind, status, path, cause], ["slow", 499, "/silent", CAUSES.left]);
});
