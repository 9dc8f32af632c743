import assert from "node:assert/strict";
import { until } from "../../tests/support/until.ts";
import { SMALL_BUFFER_BYTES } from "./io/buffers.ts";
import { local, TestNode } from "./hop/test_node.ts";
import { writeCertificate } from "./testing/certificate.ts";
import { echo, exchangeRaw, RawConnection, TestUpstream } from "./testing/support.ts";
import type { RelayTarget } from "./types.ts";

const GET = "GET /p HTTP/1.1\r\nHost: any.example.org\r\nConnection: close\r\n\r\n";

/** A node on which the workload `app` at an upstream has the host port for itself. */
async function owned(upstream: TestUpstream, options: Parameters<typeof TestNode.open>[0] = {}) {
  const node = await TestNode.open(options);
  const { port, proxy } = node;
  const target: RelayTarget = { id: "app", upstream: { kind: "local", hostname: "127.0.0.1" } };
  const published = [
    { hostPort: port, protocol: "tcp" as const, port: upstream.port, isHttp: true, targets: [target] },
  ];
  assert.deepEqual(await proxy.apply([{ ...node.route(local(upstream)), ownsPort: true }]), []);
  assert.deepEqual(await proxy.applyRelays({ services: [], published, workloads: [] }), []);
  return node;
}

Deno.test("every host name leads to the service that has a port for itself, without TLS", async () => {
  const dir = await Deno.makeTempDir();
  await using stack = new AsyncDisposableStack();
  stack.defer(() => Deno.remove(dir, { recursive: true }));
  await using upstream = new TestUpstream(echo);
  await using node = await owned(upstream, { tls: await writeCertificate(dir, "front"), baseDomain: "x.io" });
  for (const host of ["any.example.org", "127.0.0.1:81", "nobody.x.io", "app.x.io"]) {
    const answer = await exchangeRaw(node.port, GET.replace("any.example.org", host));
    assert.match(answer, /^HTTP\/1\.1 200 [^]*X-Forwarded-For: 127\.0\.0\.1\r\n/, host);
  }
  // Health checks of load balancers, such as HAProxy.
  const answer = await exchangeRaw(node.port, "OPTIONS /p HTTP/1.0\r\nX-A: 1\r\n\r\n");
  const host = `127\\.0\\.0\\.1:${node.port}`;
  assert.match(
    answer,
    new RegExp(`^HTTP/1\\.1 200 [^]*\r\n\r\nOPTIONS /p HTTP/1\\.1\r\nX-A: 1\r\nHost: ${host}\r\n`),
  );
});

Deno.test("other protocols than HTTP are relayed unchanged, whoever speaks first", async () => {
  await using upstream = new TestUpstream(async (connection) => {
    await connection.send("220 ready\n");
    await connection.send(`received ${await connection.until(/\n/)}`);
  });
  await using node = await owned(upstream);
  const first = ["\0\0\0\x08\x04\xd2\x16\x2f\n", "\x16\x03\x01\x02\0\x01\n", "PING\r\n", "GE\n", "\n"];
  for (const text of first) {
    using client = await RawConnection.open(node.port);
    await client.send(text);
    assert.equal(await client.rest(), `220 ready\nreceived ${text}`);
  }
  using silent = await RawConnection.open(node.port);
  await silent.until(/220 ready\n/);
  await silent.send(GET);
  assert.equal(await silent.rest(), "received GET /p HTTP/1.1\r\n");
  silent.conn.close();
  await until("all relays end", async () => (await node.proxy.stats()).relays.open === 0);
});

Deno.test("data that follows a first message without a line end reaches the workload", async () => {
  await using upstream = new TestUpstream(({ conn }) => conn.readable.pipeTo(conn.writable));
  await using node = await owned(upstream);
  for (const first of ["first", "x".repeat(SMALL_BUFFER_BYTES)]) {
    using client = await RawConnection.open(node.port);
    await client.send(first);
    await client.until(new RegExp(`^.{${first.length}}`));
    await client.send("second");
    await client.conn.closeWrite();
    assert.equal(await client.rest(), "second");
  }
});

Deno.test("a client that is silent at first and then speaks HTTP is served as such", async () => {
  const begun = Promise.withResolvers<void>();
  await using upstream = new TestUpstream(async (connection) => {
    begun.resolve();
    await echo(connection);
  });
  await using node = await owned(upstream);
  using client = await RawConnection.open(node.port);
  await begun.promise; // the relay has connected
  for (let i = 0; i < 2; i++) {
    await client.send("GET /p HTTP/1.1\r\nHost: any.example.org\r\n\r\n");
    await client.until(/^HTTP\/1\.1 200 [^]*X-Forwarded-For: 127\.0\.0\.1\r\n[^]*\r\n\r\n$/);
  }
  await until("the relay ends", async () => (await node.proxy.stats()).relays.open === 0);
});

Deno.test("data of a relay that has ended does not reach the client's HTTP connection", async () => {
  const begun = Promise.withResolvers<void>(), asked = Promise.withResolvers<void>();
  const hasTimedOut = Promise.withResolvers<void>();
  await using upstream = new TestUpstream(async (connection, index) => {
    if (index === 0) {
      begun.resolve();
      await asked.promise;
      // Some servers send this response to a connection without a request, and then close it.
      await connection.send("HTTP/1.1 408 Request Timeout\r\nConnection: close\r\n\r\n").finally(
        hasTimedOut.resolve,
      );
      return;
    }
    await connection.until(/\r\n\r\n/);
    asked.resolve();
    await hasTimedOut.promise;
    await connection.send("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok");
    await connection.rest();
  });
  await using node = await owned(upstream);
  using client = await RawConnection.open(node.port);
  await begun.promise; // the relay has connected
  await client.send("GET /p HTTP/1.1\r\nHost: any.example.org\r\n\r\n");
  assert.match(await client.until(/ok$/), /^HTTP\/1\.1 200 /);
});
