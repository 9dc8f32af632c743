import assert from "node:assert/strict";
import { once } from "node:events";
import { fake } from "../../tests/support/fake.ts";
import { freePort } from "../../tests/support/free_port.ts";
import { openProxy } from "./mod.ts";
import {
  appRoute,
  echo,
  exchangeRaw,
  proxyTo,
  RawConnection,
  recordingLog,
  TestUpstream,
} from "./testing/support.ts";
import { writeCertificate } from "./testing/certificate.ts";
import { StubWorker } from "./testing/stub_worker.ts";
import { DEADLINE_MS, until } from "../../tests/support/until.ts";
import type { PortFailure } from "./types.ts";
import type { WorkerRoutes } from "./workers/proxy_worker.ts";

const LAST_GET = "GET / HTTP/1.1\r\nHost: app.test\r\nConnection: close\r\n\r\n";
const SHORT = { shutdownGraceMs: 200 };

/**
 * Resolves once nothing listens on the port: a child process that is being started may keep a closed socket
 * for a moment.
 */
async function refused(port: number): Promise<void> {
  await until("the port is closed", async () => {
    try {
      (await RawConnection.open(port))[Symbol.dispose]();
      return false;
    } catch (error) {
      if (error instanceof Deno.errors.ConnectionRefused) return true;
      if (error instanceof Deno.errors.ConnectionReset) return false;
      throw error;
    }
  });
}

Deno.test("ports open and close with the route table; requests in flight finish", async () => {
  const asked = Promise.withResolvers<void>(), answer = Promise.withResolvers<void>();
  await using upstream = new TestUpstream(async (connection) => {
    await connection.until(/\r\n\r\n/);
    asked.resolve();
    await answer.promise;
    await connection.send("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nlate");
  });
  await using proxied = await proxyTo(upstream, { limits: SHORT, workers: 2 });
  using client = await RawConnection.open(proxied.port);
  await client.send("GET / HTTP/1.1\r\nHost: app.test\r\n\r\n");
  await asked.promise;
  assert.deepEqual(await proxied.proxy.apply([]), []);
  await refused(proxied.port);
  answer.resolve();
  assert.match(
    await client.rest(),
    /^HTTP\/1\.1 200 OK\r\nContent-Length: 4\r\nConnection: close\r\n\r\nlate$/,
  );
});

Deno.test("closing a port drains new connections and closes idle ones", async () => {
  await using upstream = new TestUpstream(echo);
  const get = "GET / HTTP/1.1\r\nHost: app.test\r\n\r\n";
  const limits = { shutdownGraceMs: 60_000, firstRequestGraceMs: 60_000, lingerTimeoutMs: 50 };
  await using proxied = await proxyTo(upstream, { limits });
  using served = await RawConnection.open(proxied.port);
  await served.send(get);
  await served.until(/\r\n\r\nGET [^]*\r\n\r\n/);
  using fresh = await RawConnection.open(proxied.port);
  while ((await proxied.proxy.stats()).openConnections < 2);
  const ended = proxied.proxy[Symbol.asyncDispose]();
  assert.equal(await served.rest(), "");
  await fresh.send(get);
  assert.match(await fresh.rest(), /^HTTP\/1\.1 200 OK\r\n[^]*Connection: close\r\n\r\nGET \/ /);
  await ended;
});

Deno.test("closing a port ends new connections that stay silent", async () => {
  await using upstream = new TestUpstream(echo);
  const limits = { shutdownGraceMs: 60_000, firstRequestGraceMs: 10 };
  await using proxied = await proxyTo(upstream, { limits });
  using silent = await RawConnection.open(proxied.port);
  while ((await proxied.proxy.stats()).openConnections < 1);
  await proxied.proxy[Symbol.asyncDispose]();
  assert.equal(await silent.rest(), "");
});

