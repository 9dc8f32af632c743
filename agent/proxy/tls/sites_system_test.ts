import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { Duplex } from "node:stream";
import { setTimeout } from "node:timers/promises";
import tls from "node:tls";
import { freePort } from "../../../tests/support/free_port.ts";
import { makeCertificate, makeKey } from "../../cluster/peer/make_certificate.ts";
import { pem } from "../../cluster/peer/certificate.ts";
import { appRoute, echo, exchangeRaw, listenersOf, proxyTo, TestUpstream } from "../testing/support.ts";
import { writeCertificate } from "../testing/certificate.ts";
import type { DomainCertificate } from "../types.ts";

const LIMITS = { shutdownGraceMs: 200, replacedListenerMs: 20 };
const GET = "GET /a?b HTTP/1.1\r\nConnection: close\r\nHost: ";

/** Creates a self-signed certificate for a domain; `version` is a second name in it. */
function certificateOf(name: string, version = "v1"): DomainCertificate {
  const key = makeKey();
  const nowMs = Date.now();
  const [notBefore, notAfter] = [-86_400_000, 86_400_000].map((ms) => new Date(nowMs + ms));
  const der = makeCertificate({ key, names: [name, version], notBefore, notAfter });
  return { names: [name], cert: pem("CERTIFICATE", der), key: pem("PRIVATE KEY", key) };
}

/** Connects with a server name. Returns the names of the certificate, and the response to a request. */
async function get(port: number, servername: string, head = GET): Promise<{ names: string; answer: string }> {
  const socket = tls.connect({ host: "127.0.0.1", port, servername, rejectUnauthorized: false });
  await once(socket, "secureConnect");
  const names = String(socket.getPeerCertificate().subjectaltname);
  socket.write(`${head}${servername}\r\n\r\n`);
  let answer = "";
  socket.on("data", (chunk) => answer += chunk);
  await once(socket, "close");
  return { names, answer };
}

/** Starts a proxy with the workload `app` at the domains `a.test` and `*.b.test`, on a plain and on an HTTPS port. */
async function startSites(upstream: TestUpstream, options: Parameters<typeof proxyTo>[1] = {}) {
  const [http, https] = [freePort(), freePort()];
  const started = await proxyTo(undefined, {
    limits: LIMITS,
    plainPorts: [http],
    httpsPort: https,
    ...options,
  });
  const routes = [http, https].map((port) => ({
    ...appRoute(port, upstream.port),
    domains: ["a.test", "x.b.test", "c.test"],
  }));
  assert.deepEqual(await started.proxy.apply(routes), []);
  return { ...started, http, https };
}

Deno.test("each domain gets its own certificate, and names without one are refused", async () => {
  await using upstream = new TestUpstream(echo);
  const dir = await Deno.makeTempDir();
  await using _dir = { [Symbol.asyncDispose]: () => Deno.remove(dir, { recursive: true }) };
  const { proxy, https, http } = await startSites(upstream);
  await using _proxy = proxy;
  assert.match(
    await exchangeRaw(https, `${GET}a.test\r\n\r\n`),
    /^HTTP\/1\.1 200 /,
    "plain without certificates",
  );

  await proxy.setCertificates([certificateOf("a.test"), certificateOf("*.b.test")]);
  assert.match((await get(https, "A.test")).names, /a\.test/);
  const { names, answer } = await get(https, "x.b.test");
  assert.match(names, /\*\.b\.test/);
  assert.match(answer, /^HTTP\/1\.1 200 [^]*X-Forwarded-Proto: https/);
  for (const name of ["c.test", "b.test", "y.x.b.test"]) await assert.rejects(get(https, name), name);

  const redirect = await exchangeRaw(http, `${GET}a.test:${http}\r\n\r\n`);
  assert.match(redirect, /^HTTP\/1\.1 308 /);
  assert.ok(redirect.includes(`\r\nLocation: https://a.test:${https}/a?b\r\n`), redirect);
  assert.match(await exchangeRaw(http, `${GET}c.test\r\n\r\n`), /^HTTP\/1\.1 200 /);
  const other = { ...certificateOf("www.a.test"), redirectTo: "a.test" };
  await proxy.setCertificates([certificateOf("a.test"), other]);
  for (
    const answer of [
      (await get(https, "www.a.test")).answer,
      await exchangeRaw(http, `${GET}www.a.test\r\n\r\n`),
    ]
  ) {
    assert.ok(answer.includes(`\r\nLocation: https://a.test:${https}/a?b\r\n`), answer);
  }
  await proxy.setChallenges(new Map([["token", "token.print"]]));
  const challenge = "GET /.well-known/acme-challenge/token HTTP/1.1\r\nConnection: close\r\nHost: ";
  for (const host of ["a.test", "c.test", "unknown.test"]) {
    assert.match(
      await exchangeRaw(http, `${challenge}${host}\r\n\r\n`),
      /^HTTP\/1\.1 200 [^]*\r\n\r\ntoken\.print$/,
    );
  }
  // A load balancer in front may redirect the authority to HTTPS.
  await proxy.setCertificates([certificateOf("a.test")]);
  assert.match((await get(https, "a.test", challenge)).answer, /\r\n\r\ntoken\.print$/);
});

