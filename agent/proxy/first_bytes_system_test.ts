import assert from "node:assert/strict";
import { writeCertificate } from "./testing/certificate.ts";
import { echo, exchangeRaw, proxyTo, TestUpstream } from "./testing/support.ts";

/** Timeouts so long that only an immediate response passes the test. */
const PATIENT = { handshakeTimeoutMs: 600_000, headTimeoutMs: 600_000, shutdownGraceMs: 200 };
const GET = "GET / HTTP/1.1\r\nHost: app.test\r\nConnection: close\r\n\r\n";

/** First message of clients that then wait for a reply, and the expected response on a plain port. */
const CLIENTS: [protocol: string, first: string, answer: RegExp][] = [
  ["PostgreSQL with TLS", "\0\0\0\x08\x04\xd2\x16\x2f", /^$/],
  ["PostgreSQL", "\0\0\0\x21\0\x03\0\0user\0postgres\0\0", /^$/],
  ["TLS", "\x16\x03\x01\x02\0\x01\0\x01\xfc\x03\x03", /^$/],
  ["MQTT", "\x10\x10\0\x04MQTT\x04\x02\0\x3c\0\x04test", /^$/],
  ["AMQP", "AMQP\0\0\x09\x01", /^$/],
  ["MongoDB", "A\0\0\0\x01\0\0\0\0\0\0\0\xd4\x07\0\0", /^$/],
  ["Redis", "*1\r\n$4\r\nPING\r\n", /^HTTP\/1\.1 400 /],
  ["SSH", "SSH-2.0-OpenSSH_9.2p1 Debian-2\r\n", /^HTTP\/1\.1 400 /],
];

Deno.test("clients of other protocols are disconnected immediately, counted and logged", async (t) => {
  await using upstream = new TestUpstream(echo);
  await using proxied = await proxyTo(upstream, { limits: PATIENT });
  for (const [protocol, first, answer] of CLIENTS) {
    await t.step(protocol, async () => assert.match(await exchangeRaw(proxied.port, first), answer));
  }
  assert.match(await exchangeRaw(proxied.port, GET), /^HTTP\/1\.1 200 /);
  assert.equal((await proxied.proxy.stats()).unrecognizedConnections, CLIENTS.length);
  // One log entry per reason, not per client.
  assert.equal(proxied.log.lines.length, 2);
  assert.match(proxied.log.lines[0], new RegExp(`${proxied.port}.*--ports serve HTTP only.*--publish`));
});

Deno.test("plain HTTP on an HTTPS port is disconnected immediately, counted and logged", async () => {
  const dir = await Deno.makeTempDir();
  await using stack = new AsyncDisposableStack();
  stack.defer(() => Deno.remove(dir, { recursive: true }));
  const proxied = stack.use(
    await proxyTo(undefined, { limits: PATIENT, tls: await writeCertificate(dir, "front") }),
  );
  await using _port = await reserved(proxied.proxy, proxied.port);
  // A TLS alert: Deno's listener sends it before the proxy can send anything.
  assert.equal((await exchangeRaw(proxied.port, GET)).slice(0, 2), "\x15\x03");
  assert.equal((await proxied.proxy.stats()).unrecognizedConnections, 1);
  assert.match(proxied.log.lines.join("\n"), /the port serves HTTPS, and a client does not speak TLS/);
});

async function reserved(
  proxy: { reserve(port: number): Promise<{ release(): Promise<void> }> },
  port: number,
) {
  const { release } = await proxy.reserve(port);
  return { [Symbol.asyncDispose]: release };
}