Deno.test("a port in use fails without affecting others, even if its owner shares it", async () => {
  await using upstream = new TestUpstream(echo);
  await using proxied = await proxyTo(upstream, { limits: SHORT });
  using taken = Deno.listen({ hostname: "127.0.0.1", port: 0, reusePort: true });
  const { port } = taken.addr;
  const failures = await proxied.proxy.apply([
    appRoute(proxied.port, upstream.port),
    appRoute(port, upstream.port),
  ]);
  assert.deepEqual(failures, [{ hostPort: port, reason: "the port is taken by another program" }]);
  assert.match(await exchangeRaw(proxied.port, LAST_GET), /^HTTP\/1\.1 200 /);
  await assert.rejects(
    proxied.proxy.reserve(port),
    new RegExp(`Cannot open host port "${port}": the port is taken`),
  );
});

Deno.test("opening a port is retried while it is briefly in use", async () => {
  await using proxied = await proxyTo(undefined, { limits: SHORT });
  const port = freePort();
  const held = Deno.listen({ hostname: "127.0.0.1", port });
  setTimeout(() => held.close(), 50);
  assert.deepEqual(await proxied.proxy.apply([appRoute(port, 1)]), []);
  assert.match(await exchangeRaw(port, LAST_GET), /^HTTP\/1\.1 502 /);
});

Deno.test("a port stays open if its listener cannot be replaced", async () => {
  const port = freePort(), reason = "too many open files";
  const opened: (readonly number[])[] = [];
  let failures: PortFailure[] = [];
  const createWorker = () =>
    fake<Worker>(
      new StubWorker((request) => {
        if (request.method !== "update") return [];
        opened.push((request.args[0] as WorkerRoutes).ports);
        return failures;
      }),
    );
  await using proxied = await proxyTo(undefined, { createWorker });
  const routes = [appRoute(port, 1)];
  assert.deepEqual(await proxied.proxy.apply(routes), []);
  opened.length = 0;
  failures = [{ hostPort: port, reason }];
  assert.deepEqual(await proxied.proxy.apply(routes), failures);
  assert.deepEqual(opened, [[port]]);
});

Deno.test("a worker that is still starting receives no other request", async () => {
  const workers: StubWorker[] = [];
  const createWorker = () => {
    const isFirst = workers.length === 0;
    const worker = new StubWorker(() => isFirst ? [] : undefined);
    workers.push(worker);
    return fake<Worker>(worker);
  };
  await using proxied = await proxyTo(undefined, { createWorker });
  workers[0].crash();
  await until("another worker starts", () => workers.length === 2);
  await proxied.proxy.drain("192.0.2.1", 1);
  await proxied.proxy.stats();
  assert.deepEqual(workers[1].requests, ["start"]);
  workers[1].crash();
});

Deno.test("a reserved port stays open until released or used by a route", async () => {
  await using proxied = await proxyTo(undefined, { limits: SHORT });
  const port = freePort();
  const first = await proxied.proxy.reserve(port);
  await proxied.proxy.apply([]);
  assert.match(await exchangeRaw(port, LAST_GET), /^HTTP\/1\.1 404 /);
  await first.release();
  await first.release();
  await refused(port);
  const second = await proxied.proxy.reserve(port);
  await proxied.proxy.apply([appRoute(port, 1)]);
  await second.release();
  assert.match(await exchangeRaw(port, LAST_GET), /^HTTP\/1\.1 502 /);
  await proxied.proxy.apply([]);
  await refused(port);
});

Deno.test("IPv4 and IPv6 clients are served and identified", async () => {
  await using upstream = new TestUpstream(echo, { hostname: "::1" });
  const proxy = await openProxy({
    bindHosts: ["0.0.0.0", "::"],
    workers: 2,
    log: recordingLog(),
    limits: SHORT,
  });
  await using _ = proxy;
  const port = freePort();
  assert.deepEqual(await proxy.apply([appRoute(port, upstream.port, "::1")]), []);
  for (const [host, address, node] of [["127.0.0.1", "127.0.0.1", "127.0.0.1"], ["::1", "::1", '"[::1]"']]) {
    using client = await RawConnection.open(port, host);
    await client.send(LAST_GET);
    const answer = await client.rest();
    assert.ok(answer.includes(`X-Forwarded-For: ${address}\r\n`), answer);
    assert.ok(answer.includes(`Forwarded: for=${node};`), answer);
  }
});