Deno.test("browsers are told to use only HTTPS for domains with a certificate", async () => {
  await using upstream = new TestUpstream(async (connection) => {
    for (;;) {
      const head = await connection.until(/\r\n\r\n/);
      const field = head.startsWith("GET /own") ? "Strict-Transport-Security: max-age=5\r\n" : "";
      await connection.send(`HTTP/1.1 200 OK\r\nContent-Length: 0\r\n${field}\r\n`);
    }
  });
  const { proxy, https, http } = await startSites(upstream, { hstsSeconds: 60 });
  await using _proxy = proxy;
  await proxy.setCertificates([certificateOf("a.test")]);
  /** Returns the first field, which alone is valid. */
  const fieldOf = async (url: string, version: string) => {
    const { host, hostname, port } = new URL(url);
    const args = ["-sSki", `--${version}`, "--resolve", `${hostname}:${port}:127.0.0.1`, url];
    const { stdout } = await new Deno.Command("curl", { args }).output();
    const text = new TextDecoder().decode(stdout);
    assert.match(text, /^HTTP\S+ 200/, host);
    return /^strict-transport-security: (.*)\r$/im.exec(text)?.[1];
  };
  for (const version of ["http1.1", "http2"]) {
    assert.equal(await fieldOf(`https://a.test:${https}/`, version), "max-age=60");
    assert.equal(await fieldOf(`https://a.test:${https}/own`, version), "max-age=5");
  }
  assert.equal(await fieldOf(`http://c.test:${http}/`, "http1.1"), undefined);
});

Deno.test("certificate files serve the names that they contain beside those of domains", async () => {
  await using upstream = new TestUpstream(echo);
  const dir = await Deno.makeTempDir();
  await using _dir = { [Symbol.asyncDispose]: () => Deno.remove(dir, { recursive: true }) };
  const files = await writeCertificate(dir, "files");
  const { proxy, https } = await startSites(upstream, { tls: files });
  await using _proxy = proxy;
  const own = /DNS:\*\.test/;
  assert.match((await get(https, "other.example")).names, own, "any name without domains");
  await proxy.setCertificates([certificateOf("a.test")]);
  assert.doesNotMatch((await get(https, "a.test")).names, own);
  assert.match((await get(https, "c.test")).names, own);
  assert.match((await get(https, "")).names, own);
  await assert.rejects(get(https, "other.example"));
});

Deno.test("renewed certificates lose no connections, and pending changes share a hand-over", async () => {
  await using upstream = new TestUpstream(echo);
  const { proxy, https, log } = await startSites(upstream, { workers: 2 });
  await using _proxy = proxy;
  await proxy.setCertificates([certificateOf("a.test")]);
  let isOver = false, served = 0;
  const load = Promise.all(Array.from({ length: 4 }, async () => {
    while (!isOver) {
      assert.match((await get(https, "a.test")).answer, /^HTTP\/1\.1 200 /);
      served++;
    }
  }));
  load.catch(() => {}); // awaited below
  for (const version of ["v2", "v3", "v4", "v5"]) {
    const changes = [certificateOf("a.test", `${version}-early`), certificateOf("a.test", version)];
    await Promise.all(changes.map((certificate) => proxy.setCertificates([certificate])));
    assert.match((await get(https, "a.test")).names, new RegExp(`${version}$`));
  }
  isOver = true;
  await load;
  assert.ok(served > 0);
  assert.deepEqual(log.lines, []);
});

Deno.test("replaced listeners stay open, but receive no new connections", async () => {
  await using upstream = new TestUpstream(echo);
  const limits = { ...LIMITS, replacedListenerMs: 3_600_000 };
  const { proxy, https } = await startSites(upstream, { workers: 2, limits });
  await using _proxy = proxy;
  await proxy.setCertificates([certificateOf("a.test")]);
  assert.equal(listenersOf(https), 4);
  for (let i = 0; i < 16; i++) assert.match((await get(https, "a.test")).answer, /^HTTP\/1\.1 200 /);
});

Deno.test("a domain is served if the client's first message arrives in parts", async () => {
  await using upstream = new TestUpstream(echo);
  const { proxy, https, log } = await startSites(upstream);
  await using _proxy = proxy;
  await proxy.setCertificates([certificateOf("a.test")]);
  const tcp = net.connect(https, "127.0.0.1").setNoDelay();
  const inParts = new Duplex({
    read() {},
    async write(bytes, _encoding, done) {
      for (const part of [bytes.subarray(0, 10), bytes.subarray(10)]) {
        await setTimeout(50);
        tcp.write(part);
      }
      done();
    },
  });
  tcp.on("data", (bytes) => inParts.push(bytes)).on("close", () => inParts.push(null)).on("error", () => {});
  const socket = tls.connect({ socket: inParts, servername: "a.test", rejectUnauthorized: false });
  await once(socket, "secureConnect");
  socket.write(`${GET}a.test\r\n\r\n`);
  assert.match(String(await once(socket, "data")), /^HTTP\/1\.1 200 /);
  socket.destroy();
  tcp.destroy();
  assert.deepEqual(log.lines, []);
});
