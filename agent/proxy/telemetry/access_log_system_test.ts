import assert from "node:assert/strict";
import { until } from "../../../tests/support/until.ts";
import { accessLine } from "./access_log.ts";
import { AccessLogFile, MAX_QUEUED_ACCESS_CHARS } from "./access_log_file.ts";
import { openRule } from "../rules/path_rule.ts";
import { curl } from "../testing/http2.ts";
import { appRoute, echo, proxyTo, RawConnection, recordingLog, TestUpstream } from "../testing/support.ts";

const request = {
  clientAddress: "203.0.113.7",
  host: "shop.example.com:443",
  method: "GET",
  target: "/cart?token=secret",
  protocol: "HTTP/1.1",
  referer: "https://example.com/a?b=c",
  userAgent: 'A "quoted" \\ agent\n',
};
const outcome = { durationMs: 1200, waitedMs: 3, replica: "shop/web.1", id: 'a"b', cause: "it was slow" };
const response = { hostPort: 443, status: 200, bytes: 5120, ...outcome };
const nowMs = Date.UTC(2026, 0, 2, 3, 4, 5);

Deno.test("the access log has Apache's format, without query strings unless they are wanted", () => {
  const start = "shop.example.com:443 203.0.113.7 - - [02/Jan/2026:03:04:05 +0000]";
  const agent = '"A \\"quoted\\" \\\\ agent\\x0a" ' +
    'duration_ms=1200 waited_ms=3 replica="shop/web.1" id="a\\"b" cause="it was slow"';
  assert.equal(
    accessLine(request, response, { hasQueries: false, nowMs }),
    `${start} "GET /cart HTTP/1.1" 200 5120 "https://example.com/a" ${agent}\n`,
  );
  assert.equal(
    accessLine(request, response, { hasQueries: true, nowMs }),
    `${start} "GET /cart?token=secret HTTP/1.1" 200 5120 "https://example.com/a?b=c" ${agent}\n`,
  );
});

Deno.test("requests are logged and counted for their workload, over HTTP/1.1 and HTTP/2", async () => {
  let lines = "";
  const accessLog = { hasQueries: false, write: (more: string) => void (lines += more) };
  await using upstream = new TestUpstream(echo);
  await using test = await proxyTo(upstream, { accessLog, trustedProxies: ["127.0.0.0/8"] });
  const curl = async (path: string, ...args: string[]) => {
    const url = `http://127.0.0.1:${test.port}${path}`;
    const common = ["-s", "-o", "/dev/null", "-A", "tester", "-H", "X-Forwarded-For: 192.0.2.1"];
    await new Deno.Command("curl", { args: [...common, ...args, url] }).output();
  };
  await curl("/one?secret", "-H", "Host: app");
  await curl("/two?secret", "-H", "Host: app", "--http2-prior-knowledge");
  await curl("/none", "-H", "Host: nothing");
  await until("all requests are logged", () => lines.split("\n").length === 4);
  const shown = lines.trimEnd().split("\n").map((line) =>
    line.replace(/\[.*?\]/, "[]").replace(/ \d+ "-"/, ' N "-"').replace(/duration_ms=\d+ waited_ms=\d+/, "MS")
      .replace(/id="[0-9a-f-]{36}"/, "ID")
  );
  assert.deepEqual(shown, [
    `app:${test.port} 192.0.2.1 - - [] "GET /one HTTP/1.1" 200 N "-" "tester" MS replica="app" ID cause=""`,
    `app:${test.port} 192.0.2.1 - - [] "GET /two HTTP/2.0" 200 N "-" "tester" MS replica="app" ID cause=""`,
    `nothing:${test.port} 192.0.2.1 - - [] "GET /none HTTP/1.1" 404 N "-" "tester" MS replica="" ID ` +
    'cause="no workload answers to \\"nothing\\" on this port"',
  ]);
  const counted = await test.proxy.requests();
  assert.deepEqual(counted.map(({ id, count, errors }) => [id, count, errors]), [["app", 2, 0]]);
});