Deno.test("a crashed worker is restarted with its route table, and its counters are kept", async () => {
  await using upstream = new TestUpstream(echo);
  const workers: Worker[] = [];
  await using proxied = await proxyTo(upstream, {
    limits: SHORT,
    createWorker: () => {
      const worker = new Worker(new URL("./testing/crash_worker.ts", import.meta.url), { type: "module" });
      workers.push(worker);
      return worker;
    },
  });
  assert.match(await exchangeRaw(proxied.port, LAST_GET), /^HTTP\/1\.1 200 /);
  await until("the request is counted", async () => (await proxied.proxy.stats()).requests["2xx"] === 1);
  workers[0].postMessage({ method: "stats", args: [], crash: true });
  await until("a new worker starts", () => workers.length === 2);
  await until("the new worker serves", async () => {
    try {
      return /^HTTP\/1\.1 200 /.test(await exchangeRaw(proxied.port, LAST_GET));
    } catch (error) {
      assert.ok(
        error instanceof Deno.errors.ConnectionRefused || error instanceof Deno.errors.ConnectionReset,
      );
      return false;
    }
  });
  await until("the request is counted", async () => (await proxied.proxy.stats()).requests["2xx"] === 2);
  assert.ok(proxied.log.lines.some((line) => /proxy worker died.*crash asked for/.test(line)));
});

Deno.test("an unhandled exception is logged and counted, and ends only one connection", async () => {
  await using upstream = new TestUpstream(echo);
  let worker: Worker | undefined;
  await using proxied = await proxyTo(upstream, {
    limits: SHORT,
    createWorker: () =>
      worker = new Worker(new URL("./testing/crash_worker.ts", import.meta.url), { type: "module" }),
  });
  using client = await RawConnection.open(proxied.port);
  const request = "GET / HTTP/1.1\r\nHost: app.test\r\n\r\n";
  await client.send(request);
  await client.until(/\r\n\r\n.*\r\n\r\n/s);
  worker!.postMessage({ method: "stats", args: [], fault: true });
  await until("the fault is counted", async () => (await proxied.proxy.stats()).faults === 1);
  await client.send(request);
  await client.until(/^HTTP\/1\.1 200 /);
  assert.match(
    proxied.log.lines.join("\n"),
    /^proxy connection failed unexpectedly .*fault asked for[^\n]*$/,
  );
});

Deno.test("WebSocket messages and closes are relayed in both directions", async () => {
  const served = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen() {} }, (request) => {
    const { socket, response } = Deno.upgradeWebSocket(request, { protocol: "chat" });
    socket.onmessage = (event) => socket.send(event.data);
    return response;
  });
  await using _ = { [Symbol.asyncDispose]: () => served.shutdown() };
  await using proxied = await proxyTo({ port: served.addr.port }, { limits: SHORT });
  // The client sends "localhost" as Host, so that is the workload's name.
  await proxied.proxy.apply([{ ...appRoute(proxied.port, served.addr.port), id: "localhost" }]);
  const socket = new WebSocket(`ws://localhost:${proxied.port}/`, "chat");
  await once(socket, "open");
  assert.equal(socket.protocol, "chat");
  for (const message of ["hello", "x".repeat(300_000)]) {
    const received = new Promise((resolve) => socket.onmessage = (event) => resolve(event.data));
    socket.send(message);
    assert.equal(await received, message);
  }
  const closed = new Promise<CloseEvent>((resolve) => socket.onclose = resolve);
  socket.close(1000, "done");
  assert.equal((await closed).code, 1000);
});

Deno.test("1,000 concurrent connections are served", async () => {
  await using upstream = new TestUpstream(echo);
  // All clients connect before the first one sends, which takes long on a busy machine.
  const limits = { ...SHORT, handshakeTimeoutMs: DEADLINE_MS, connectTimeoutMs: DEADLINE_MS };
  await using proxied = await proxyTo(upstream, { limits, workers: 2 });
  const clients = await Promise.all(Array.from({ length: 1000 }, () => RawConnection.open(proxied.port)));
  try {
    for (const round of [1, 2]) {
      await Promise.all(clients.map(async (client, i) => {
        await client.send(`GET /${round}/${i} HTTP/1.1\r\nHost: app.test\r\n\r\n`);
        assert.match(await client.until(/TE|proto=http\r\n\r\n/), new RegExp(`GET /${round}/${i} `));
      }));
    }
    const stats = await proxied.proxy.stats();
    assert.equal(stats.openConnections, 1000);
    assert.equal(stats.requests["2xx"], 2000);
    assert.equal(stats.duration.count, 2000);
  } finally {
    for (const client of clients) client[Symbol.dispose]();
  }
  await until("all connections are closed", async () => (await proxied.proxy.stats()).openConnections === 0);
});

Deno.test("a slow client blocks its workload instead of filling memory", async () => {
  let sent = 0;
  const block = new Uint8Array(1 << 20);
  await using upstream = new TestUpstream(async (connection) => {
    await connection.until(/\r\n\r\n/);
    await connection.send(`HTTP/1.1 200 OK\r\nContent-Length: ${2 ** 30}\r\n\r\n`);
    while (sent < 2 ** 30) sent += await connection.conn.write(block);
  });
  await using proxied = await proxyTo(upstream, { limits: { ...SHORT, idleTimeoutMs: 300 } });
  using client = await RawConnection.open(proxied.port);
  await client.send(LAST_GET);
  await client.until(/\r\n\r\n/);
  // The client reads nothing: the proxy closes the connection after the idle timeout.
  await until("all connections are closed", async () => (await proxied.proxy.stats()).openConnections === 0);
  assert.ok(sent < 64 << 20, `${sent >> 20} MiB went into buffers`);
});

Deno.test("clients killed during requests neither affect others nor leak data to them", async () => {
  await using upstream = new TestUpstream(echo);
  const dir = await Deno.makeTempDir();
  try {
    const files = await writeCertificate(dir, "first");
    await using proxied = await proxyTo(upstream, { limits: SHORT, tls: files });
    const caCerts = [await Deno.readTextFile(files.certFile)];
    let isOver = false;
    // A killed client closes all its connections at once, without a TLS close_notify.
    const vanish = async () => {
      const script = new URL("./testing/vanishing_client.ts", import.meta.url).pathname;
      const child = new Deno.Command(Deno.execPath(), {
        args: [
          "run",
          "--allow-net",
          "--allow-read",
          "--no-config",
          script,
          `${proxied.port}`,
          files.certFile,
        ],
        stdout: "piped",
      }).spawn();
      const reader = child.stdout.getReader();
      const { value } = await reader.read();
      child.kill("SIGKILL");
      await child.status;
      await reader.cancel();
      assert.match(new TextDecoder().decode(value), /enough/);
    };
    const stay = async (n: number) => {
      const tcp = await Deno.connect({ hostname: "127.0.0.1", port: proxied.port });
      using client = new RawConnection(await Deno.startTls(tcp, { hostname: "localhost", caCerts }));
      for (let round = 0; !isOver; round++) {
        await client.send(`GET /${n}/${round} HTTP/1.1\r\nHost: app.test\r\n\r\n`);
        const answer = await client.until(/proto=https\r\n\r\n/);
        assert.ok(answer.includes(`\r\n\r\nGET /${n}/${round} HTTP/1.1\r\n`), answer);
      }
    };
    const staying = Promise.all(Array.from({ length: 8 }, (_, n) => stay(n)));
    try {
      for (let n = 0; n < 8; n++) await vanish();
    } finally {
      isOver = true;
    }
    await staying;
    assert.deepEqual(proxied.log.lines, []);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});