Deno.test("requests count for their service, also if the proxy responds itself", async () => {
  await using upstream = new TestUpstream(echo);
  await using test = await proxyTo(upstream);
  const { proxy, port: hostPort } = test;
  const service = (name: string) => ({ id: `shop/${name}`, aliases: [name], hostPort, replicas: [] });
  const rule = { ...openRule(""), allow: ["192.0.2.0/24"] };
  const services = [
    { ...service("up"), replicas: [{ id: "app", slot: 1 }] },
    service("down"),
    { ...service("guarded"), rules: [rule] },
  ];
  await proxy.apply([appRoute(hostPort, upstream.port)], { services });
  for (const protocol of ["--http1.1", "--http2-prior-knowledge"]) {
    for (const host of ["up", "down", "guarded", "nothing"]) {
      const args = ["-s", "-m", "60", protocol, "-H", `Host: ${host}`, `http://127.0.0.1:${hostPort}/`];
      await new Deno.Command("curl", { args }).output();
    }
  }
  await until("all requests have ended", async () => (await proxy.stats()).duration.count === 8);
  await proxy.apply([]);
  assert.deepEqual((await proxy.takeServiceRequests()).map(({ id, statuses }) => [id, statuses]), [
    ["shop/up", [0, 2, 0, 0, 0]],
    ["shop/down", [0, 0, 0, 0, 2]],
    ["shop/guarded", [0, 0, 0, 2, 0]],
  ]);
  assert.deepEqual(await proxy.takeServiceRequests(), []);
});

Deno.test("requests that a stop interrupts are logged, and answered if no response has begun", async () => {
  let lines = "";
  const accessLog = { hasQueries: false, write: (more: string) => void (lines += more) };
  let arrived = 0;
  await using upstream = new TestUpstream(async (connection) => {
    const head = await connection.until(/\r\n\r\n/);
    if (head.startsWith("GET /begun")) {
      await connection.send("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc");
    } else arrived++;
    await connection.rest();
  });
  await using test = await proxyTo(upstream, { accessLog, limits: { shutdownGraceMs: 50 } });
  using begun = await RawConnection.open(test.port);
  using silent = await RawConnection.open(test.port);
  await begun.send("GET /begun HTTP/1.1\r\nHost: app\r\n\r\n");
  await silent.send("GET /silent HTTP/1.1\r\nHost: app\r\n\r\n");
  const http2 = curl(test.port, "/http2");
  await Promise.all([begun.until(/abc/), until("both other requests arrive", () => arrived === 2)]);
  await test.proxy[Symbol.asyncDispose]();
  assert.match(await silent.rest(), /^HTTP\/1\.1 504 /);
  assert.match(await http2, /^0 2 504 /);
  assert.equal(await begun.rest(), "");
  const shown = lines.trimEnd().split("\n").map((line) => /"GET \S+ \S+ \d+/.exec(line)?.[0]);
  assert.deepEqual(shown.sort(), [
    '"GET /begun HTTP/1.1" 200',
    '"GET /http2 HTTP/2.0" 504',
    '"GET /silent HTTP/1.1" 504',
  ]);
});

Deno.test("rule 8: the access log is limited on disk and in memory", async () => {
  const dir = await Deno.makeTempDir();
  await using undo = new AsyncDisposableStack();
  undo.defer(() => Deno.remove(dir, { recursive: true }));
  const path = `${dir}/access.log`;
  const log = recordingLog();
  {
    await using file = new AccessLogFile(path, { log, maxBytes: 10 });
    file.write("first line\n");
  }
  assert.equal(await Deno.readTextFile(`${path}.1`), "first line\n");
  {
    await using file = new AccessLogFile(path, { log });
    file.write("a\n");
    file.write("x".repeat(MAX_QUEUED_ACCESS_CHARS));
    file.write("x".repeat(MAX_QUEUED_ACCESS_CHARS));
  }
  assert.equal((await Deno.stat(path)).size, MAX_QUEUED_ACCESS_CHARS + 2);
  assert.match(log.lines.join(), /the disk is too slow for the access log .*"lostBytes":8388608/);
});
